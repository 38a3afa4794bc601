#!/bin/sh
# The real kube-scheduler with its election, beside a loop that gives it pods. The argument is its
# path. It has a name of its own, so that the control plane's scheduler leaves those pods alone.
set -e
if [ "$1" = check ]; then
	kubectl run "last-$$" --image=none --overrides='{"spec":{"schedulerName":"tested"}}' >/dev/null
	sleep 2
	pending=$(kubectl get pods --field-selector=spec.nodeName= -o name)
	test -z "$pending"
	exit
fi
cat >"$KUBECONFIG.scheduler" <<END
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
clientConnection: {kubeconfig: "$KUBECONFIG"}
profiles: [{schedulerName: tested}]
END
for number in $(seq 100); do
	kubectl --kubeconfig "$KVSTORE_DIRECT_KUBECONFIG" run "pod-$$-$number" --image=none \
		--overrides='{"spec":{"schedulerName":"tested"}}' >/dev/null 2>&1 || true
	sleep 4
done &
exec "$1" --config "$KUBECONFIG.scheduler" --secure-port=0

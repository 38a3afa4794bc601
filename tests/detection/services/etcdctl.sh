#!/usr/bin/env bash
# Correct services made of etcdctl. They never exit. Argument: lock, elect or watch.

lock() {
	etcdctl lock --ttl=5 backup sleep 0.5
}

# SIGINT makes etcdctl resign. Without --foreground, it would leave this copy's process group.
elect() {
	timeout --foreground --signal=INT 4 etcdctl elect scheduler "copy-$KVSTORE_COPY"
}

# etcdctl resumes a broken watch by itself, and exits after a compaction.
list_and_watch() {
	local listed
	listed=$(etcdctl get --prefix tasks/ --write-out=json) || return
	[[ $listed =~ \"revision\":([0-9]+) ]] || return
	etcdctl watch --prefix tasks/ --rev=$((BASH_REMATCH[1] + 1))
}

change_task() {
	etcdctl put "tasks/$((RANDOM % 10))" "$SECONDS" >/dev/null
}

forever() {
	while :; do
		"$1"
		sleep 0.5
	done
}

case $1 in
lock | elect) forever "$1" ;;
watch)
	forever change_task &
	forever list_and_watch
	;;
*)
	echo "usage: $0 lock|elect|watch" >&2
	exit 2
	;;
esac

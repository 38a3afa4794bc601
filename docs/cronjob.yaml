# Hourly backups of the members of statefulset.yaml. Name the same image below as there.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kvstore-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 64Gi} # 25 snapshots at the default quota of 2 GiB, and some to spare
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kvstore-backup
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 3000 # no new job starts while one is stuck
      template:
        metadata:
          labels: {app: kvstore-backup} # the Services would send clients to a pod of app kvstore
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            fsGroup: 10001
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: kvstore:0.13.0
              args: [snapshot, save, /backups, --keep=24]
              env:
                - name: ETCDCTL_ENDPOINTS
                  value: "kvstore-0.kvstore-peers:2379,\
                    kvstore-1.kvstore-peers:2379,\
                    kvstore-2.kvstore-peers:2379"
              envFrom:
                - secretRef: {name: kvstore-backup, optional: true} # ETCDCTL_USER
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: kvstore-backups}

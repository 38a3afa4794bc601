# Three members without TLS. Push the Dockerfile's image to your registry, and name it below.
# Clients in the same namespace use the endpoint kvstore:2379.
apiVersion: v1
kind: Service
metadata:
  name: kvstore-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members must find each other before any is ready
  selector: {app: kvstore}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: v1
kind: Service
metadata:
  name: kvstore
spec:
  selector: {app: kvstore}
  ports:
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvstore
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kvstore}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvstore
spec:
  serviceName: kvstore-peers
  replicas: 3
  podManagementPolicy: Parallel # none is ready before there is a quorum
  # A new pod has a new address, and DNS caches the old one for 30 s. The others must have found
  # it before the next pod stops.
  minReadySeconds: 30
  selector:
    matchLabels: {app: kvstore}
  template:
    metadata:
      labels: {app: kvstore}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: kvstore}
      containers:
        - name: kvstore
          image: kvstore:0.13.0
          env:
            - name: ETCD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: ETCD_INITIAL_CLUSTER
              value: "kvstore-0=http://kvstore-0.kvstore-peers:2380,\
                kvstore-1=http://kvstore-1.kvstore-peers:2380,\
                kvstore-2=http://kvstore-2.kvstore-peers:2380"
            - {name: ETCD_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(ETCD_NAME).kvstore-peers:2380"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://$(ETCD_NAME).kvstore-peers:2379"}
            - {name: ETCD_AUTO_COMPACTION_RETENTION, value: 1h}
            - {name: ETCD_AUTO_DEFRAG, value: "true"}
          startupProbe: # loading a large database takes a while
            httpGet: {path: /livez, port: 2381}
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: 2381}
            timeoutSeconds: 10
          readinessProbe:
            httpGet: {path: /readyz, port: 2381}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvstore}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}

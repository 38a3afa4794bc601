# Services in the forms that public Compose files use for etcd's image. Only `image` is ours.
x-image: &image kvstore:0.13.0

services:
  # As in Milvus: flags with one dash, and a directory of the host, which Docker creates for root.
  milvus:
    image: *image
    command: etcd -advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd
    environment:
      ETCD_AUTO_COMPACTION_MODE: revision
      ETCD_AUTO_COMPACTION_RETENTION: "1000"
      ETCD_QUOTA_BACKEND_BYTES: "4294967296"
      ETCD_SNAPSHOT_COUNT: "50000"
    volumes: [./volumes/etcd:/etcd]
    healthcheck: {test: [CMD, etcdctl, endpoint, health], interval: 30s, timeout: 20s, retries: 3}

  # As in APISIX, which uses Bitnami's image: no command, and no data directory.
  apisix:
    image: *image
    environment: &apisix
      ALLOW_NONE_AUTHENTICATION: "yes"
      ETCD_ENABLE_V2: "true"
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd:2379
    volumes: [apisix:/bitnami/etcd]

  # As in APISIX's file for ARM.
  apisix-arm:
    image: *image
    user: root
    environment:
      <<: *apisix
      ETCD_DATA_DIR: /etcd-data
      ETCD_UNSUPPORTED_ARCH: arm64
    volumes: [./etcd_data:/etcd-data]

  # Only variables, a named volume, and a health check by the full path.
  variables:
    image: *image
    environment:
      ETCD_NAME: one
      ETCD_DATA_DIR: /etcd-data
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://variables:2379
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://variables:2380
      ETCD_INITIAL_CLUSTER: one=http://variables:2380
      ETCD_INITIAL_CLUSTER_STATE: new
    volumes: [variables:/etcd-data]
    healthcheck: {test: [CMD, /usr/local/bin/etcdctl, endpoint, health], interval: 10s, timeout: 5s, retries: 5}

  # As under Patroni: the full path, and a data directory without a volume.
  patroni:
    image: *image
    command: >
      /usr/local/bin/etcd --name=dcs --data-dir=/etcd-data --enable-v2=true
      --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://patroni:2379
      --listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://patroni:2380
      --initial-cluster=dcs=http://patroni:2380 --initial-cluster-token=patroni

  # The whole command line as the entry point. It has no --data-dir, so the data is in etcd's
  # working directory. Its client port is the one where our image serves metrics by default.
  entrypoint:
    image: *image
    entrypoint: [/usr/local/bin/etcd, --name, s1, --listen-client-urls, "http://0.0.0.0:2381", --advertise-client-urls, "http://0.0.0.0:2381"]
    environment: {ETCDCTL_ENDPOINTS: "127.0.0.1:2381"}
    volumes: [entrypoint:/var/lib/etcd]
    healthcheck: {test: ETCDCTL_API=3 etcdctl endpoint health || exit 1, interval: 5s}

volumes:
  apisix:
  variables:
  entrypoint:

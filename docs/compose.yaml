# Three members without TLS, which only this machine can reach:
#   docker compose -f docs/compose.yaml up --build
name: kvstore

x-member: &member
  build: ..
  # on-failure would not outlast a restart of Docker. A removed member exits again at each restart,
  # until you stop its service.
  restart: unless-stopped
  stop_grace_period: 30s

x-cluster: &cluster
  ETCD_INITIAL_CLUSTER: m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_AUTO_COMPACTION_RETENTION: 1h
  ETCD_AUTO_DEFRAG: "true"

services:
  m1:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: m1
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://m1:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://m1:2379
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["m1:/var/lib/kvstore"]
  m2:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: m2
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://m2:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://m2:2379
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["m2:/var/lib/kvstore"]
  m3:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: m3
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://m3:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://m3:2379
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["m3:/var/lib/kvstore"]

volumes:
  m1:
  m2:
  m3:

# Three members on one machine, for evaluation: docker compose -f packaging/docker/compose.yml up
#
# Clients on this machine: http://127.0.0.1:2379, :22379 and :32379. In production, run each member on
# its own machine, because members on one disk fail together.

x-member: &member
  image: kvraft
  pull_policy: never # infra0 builds it; the name on Docker Hub is not ours
  # With on-failure, Docker would not start the members after a reboot.
  restart: unless-stopped
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-cluster: &cluster
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: infra0=http://infra0:2380,infra1=http://infra1:2380,infra2=http://infra2:2380
  ETCD_INITIAL_CLUSTER_TOKEN: compose
  # A member that loses its volume rejoins automatically.
  ETCD_JOIN: http://infra0:2379,http://infra1:2379,http://infra2:2379

services:
  infra0:
    <<: *member
    # Here only: several services that build one tag at the same time conflict.
    build:
      context: ../..
      dockerfile: packaging/docker/Dockerfile
    environment:
      <<: *cluster
      ETCD_NAME: infra0
      ETCD_ADVERTISE_CLIENT_URLS: http://infra0:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://infra0:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["infra0:/var/lib/kvraft"]
  infra1:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: infra1
      ETCD_ADVERTISE_CLIENT_URLS: http://infra1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://infra1:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["infra1:/var/lib/kvraft"]
  infra2:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: infra2
      ETCD_ADVERTISE_CLIENT_URLS: http://infra2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://infra2:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["infra2:/var/lib/kvraft"]
  # Serves reads and watches from a local copy at :42379, if you add `--profile observer` before `up`.
  observer:
    <<: *member
    profiles: [observer]
    environment:
      ETCD_NAME: observer
      ETCD_PROXY: observe
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_INITIAL_CLUSTER: infra0=http://infra0:2380,infra1=http://infra1:2380,infra2=http://infra2:2380
    ports: ["127.0.0.1:42379:2379"]
    volumes: ["observer:/var/lib/kvraft"]

volumes:
  infra0:
  infra1:
  infra2:
  observer:

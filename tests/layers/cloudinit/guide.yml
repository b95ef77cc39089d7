#cloud-config

ssh_authorized_keys:
  - [YOUR SSH PUBLIC KEY]
hostname: node01
coreos:
  etcd2:
    discovery: https://discovery.etcd.io/ea524a83ed3f84e550417f0fb89e91c8
    advertise-client-urls: http://$private_ipv4:2379,http://$private_ipv4:4001
    initial-advertise-peer-urls: http://$private_ipv4:2380
    listen-client-urls: http://0.0.0.0:2379,http://0.0.0.0:4001
    listen-peer-urls: http://$private_ipv4:2380
    heartbeat_interval: 0
  fleet:
    public-ip: $public_ipv4
    metadata: "platform=metal,provider=rackspace,region=east,disk=ssd"
    engine_reconcile_interval: 2.0
  flannel:
    interface: $public_ipv4
  update:
    reboot-strategy: off
  units:
    - name: etcd2.service
      command: start
    - name: fleet.service
      command: start
    - name: flanneld.service
      drop-ins:
        - name: 50-network-config.conf
          content: |
            [Service]
            ExecStartPre=/usr/bin/etcdctl set /coreos.com/network/config '{ "Network": "10.1.0.0/16" }'
      command: start
    - name: redis.service
      content: |
        [Unit]
        Requires=docker.service
      command: start
write_files:
  - path: /etc/hello
    permissions: 0600
    content: hi

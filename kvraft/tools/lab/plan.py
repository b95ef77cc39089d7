"""The hosts of a lab and their cloud-configs. Pure."""

import re
from typing import Final, NamedTuple

# The timeout for a host's etcd, fleet and flannel, or the discovery service, to become ready.
# They take seconds, or minutes under load.
BOOT_TIMEOUT_S: Final = 180.0
# The interval between polls, and between the supervisor's keepalives during the boot.
# Commands that wait for a unit or for the lab's exit poll more often.
POLL_S: Final = 0.2

# A booting host prints this line. Until then, a command on the host would reach the real disk.
DISK_READY: Final = "disk ready"

DISCOVERY_PORT: Final = 8087
# The earliest CoreOS guides use port 4001.
CLIENT_PORTS: Final = (2379, 4001)

_FIRST_HOST_OCTET: Final = 101
_PUBLIC_DISCOVERY: Final = re.compile(r"https?://discovery\.etcd\.io/[^\s\"']*")

# As in the guides, except the backend: neighbours need no tunnel, for which an
# ordinary user may lack the right. Workers hold a copy of the keys, so that watches on them
# cost the central hosts nothing.
_DEFAULT_CLOUD_CONFIG: Final = """\
#cloud-config
coreos:
  etcd2:
    discovery: https://discovery.etcd.io/<token>
    advertise-client-urls: http://$private_ipv4:2379
    initial-advertise-peer-urls: http://$private_ipv4:2380
    listen-client-urls: http://0.0.0.0:2379,http://0.0.0.0:4001
    listen-peer-urls: http://$private_ipv4:2380
    proxy: {proxy}
  fleet:
    public-ip: $private_ipv4
    metadata: role={role}
    agent-ttl: 10s
  flannel:
    interface: $private_ipv4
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
            ExecStartPre=/usr/bin/etcdctl set /coreos.com/network/config \\
              '{{ "Network": "10.1.0.0/16", "Backend": {{ "Type": "host-gw" }} }}'
      command: start
"""


class Host(NamedTuple):
    """One host with its cloud-config."""

    name: str
    address: str
    document: str
    is_central: bool


def hosts(
    network: str, central: int, workers: int, document: str = "", for_workers: str = ""
) -> list[Host]:
    """Return all hosts, the central ones first, with the user's cloud-configs or the defaults.

    `network` is the prefix of their addresses.
    """
    names = [f"central{number + 1}" for number in range(central)]
    names += [f"worker{number + 1}" for number in range(workers)]
    texts = (
        document or _DEFAULT_CLOUD_CONFIG.format(role="central", proxy="off"),
        for_workers or document or _DEFAULT_CLOUD_CONFIG.format(role="worker", proxy="observe"),
    )
    return [
        Host(
            name,
            f"{network}.{_FIRST_HOST_OCTET + number}",
            texts[number >= central],
            number < central,
        )
        for number, name in enumerate(names)
    ]


def with_discovery_url(document: str, url: str) -> str:
    """Replace the public discovery service, which no longer exists, by the lab's own."""
    return _PUBLIC_DISCOVERY.sub(url, document)

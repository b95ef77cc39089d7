"""The text of the settings files that `kvraft init` writes. Pure."""

from __future__ import annotations

import json
import re
from shlex import quote
from typing import Final

from kvraft.tools.init.cluster import Cluster

CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
_TLS: Final = "/etc/kvraft/tls"


def member_env(cluster: Cluster, name: str) -> str:
    """Return a member's `kvraft.env`."""
    host = cluster.members[name]
    # On the machine itself, its name may resolve to a loopback address.
    listen = host if re.fullmatch(r"[\d.]+|.*:.*|localhost", host) else "0.0.0.0"
    peers = ",".join(f"{one}={_url(at, PEER_PORT)}" for one, at in cluster.members.items())
    v3 = "ETCD_ENABLE_V3=true\nETCD_AUTO_COMPACTION_RETENTION=1h\n" if cluster.enable_v3 else ""
    is_joining = name in cluster.joining
    # Without --join, a majority that has lost its data would bootstrap a second cluster. A member
    # that was registered with `member add` omits it, because --join needs root's password.
    is_alone = cluster.bootstrapped and len(cluster.members) == 1
    join = "" if is_joining or is_alone else f"ETCD_JOIN={_endpoints(cluster)}\n"
    return f"""\
# Settings of kvraft.service, from kvraft init. Each variable stands for a flag of kvraft --help.
ETCD_NAME={name}
ETCD_LISTEN_CLIENT_URLS={_url(listen, CLIENT_PORT)}
ETCD_ADVERTISE_CLIENT_URLS={_url(host, CLIENT_PORT)}
ETCD_LISTEN_PEER_URLS={_url(listen, PEER_PORT)}
ETCD_INITIAL_ADVERTISE_PEER_URLS={_url(host, PEER_PORT)}
ETCD_INITIAL_CLUSTER={peers}
ETCD_INITIAL_CLUSTER_TOKEN={cluster.token}
ETCD_INITIAL_CLUSTER_STATE={"existing" if is_joining or cluster.bootstrapped else "new"}
{join}
ETCD_CERT_FILE={_TLS}/server.pem
ETCD_KEY_FILE={_TLS}/server.key
ETCD_TRUSTED_CA_FILE={_TLS}/clients-ca.pem
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_FILE={_TLS}/peer.pem
ETCD_PEER_KEY_FILE={_TLS}/peer.key
ETCD_PEER_TRUSTED_CA_FILE={_TLS}/members-ca.pem
ETCD_PEER_CLIENT_CERT_AUTH=true

ETCD_QUOTA_BACKEND_BYTES={cluster.quota_bytes}
{v3}"""


def admin_env(cluster: Cluster, directory: str) -> str:
    """Return the shell script that connects the command-line tools; `directory` is absolute."""
    return f"""\
# Connects kvraftctl, kvraft backup and etcdctl as root. Load it with the shell's "." command.
export ETCDCTL_ENDPOINTS={quote(_endpoints(cluster))}
export ETCDCTL_CACERT={quote(f"{directory}/admin/ca.pem")}
export ETCDCTL_CERT={quote(f"{directory}/admin/client.pem")}
export ETCDCTL_KEY={quote(f"{directory}/admin/client.key")}
export ETCDCTL_USER=root
export ETCDCTL_PASSWORD="$(tr -d '\\r' <{quote(f"{directory}/root.password")})"
ETCDCTL_PASSWORD=${{ETCDCTL_PASSWORD#"$(printf '\\357\\273\\277')"}} # a byte order mark
"""


def prometheus_config(cluster: Cluster) -> str:
    """Return `prometheus.yml`, whose paths are relative to its own directory."""
    targets = [_address(host, CLIENT_PORT) for host in cluster.members.values()]
    return f"""\
# From kvraft init. The alert rules select their targets by these job names.
rule_files: [alerts.yml]
alerting:
  alertmanagers:
    - static_configs:
        - targets: ["localhost:9093"]
scrape_configs:
  - job_name: kvraft-etcd
    scheme: https
    tls_config:
      ca_file: ca.pem
      cert_file: client.pem
      key_file: client.key
    static_configs:
      - targets: {json.dumps(targets)}
  # The node exporter of the machine that takes the backups.
  - job_name: kvraft-backup
    static_configs:
      - targets: ["localhost:9100"]
"""


def _endpoints(cluster: Cluster) -> str:
    return ",".join(_url(host, CLIENT_PORT) for host in cluster.members.values())


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _url(host: str, port: int) -> str:
    return f"https://{_address(host, port)}"

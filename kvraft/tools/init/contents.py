"""The text of the settings files and scripts that `kvraft init` writes. Pure."""

import json
import re
from collections.abc import Iterable
from shlex import quote
from typing import Final

from kvraft.tools.init.cluster import Cluster

CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
_TLS: Final = "/etc/kvraft/tls"
MEMBERS_CA: Final = f"{_TLS}/members-ca.pem"
OWN_SETTINGS_HEADING: Final = b"\n# From "
_PUSH_FUNCTIONS: Final = r"""
usage() {
    echo "usage: $0 [--dry-run] [--start | --restart] [NAME...]; the names are $machines" >&2
    exit 2
}
dry='' mode='' names='' missed=''
for word; do
    case $word in
        "") ;;
        --dry-run) dry=yes ;;
        --start | --restart) [ -z "$mode" ] || usage; mode=$word ;;
        *) case " $machines " in *" $word "*) names="$names $word" ;; *) usage ;; esac ;;
    esac
done
CDPATH='' cd -- "$(dirname -- "$0")" || exit
export RSYNC_RSH="${RSYNC_RSH:-ssh -o ConnectTimeout=10 -o ServerAliveInterval=10}"

# These run on the machines. Only root and the user kvraft can create keys that the member can read.
is_owner='{ [ "$(id -un)" = kvraft ] && [ -w /etc/kvraft ]; }'
sudo='$([ "$(id -u)" = 0 ] || '$is_owner' || echo sudo -n)'
reload="if systemctl is-active --quiet kvraft; then $sudo systemctl reload kvraft"
case $mode in
    "") apply="$reload; fi && sync" ;;
    # A member that is still waiting to start has read its old settings.
    --start) apply="$reload; else $sudo systemctl restart --no-block kvraft; fi &&
        $sudo systemctl enable --quiet kvraft && sync" ;;
    --restart) apply="sync && $sudo timeout 300 systemctl restart kvraft" ;;
esac

remote() { eval "$RSYNC_RSH"' "$@"'; }
bracket() { case $1 in *:*) echo "[$1]" ;; *) echo "$1" ;; esac; }
copy() { label=$1; shift; rsync -ac ${dry:+--dry-run "--out-format=$label: %n"} "$@"; }
stop() { echo "stopped: $1; the remaining machines are unchanged" >&2; exit 1; }

not_ready() {
    cat >&2 <<END
To start members that are down, run $0 --start.
If running members need the new settings to become ready, for example to free their disks,
run $0 without options, and then on each of those members: systemctl restart --no-block kvraft
END
    stop "cannot restart $1 until $2 is ready"
}

report() {
    if [ "$1" = 0 ]; then
        [ -n "$dry" ] || echo "updated $2"
    else
        missed="${missed:+$missed, }$2"
    fi
}

# Unlike /health, /readyz ignores a full quota, which the restart may be meant to raise.
ready() {
    end=$(($(date +%s) + 60))
    until error=$(curl -fgsS -m 5 --noproxy '*' --cacert admin/ca.pem --cert admin/client.pem \
        --key admin/client.key "https://$(bracket "$1"):$port/readyz" 2>&1); do
        [ $? != 127 ] && [ "$(date +%s)" -lt "$end" ] || { echo "$error" >&2; return 1; }
        sleep 1
    done
}

# rsync ignores an unknown owner, so id checks that the user exists.
upload() {
    label=$1; shift
    copy "$label" --rsync-path="id kvraft >/dev/null && $sudo rsync" --chown=kvraft:kvraft "$@"
}

# The directory tls may be a link, which rsync follows only if it is the destination.
update() {
    to=$(bracket "$2"):/etc/kvraft
    upload "$1" --exclude=local.env --exclude=/tls "./$1"/* "$to/" &&
        upload "$1/tls" --exclude=local.env "./$1/tls/." "$to/tls/" || return
    [ -n "$dry" ] || { remote "$2" "$apply"; return; }
    remote "$2" "$sudo cat /etc/kvraft/kvraft.env" | diff -u - "./$1/kvraft.env" || [ $? = 1 ]
}

# Whether a directory has this cluster's key: the current one, or a retired one that its CA signed.
has_our_key() {
    cmp -s prometheus/client.key "$1/client.key" && return
    openssl verify -no_check_time -trusted ca/clients.pem "$1/client.pem" >/dev/null &&
        [ "$(openssl pkey -in "$1/client.key" -passin pass: -pubout)" = \
            "$(openssl x509 -in "$1/client.pem" -noout -pubkey)" ]
} 2>/dev/null

push() {
    case "${names:- $1} " in *" $1 "*) ;; *) return ;; esac
    if [ "$mode$dry" = --restart ]; then
        # The machine itself may be down, so that a corrected setting can repair it.
        for host in $members; do
            [ "$host" = "$2" ] || ready "$host" || not_ready "$1" "$host"
        done
        [ ! -t 2 ] || echo "restarting $1 on $2, and waiting up to five minutes for it" >&2
        update "$1" "$2" && ready "$2" ||
            stop "$1 on $2 failed; read its log, fix the cause, and run $0 --restart $1 first"
    else
        update "$1" "$2"
    fi
    report $? "$1 on $2"
}
"""


def kvraft_env(cluster: Cluster, name: str) -> str:
    """Return the generated part of the `kvraft.env` of a member, proxy or observer."""
    host = cluster.machines()[name]
    # On the machine itself, its name may resolve to a loopback address.
    listen = host if re.fullmatch(r"[\d.]+|.*:.*|localhost", host) else "0.0.0.0"
    peers = ",".join(f"{one}={peer_url(at)}" for one, at in cluster.members.items())
    v3 = "ETCD_ENABLE_V3=true\nETCD_AUTO_COMPACTION_RETENTION=1h\n" if cluster.enable_v3 else ""
    is_joining = name in cluster.joining
    # Without --join, a majority that has lost its data would bootstrap a second cluster. A member
    # that was registered with `member add` omits it, because --join needs root's password.
    is_alone = cluster.bootstrapped and len(cluster.members) == 1
    join = "" if is_joining or is_alone else f"ETCD_JOIN={_endpoints(cluster)}\n"
    role = f"""\
ETCD_LISTEN_PEER_URLS={peer_url(listen)}
ETCD_INITIAL_ADVERTISE_PEER_URLS={peer_url(host)}
ETCD_INITIAL_CLUSTER_TOKEN={cluster.token}
ETCD_INITIAL_CLUSTER_STATE={"existing" if is_joining or cluster.bootstrapped else "new"}
{join}"""
    if name in cluster.proxies:
        role = f"ETCD_PROXY={cluster.proxies[name][0]}\n"
    return f"""\
# Settings of kvraft.service, from kvraft init. Do not edit this file. Put your own settings into
# local.env in the directory of kvraft init, and run kvraft init again, which appends them here.
ETCD_NAME={name}
ETCD_LISTEN_CLIENT_URLS={_url(listen, CLIENT_PORT)}
ETCD_ADVERTISE_CLIENT_URLS={_url(host, CLIENT_PORT)}
ETCD_INITIAL_CLUSTER={peers}
{role}
ETCD_CERT_FILE={_TLS}/server.pem
ETCD_KEY_FILE={_TLS}/server.key
ETCD_TRUSTED_CA_FILE={_TLS}/clients-ca.pem
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_FILE={_TLS}/peer.pem
ETCD_PEER_KEY_FILE={_TLS}/peer.key
ETCD_PEER_TRUSTED_CA_FILE={MEMBERS_CA}
ETCD_PEER_CLIENT_CERT_AUTH=true

ETCD_QUOTA_BACKEND_BYTES={cluster.quota_bytes}
{v3}"""


def push_script(cluster: Cluster) -> str:
    """Return the POSIX shell script that copies each machine's directory."""
    machines = cluster.machines()
    pushes = "\n".join(f"push {quote(name)} {quote(host)}" for name, host in machines.items())
    hosts = " ".join(f"-e {quote(host)}" for host in cluster.members.values())
    return f"""\
#!/bin/sh
# From kvraft init. Copies the files of all machines or the named ones, and reloads kvraft if it is
# running there. RSYNC_RSH replaces the ssh command.
#   --dry-run  shows what would change
#   --start    also enables and starts kvraft
#   --restart  copies and restarts one machine at a time, and stops at the first that fails
machines={quote(" ".join(machines))}
members={quote(" ".join(cluster.members.values()))}
port={CLIENT_PORT}
{_PUSH_FUNCTIONS}
{pushes}

# A Prometheus on this machine gets the certificates only if it monitors this cluster.
if [ -z "$names" ] && [ -e /etc/prometheus/client.key ] &&
    grep -qsFw {hosts} /etc/prometheus/prometheus.yml; then
    if has_our_key /etc/prometheus; then
        copy prometheus --chown=prometheus:prometheus prometheus/ca.pem prometheus/client.* \\
            /etc/prometheus/ && sync
        report $? /etc/prometheus
    else
        echo "skipped /etc/prometheus: cannot confirm that its client.key is this cluster's;" \\
            "if Prometheus monitors this cluster, copy the files from $PWD/prometheus" >&2
    fi
fi
if [ -n "$missed" ]; then
    echo "missed $missed; fix the errors above, and repeat $0${{1:+ $*}} before the next step" >&2
    exit 1
fi
"""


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
    jobs = _scrape_job("kvraft-etcd", cluster.members.values())
    # etcd's alerts count every target of a job with "etcd" in its name as a member.
    if cluster.proxies:
        jobs += _scrape_job("kvraft", (host for _, host in cluster.proxies.values()))
    return f"""\
# From kvraft init. The alert rules select their targets by these job names.
rule_files: [alerts.yml]
alerting:
  alertmanagers:
    - static_configs:
        - targets: ["localhost:9093"]
scrape_configs:
{jobs}\
  # The node exporter of the machine that takes the backups.
  - job_name: kvraft-backup
    static_configs:
      - targets: ["localhost:9100"]
"""


def _scrape_job(name: str, hosts: Iterable[str]) -> str:
    # Grafana assumes this interval. With Prometheus's default of 1m, its rates have no data.
    return f"""\
  - job_name: {name}
    scrape_interval: 15s
    scheme: https
    tls_config:
      ca_file: ca.pem
      cert_file: client.pem
      key_file: client.key
    static_configs:
      - targets: {json.dumps([_address(host, CLIENT_PORT) for host in hosts])}
"""


def peer_url(host: str) -> str:
    return _url(host, PEER_PORT)


def _endpoints(cluster: Cluster) -> str:
    return ",".join(_url(host, CLIENT_PORT) for host in cluster.members.values())


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _url(host: str, port: int) -> str:
    return f"https://{_address(host, port)}"

"""The keys of cloud-configs and Ignition files, and the types of their values.

The settings of etcd, fleet and other services become variables, in the order of these tables.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from kvraft.layers.cloudinit.document import BOOL, FLOAT, INT, TEXT


class Field(NamedTuple):
    """A key with one value: its kind and pattern."""

    kind: str = TEXT
    pattern: re.Pattern[str] | None = None
    # The setting's environment variable. By default, the section's prefix plus the upper-case key.
    variable: str = ""


class ListOf(NamedTuple):
    """A key with a list."""

    entry: Field | Section


type Section = Mapping[str, Field | ListOf | Section]
type Schema = Field | ListOf | Section

_STRING: Final = Field(TEXT, re.compile("[^\0]*"))  # no NUL: system calls stop there
_CONTENT: Final = Field()
_INTEGER: Final = Field(INT)
_SECONDS: Final = Field(FLOAT)
_BOOLEAN: Final = Field(BOOL)
_ANYTHING: Final = Field("")
# An octal mode, or a decimal one such as 384 for 0600.
PERMISSIONS: Final = re.compile(r"0?[0-7]{3,4}|[2-4]\d\d|50\d", re.ASCII)
_FILE_NAME: Final = Field(TEXT, re.compile("[^/\0]+"))


def _one_of(*words: str) -> Field:
    return Field(TEXT, re.compile("|".join(map(re.escape, words))))


def _fields(names: str, field: Field = _STRING) -> dict[str, Field]:
    return dict.fromkeys(names.split(), field)


ETCD2: Final[dict[str, Field]] = {
    **_fields("advertise_client_urls ca_file cert_file"),
    "client_cert_auth": _BOOLEAN,
    **_fields("cors data_dir"),
    "debug": _BOOLEAN,
    **_fields("discovery discovery_fallback discovery_srv discovery_proxy"),
    "election_timeout": _INTEGER,
    **_fields("enable_pprof force_new_cluster", _BOOLEAN),
    "heartbeat_interval": _INTEGER,
    **_fields("initial_advertise_peer_urls initial_cluster initial_cluster_state"),
    **_fields("initial_cluster_token key_file listen_client_urls listen_peer_urls"),
    "log_package_levels": _STRING,
    **_fields("max_snapshots max_wals", _INTEGER),
    **_fields("name peer_ca_file peer_cert_file peer_key_file"),
    "peer_client_cert_auth": _BOOLEAN,
    "peer_trusted_ca_file": _STRING,
    "proxy": _one_of("on", "off", "readonly", "observe"),
    **_fields("proxy_dial_timeout proxy_failure_wait proxy_read_timeout", _INTEGER),
    **_fields("proxy_refresh_interval proxy_write_timeout snapshot_count", _INTEGER),
    "strict_reconfig_check": _BOOLEAN,
    **_fields("trusted_ca_file wal_dir"),
}
ETCD: Final[dict[str, Field]] = {
    **_fields("addr bind_addr ca_file cert_file"),
    **_fields("cluster_active_size cluster_remove_delay cluster_sync_interval", _SECONDS),
    **_fields("cors data_dir discovery graphite_host"),
    **_fields("http_read_timeout http_write_timeout", _SECONDS),
    "key_file": _STRING,
    **_fields("max_result_buffer max_retry_attempts", _INTEGER),
    **_fields("name peer_addr peer_bind_addr peer_ca_file peer_cert_file"),
    **_fields("peer_election_timeout peer_heartbeat_interval", _INTEGER),
    **_fields("peer_key_file peers peers_file"),
    "retry_interval": _SECONDS,
    "snapshot": _BOOLEAN,
    "snapshot_count": _INTEGER,
    "trace": _STRING,
    **_fields("verbose very_verbose very_very_verbose", _BOOLEAN),
}
FLEET: Final[dict[str, Field]] = {
    **_fields("agent_ttl authorized_keys_file"),
    "disable_engine": _BOOLEAN,
    "engine_reconcile_interval": _SECONDS,
    **_fields("etcd_cafile etcd_certfile etcd_keyfile etcd_key_prefix"),
    "etcd_request_timeout": _SECONDS,
    **_fields("etcd_servers etcd_username etcd_password metadata public_ip"),
    **_fields("token_limit verbosity", _INTEGER),
    "verify_units": _BOOLEAN,
}
FLANNEL: Final[dict[str, Field]] = {
    **_fields("etcd_endpoints etcd_cafile etcd_certfile etcd_keyfile etcd_prefix"),
    **_fields("etcd_username etcd_password ip_masq subnet_file"),
    "interface": Field(variable="FLANNELD_IFACE"),
    "public_ip": _STRING,
}
LOCKSMITH: Final[dict[str, Field]] = {
    **_fields("endpoint etcd_cafile etcd_certfile etcd_keyfile etcd_username etcd_password group"),
    "window_start": Field(
        TEXT,
        re.compile(r"(?i:(sun|mon|tue|wed|thu|fri|sat) )?0*(1?\d|2[0-3]):0*[1-5]?\d", re.ASCII),
        "REBOOT_WINDOW_START",
    ),
    "window_length": Field(
        TEXT,
        re.compile(r"[-+]?(0|((\d+(\.\d*)?|\.\d+)(ns|us|µs|ms|s|m|h))+)", re.ASCII),
        "REBOOT_WINDOW_LENGTH",
    ),
}
UPDATE: Final[dict[str, Field]] = {
    "reboot_strategy": _one_of("reboot", "etcd-lock", "best-effort", "off"),
    **_fields("group server"),
}
UNIT: Final[Section] = {
    "name": _FILE_NAME,
    **_fields("runtime enable mask", _BOOLEAN),
    "content": _CONTENT,
    "command": _one_of(
        *("start", "stop", "restart", "reload", "try-restart"),
        *("reload-or-restart", "reload-or-try-restart"),
    ),
    "drop_ins": ListOf({"name": _FILE_NAME, "content": _CONTENT}),
}
FILE: Final[Section] = {
    "path": _STRING,
    "content": _CONTENT,
    "permissions": Field(TEXT, PERMISSIONS),
    "owner": _STRING,
    "append": _BOOLEAN,
    "encoding": _one_of(
        *("b64", "base64", "gz", "gzip", "gz+b64", "gz+base64", "gzip+b64", "gzip+base64")
    ),
}
_USER: Final[Section] = {
    **_fields("name passwd"),
    "ssh_authorized_keys": ListOf(_STRING),
    "coreos_ssh_import_github": _STRING,
    "coreos_ssh_import_github_users": ListOf(_STRING),
    **_fields("coreos_ssh_import_url gecos homedir"),
    "no_create_home": _BOOLEAN,
    "primary_group": _STRING,
    "groups": ListOf(_STRING),
    **_fields("no_user_group system no_log_init", _BOOLEAN),
    "shell": _STRING,
}
CLOUD_CONFIG: Final[Section] = {
    "ssh_authorized_keys": ListOf(_STRING),
    "coreos": {
        "etcd": ETCD,
        "etcd2": ETCD2,
        "flannel": FLANNEL,
        "fleet": FLEET,
        "locksmith": LOCKSMITH,
        "oem": _fields("id name version_id home_url bug_report_url"),
        "update": UPDATE,
        "units": ListOf(UNIT),
    },
    "write_files": ListOf(FILE),
    "hostname": _STRING,
    "users": ListOf(_USER),
    "manage_etc_hosts": _one_of("localhost"),
}
IGNITION: Final[Section] = {
    "ignition": {"version": _STRING, "config": _fields("append replace", _ANYTHING)},
    "storage": {
        **_fields("disks raid filesystems", _ANYTHING),
        "files": ListOf(
            {
                "filesystem": _STRING,
                "path": Field(TEXT, re.compile("/[^\0]*")),
                "contents": {**_fields("source compression"), "verification": {"hash": _STRING}},
                "mode": Field(INT, re.compile(r"\d{1,3}|[1-3]\d{3}|40[0-8]\d|409[0-5]")),
                "user": {"id": _INTEGER},
                "group": {"id": _INTEGER},
            }
        ),
    },
    "systemd": {
        "units": ListOf(
            {
                "name": _FILE_NAME,
                **_fields("enable mask", _BOOLEAN),
                "contents": _CONTENT,
                "dropins": ListOf({"name": _FILE_NAME, "contents": _CONTENT}),
            }
        )
    },
    "networkd": {"units": ListOf({"name": _FILE_NAME, "contents": _CONTENT})},
    "passwd": _fields("users groups", _ANYTHING),
}

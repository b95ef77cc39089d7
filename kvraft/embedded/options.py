"""The server's flags as keyword arguments: `--peer-cert-file` is `peer_cert_file`.

Pure. The two `TypedDict`s select the flags that apply to an embedded member, and give type checkers
their types. The values are parsed and validated by the server's own code, whose messages are
translated to name the keyword. No environment variable is read.
"""

import os
import re
from collections.abc import Collection, Mapping, Sequence
from functools import cache
from typing import Final, Literal, TypedDict
lazy from difflib import get_close_matches

from kvraft.lib.program.flags import FlagValueError
from kvraft.lib.program.process import StartRefused
from kvraft.lib.quoting import without_credentials
from kvraft.server.bootstrap import etcd3_flags, server_flags
from kvraft.server.bootstrap.settings import ServerSettings, build_settings

type FilePath = str | os.PathLike[str] | None
type Words = str | Sequence[str] | None
"""A list, or its items separated by commas."""
type Duration = int | str | None
"""A number in the unit of the flag, or a duration such as "30s"."""


class ClusterOptions(TypedDict, total=False):
    """The flags that all members of a cluster can share. None selects the default."""

    heartbeat_interval: Duration
    election_timeout: Duration
    member_max_behind: Duration
    max_snapshots: int | None
    max_wals: int | None
    wal_retention: Duration
    max_observers: int | None
    cors: Words
    host_whitelist: Words
    strict_reconfig_check: bool | None
    enable_v2: bool | None
    reported_version: Literal["3.5", "3.6"] | None
    quota_backend_bytes: int | None
    auto_compaction_mode: Literal["periodic", "revision"] | None
    auto_compaction_retention: Duration
    max_request_bytes: int | None
    max_txn_ops: int | None
    auth_token_ttl: int | None
    watch_progress_notify_interval: Duration
    cert_file: FilePath
    key_file: FilePath
    client_cert_auth: bool | None
    trusted_ca_file: FilePath
    peer_cert_file: FilePath
    peer_key_file: FilePath
    peer_client_cert_auth: bool | None
    peer_trusted_ca_file: FilePath
    tls_min_version: Literal["TLS1.2", "TLS1.3"] | None
    tls_max_version: Literal["TLS1.2", "TLS1.3"] | None
    cipher_suites: Words
    slow_request_ms: Duration
    corrupt_check_interval: Duration
    enable_pprof: bool | None


class NodeOptions(ClusterOptions, total=False):
    """The flags that `Node` takes besides its own arguments. None selects the default."""

    wal_dir: FilePath
    listen_client_urls: Words
    advertise_client_urls: Words
    listen_peer_urls: Words
    initial_advertise_peer_urls: Words
    listen_metrics_urls: Words
    join: Words
    join_password_file: FilePath
    discovery: str | None
    discovery_proxy: str | None
    discovery_srv: str | None
    force_new_cluster: bool | None


# Why a flag is not a keyword, by the beginning of its name.
_REASONS: Final = (
    (("log", "debug"), "a node logs to the logger 'kvraft'; configure it with the logging module"),
    (("proxy", "max_behind", "discovery_fallback"), "a node is always a member, not a proxy"),
    (("config_file",), "a node reads no configuration file; pass its settings as arguments"),
    (("peers",), "pass the names and peer URLs of all members to a Node as initial_cluster"),
    (("ca_file",), "it is deprecated; use trusted_ca_file and client_cert_auth"),
    (("peer_ca_file",), "it is deprecated; use peer_trusted_ca_file and peer_client_cert_auth"),
)
_FLAG_IN_TEXT: Final = re.compile(r'(?<![\w/.-])(?:--?|(?<="))([a-z][a-z0-9-]*)(?![\w/])')
_COMMAND_LINE_PHRASES: Final = re.compile(r"error verifying flags, | See 'etcd --help'\.")


def check_keywords(keywords: Collection[str], accepted: Collection[str]) -> None:
    """Raise TypeError for a keyword that is not accepted, with the reason or a similar one."""
    for keyword in keywords:
        if keyword in accepted:
            continue
        if keyword in NodeOptions.__annotations__:
            raise TypeError(f"{keyword}: applies to a single member; pass it to a Node")
        if _flag_name(keyword) in _flag_names():
            reasons = (reason for prefixes, reason in _REASONS if keyword.startswith(prefixes))
            raise TypeError(f"{keyword}: {next(reasons, 'this flag does not apply here')}")
        hints = (f"; did you mean {match!r}?" for match in get_close_matches(keyword, accepted, 1))
        raise TypeError(f"unexpected keyword argument {keyword!r}{next(hints, '')}")


def flag_text(keyword: str, value: object) -> str:
    """Format a value as on a command line; empty for None. Raises TypeError."""
    if value is None:
        return ""
    if keyword.endswith(("_file", "_dir")):
        if not isinstance(value, str | os.PathLike):
            raise TypeError(f"{keyword}: must be a path, not {type(value).__name__}")
        # The application may change its working directory before a file is read again.
        return os.path.abspath(value) if value else ""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, str | int | float):
        return str(value)
    if isinstance(value, Sequence | set | frozenset) and all(isinstance(v, str) for v in value):
        return ",".join(value)
    raise TypeError(f"{keyword}: must be a string, a number or a list of strings")


def parse_options(texts: Mapping[str, str]) -> ServerSettings:
    """Validate values by keyword as the server validates its flags. Raises ValueError."""
    flags = server_flags.new_flag_set()
    for keyword, text in texts.items():
        name = _flag_name(keyword)
        try:
            flags.set(name, text)
        except FlagValueError as error:
            detail = "" if str(error) in ("invalid value", "parse error") else f": {error}"
            message = f"{keyword}: invalid value {text!r}{detail} ({flags.help(name)})"
            raise ValueError(in_keywords(message)) from None
    try:
        return build_settings(flags, etcd3_flags.needs_etcd3([f"--{n}" for n in flags.given]))
    except StartRefused as refused:
        raise ValueError(in_keywords(refused.lines[0].text)) from None


def in_keywords(message: str) -> str:
    """Translate a message of the server: name keywords instead of flags, and hide passwords."""

    def keyword(match: re.Match[str]) -> str:
        return match[1].replace("-", "_") if match[1] in _flag_names() else match[0]

    message = message.replace("error setting up initial cluster", "initial_cluster")
    return without_credentials(_FLAG_IN_TEXT.sub(keyword, _COMMAND_LINE_PHRASES.sub("", message)))


def _flag_name(keyword: str) -> str:
    return keyword.replace("_", "-")


@cache
def _flag_names() -> frozenset[str]:
    return frozenset(server_flags.new_flag_set().names())

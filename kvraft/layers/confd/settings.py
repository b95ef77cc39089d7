"""The settings of `kvraft-confd`: confd's flags, config file and variables, and a few more.

A flag overrides the file, and the file overrides a variable. (That is what confd documents; in
confd itself the file overrode the flags.) Pure: the caller passes in the function that reads the
file.
"""

import math
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from kvraft import __version__
from kvraft.client.requests import url_list
from kvraft.layers.confd.logger import LEVELS
from kvraft.layers.confd.toml import Table, TomlError
from kvraft.lib.go.durations import parse_seconds
from kvraft.lib.program.flags import (
    Exit,
    Flag,
    FlagSet,
    FlagSyntaxError,
    FlagValueError,
    HelpRequested,
    flags_of,
    read_time,
    reject_removed,
)
from kvraft.lib.quoting import quote

BACKENDS: Final = ("etcd", "env", "file")
DEFAULT_NODE: Final = "http://127.0.0.1:4001"
_EXIT_USAGE: Final = 2
_V3_HINT: Final = (
    "; kvraft-confd reads only v2 keys. For v3 keys, run the original confd against a cluster with "
    "--enable-v3"
)

USAGE: Final = """\
Usage: kvraft-confd [OPTION]...
Renders configuration files from templates and keys, and reloads the services that read them.

  kvraft-confd -onetime -node http://127.0.0.1:2379             render all files once
  kvraft-confd -watch -node http://127.0.0.1:2379               render whenever keys change
  kvraft-confd -onetime -noop -diff -node http://10.0.0.1:2379  show what would change

Source of keys:
  -backend etcd|env|file    a store, environment variables or YAML files (default: etcd)
  -node URL[,URL ...]       client URLs of the store; repeatable (default: http://127.0.0.1:4001)
  -srv-domain, -srv-record, -scheme    discover the members through DNS SRV records
  -client-cert, -client-key, -client-ca-keys FILE    client certificate, key and CA bundle for TLS
  -basic-auth, -username, -password    authenticate to the store
  -file PATH                file or directory for -backend file; repeatable
  -filter PATTERN           read only the matching files of a directory (default: *)
  -prefix KEY               override the prefix of every template resource
Mode:
  -onetime                  run once and exit, with status 1 if a file could not be updated
  -watch                    run whenever a key changes
  -interval DURATION        polling interval without -onetime or -watch (default: 600s)
Options:
  -confdir DIR              directory that contains conf.d and templates (default: /etc/confd)
  -config-file FILE         settings file in TOML (default: /etc/confd/confd.toml)
  -noop                     dry run: change no file and run no command
  -sync-only                write files, but skip check_cmd and reload_cmd
  -keep-stage-file          keep the staged file next to its destination
  -log-level LEVEL          panic, fatal, error, warn, info or debug (default: info)
  -version, -help
Not in confd:
  -diff                     with -noop, print the pending changes
  -exit-code                with -onetime -noop, exit with status 2 if changes are pending
  -explain FILE             list the keys that are available to this resource's template
  -exec COMMAND             with -watch, start COMMAND once all files exist, and exit when it exits
  -exec-signal SIGNAL       signal to send to COMMAND when files change, such as HUP
  -exec-kill-after DURATION time from SIGTERM to SIGKILL for its processes (default: no limit)
"""


class ConfdSettings(NamedTuple):
    """The parsed flags; each field is named after its flag."""

    remarks: tuple[str, ...]
    """Warnings about the settings, for the log."""
    backend: str = "etcd"
    node: tuple[str, ...] = ()
    srv_domain: str = ""
    srv_record: str = ""
    scheme: str = "http"
    client_cert: str = ""
    client_key: str = ""
    client_ca_keys: str = ""
    basic_auth: bool = False
    username: str = ""
    password: str = ""
    file: tuple[str, ...] = ()
    filter: str = "*"
    prefix: str = ""
    onetime: bool = False
    watch: bool = False
    interval: int = 600
    confdir: str = "/etc/confd"
    config_file: str = "/etc/confd/confd.toml"
    noop: bool = False
    sync_only: bool = False
    keep_stage_file: bool = False
    log_level: str = "info"
    version: bool = False
    diff: bool = False
    exit_code: bool = False
    explain: str = ""
    exec: str = ""
    exec_signal: int = 0
    exec_kill_after: float = math.inf


# The names of flags in the settings file; the others are given on the command line only.
_FILE_KEYS: Final = {
    **{name: name for name in ("backend", "confdir", "interval", "watch", "noop", "sync-only")},
    **{name: name for name in ("prefix", "log-level", "file", "filter", "username", "password")},
    "node": "nodes",
    "client-cert": "client_cert",
    "client-key": "client_key",
    "client-ca-keys": "client_cakeys",
    "basic-auth": "basic_auth",
    "srv-domain": "srv_domain",
    "srv-record": "srv_record",
    "scheme": "scheme",
}
_VARIABLES: Final = {
    "client-cert": "CONFD_CLIENT_CERT",
    "client-key": "CONFD_CLIENT_KEY",
    "client-ca-keys": "CONFD_CLIENT_CAKEYS",
}
_PEERS_VARIABLE: Final = "ETCDCTL_PEERS"


def parse(
    argv: Sequence[str], environ: Mapping[str, str], load: Callable[[str], Table]
) -> ConfdSettings | Exit:
    """Read the settings; `load` reads the settings file, or raises OSError or TomlError."""
    known = flags_of(
        ConfdSettings._field_defaults,
        exec_signal=_read_signal,
        exec_kill_after=_read_seconds,
        interval=read_time("s"),
    )
    flags = FlagSet([*known, Flag("secret-keyring", reject_removed("secret-keyring"), "")])
    try:
        positional = flags.parse(argv)
        if flags.boolean("version"):
            return Exit(0, f"kvraft-confd {__version__}\n", on_stdout=True)
        if positional:
            advice = "a boolean takes its value as in -noop=true"
            raise FlagSyntaxError(f"unexpected argument: {positional[0]} ({advice})")
    except HelpRequested:
        return Exit(0, USAGE, on_stdout=True)
    except FlagSyntaxError as error:
        return Exit(_EXIT_USAGE, f"{error}\n{USAGE}")
    path = flags.text("config-file")
    remarks: tuple[str, ...] = ()
    try:
        remarks = tuple(f"{path}: {text}" for text in _apply_file(flags, load(path)))
    except FileNotFoundError:
        if "config-file" in flags.given:  # the default file is optional
            remarks = (f"{path} does not exist; continuing without it",)
    except OSError as error:
        return Exit(1, f"{path}: {error.strerror or error}\n")
    except (TomlError, FlagValueError) as error:
        return Exit(1, f"{path}: {error}\n")
    _apply_variables(flags, environ)
    try:
        return _validate(ConfdSettings(**flags.fields(ConfdSettings._fields, remarks=remarks)))
    except FlagValueError as error:
        return Exit(1, f"{error}\n")


def _read_seconds(text: str) -> float:
    try:
        return parse_seconds(text)
    except ValueError as error:
        raise FlagValueError(str(error)) from None


def _read_signal(text: str) -> int:
    name = f"SIG{text.upper().removeprefix('SIG')}"
    if name not in signal.Signals.__members__:
        raise FlagValueError("expected a signal name such as HUP or USR1")
    return signal.Signals[name]


def _apply_file(flags: FlagSet, table: Table) -> list[str]:
    """Apply the file to flags that were not given; returns warnings about unknown names.

    Raises TomlError, FlagValueError.
    """
    on_command_line = frozenset(flags.given)
    for flag, name in _FILE_KEYS.items():
        if name not in table:
            continue
        # Parse it even if a flag overrides it: an invalid file is always an error.
        default = ConfdSettings._field_defaults[flag.replace("-", "_")]
        if isinstance(default, tuple):
            texts = table.strings(name)
        elif isinstance(default, bool):
            texts = (str(table.boolean(name)).lower(),)
        elif flag == "interval":
            texts = (table.duration(name),)
        else:
            texts = (table.string(name),)
        if flag in on_command_line:
            continue
        for text in texts:
            try:
                flags.set(flag, text)
            except FlagValueError as error:
                raise table.error(name, str(error)) from None
    return table.ignored({}, _FILE_KEYS.values())


def _apply_variables(flags: FlagSet, environ: Mapping[str, str]) -> None:
    for name, variable in _VARIABLES.items():
        if not flags.text(name):
            flags.set(name, environ.get(variable, ""))
    if not flags.items("node"):
        flags.set("node", environ.get(_PEERS_VARIABLE, ""))


def _validate(settings: ConfdSettings) -> ConfdSettings:
    """Validate the settings, and resolve the store's addresses. Raises FlagValueError."""
    if settings.backend not in BACKENDS:
        hint = _V3_HINT if settings.backend == "etcdv3" else ""
        raise FlagValueError(
            f"Invalid backend {quote(settings.backend)}: must be one of {', '.join(BACKENDS)}{hint}"
        )
    if settings.log_level.lower() not in LEVELS:
        raise FlagValueError(f"not a valid level: {quote(settings.log_level)}")
    if not settings.interval:
        raise FlagValueError("the interval must be at least 1 second")
    if settings.diff and not settings.noop:
        raise FlagValueError("-diff requires -noop")
    if settings.exit_code and not (settings.noop and settings.onetime):
        raise FlagValueError("-exit-code requires -onetime and -noop")
    if settings.exec and (settings.onetime or settings.noop or not settings.watch):
        raise FlagValueError("-exec requires -watch, and cannot be combined with -onetime or -noop")
    if settings.exec_signal and not settings.exec:
        raise FlagValueError("-exec-signal requires -exec")
    domain = settings.srv_domain
    return settings._replace(
        remarks=(*settings.remarks, *_ignored_settings(settings)),
        node=tuple(url_list(",".join(settings.node))) or (DEFAULT_NODE,),
        srv_record=settings.srv_record or (f"_{settings.backend}._tcp.{domain}." if domain else ""),
        username=settings.username if settings.basic_auth else "",
        password=settings.password if settings.basic_auth else "",
    )


def _ignored_settings(settings: ConfdSettings) -> Iterator[str]:
    if (settings.username or settings.password) and not settings.basic_auth:
        yield "-username and -password are ignored without -basic-auth"
    if settings.file and settings.backend != "file":
        yield "-file is ignored without -backend file"
    if settings.exec_kill_after != math.inf and not settings.exec:
        yield "-exec-kill-after is ignored without -exec"

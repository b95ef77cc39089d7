"""The settings of `kvraft-fleetd`: fleet.conf, `FLEET_*` variables, and flags of the same names.

Precedence: flag, variable, file, default. Pure: arguments, variables and the file's text in,
settings or an exit out. What the original ignores in a file is ignored here too, but logged:
unknown options, invalid numbers, and everything inside a section.
"""

import logging
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import StrEnum
from functools import partial
from typing import Final, NamedTuple

from kvraft import __version__
from kvraft.client.store_access import StoreAccess
from kvraft.lib.go.durations import parse_seconds, read_duration
from kvraft.lib.go.url import with_scheme
from kvraft.lib.program.flags import (
    Exit,
    Flag,
    FlagSet,
    FlagSyntaxError,
    FlagValueError,
    HelpRequested,
    flags_of,
    read_choice,
    read_text,
)
from kvraft.lib.program.logs import LogLine
from kvraft.lib.quoting import quote

# A shorter TTL would leave too little time to retry a failed refresh of the machine's key.
MIN_AGENT_TTL_S: Final = 2
# A longer TTL is pointless: a machine that has been unreachable for a day can be considered gone.
MAX_AGENT_TTL_S: Final = 86_400
# This limits the reconcile interval and the request timeout. A higher value could leave the fleet
# unmanaged for hours.
MAX_INTERVAL_S: Final = 3600
# The stored log tail of a failed unit is limited, because the store is not a log archive.
MAX_TAIL_LINES: Final = 1000
ENV_PREFIX: Final = "FLEET"
DEFAULT_CONFIG_FILE: Final = "/etc/fleet/fleet.conf"

USAGE: Final = """\
Usage: kvraft-fleetd [OPTION]...
Runs the units that are scheduled to this machine, and schedules units while it is the leader.

  -config FILE     settings file, one name=value per line (default: /etc/fleet/fleet.conf)
  -version, -help

Settings (etcd_servers=... in the file, FLEET_ETCD_SERVERS in the environment, or a flag):
  -etcd-servers URLS             comma-separated client URLs of the store
                                 (default: http://127.0.0.1:2379,http://127.0.0.1:4001)
  -etcd-cafile, -etcd-certfile, -etcd-keyfile FILE    CA bundle, client certificate and key for TLS
  -etcd-username, -etcd-password TEXT                 credentials for the store
  -etcd-key-prefix KEY           prefix of the fleet's keys (default: /_coreos.com/fleet/)
  -etcd-request-timeout SECONDS  timeout of a request to one member (default: 1.0)
  -agent-ttl TIME                how long a machine is alive after a heartbeat (default: 30s)
  -engine-reconcile-interval SECONDS    interval between scheduling passes (default: 2.0)
  -metadata TEXT                 metadata of this machine, such as role=web,disk=ssd
  -public-ip ADDRESS             IP address to publish for this machine
  -units-directory DIR           directory for unit files (default: /run/fleet/units/)
  -systemd-user                  run units in this user's systemd instance
  -disable-engine                run units, but never schedule them
  -token-limit NUMBER            page size of API responses (default: 100)
  -verbosity LEVEL               log debug messages if LEVEL is 1 or higher
Not in fleet:
  -unit-backend KIND             systemd, process (without systemd) or auto (default: auto)
  -present-units NAMES           external units that -unit-backend process treats as running,
                                 such as postgresql.service,*.timer
  -machine-id ID                 machine ID to use instead of /etc/machine-id
  -api-listen ADDRESS            serve the API on unix:///PATH or http://HOST:PORT
  -keep-units                    leave units running on SIGTERM, for the next daemon to adopt
  -move-after TIME               reschedule the units of a machine that is unreachable this long
  -max-lost PERCENT              reschedule nothing if a larger share of machines is lost at once
  -weighted                      schedule twice as many units to a machine with metadata weight=2
  -log-tail LINES                keep this many log lines of a failed unit in the store for an hour
"""

_OBSOLETE_FLAGS: Final = ("disable-watches", "enable-grpc", "verify-units", "authorized-keys-file")
"""Settings of the original that have no effect here."""
_ALL_PERCENT: Final = 100
_QUOTED_BEFORE_COMMENT: Final = re.compile(r"""("[^"]*"|'[^']*')\s*[#;].*""")
_TRAILING_COMMENT: Final = re.compile(r"\s[#;]")
# The original accepts a file with an invalid number in these.
_LENIENT_FLAGS: Final = frozenset(
    ("verbosity", "token-limit", "etcd-request-timeout", "engine-reconcile-interval")
)


class BackendKind(StrEnum):
    """The values of `-unit-backend`."""

    AUTO = "auto"  # systemd where it runs, else processes
    SYSTEMD = "systemd"
    PROCESS = "process"


class FleetSettings(NamedTuple):
    """One field per flag; an empty `machine_id` or `public_ip` is detected automatically."""

    log_messages: tuple[LogLine, ...]
    """Log lines about the settings."""
    config: str = ""
    version: bool = False
    etcd_servers: tuple[str, ...] = ("http://127.0.0.1:2379", "http://127.0.0.1:4001")
    etcd_cafile: str = ""
    etcd_certfile: str = ""
    etcd_keyfile: str = ""
    etcd_username: str = ""
    etcd_password: str = ""
    etcd_key_prefix: str = "/_coreos.com/fleet/"
    etcd_request_timeout: float = 1.0
    agent_ttl: str = "30s"
    engine_reconcile_interval: float = 2.0
    metadata: Mapping[str, str] = frozendict()
    public_ip: str = ""
    units_directory: str = "/run/fleet/units/"
    systemd_user: bool = False
    disable_engine: bool = False
    token_limit: int = 100
    verbosity: int = 0
    unit_backend: BackendKind = BackendKind.AUTO
    present_units: tuple[str, ...] = ()
    machine_id: str = ""
    api_listen: str = ""
    keep_units: bool = False
    move_after: float = 0.0
    max_lost: int = _ALL_PERCENT
    weighted: bool = False
    log_tail: int = 0

    @property
    def ttl(self) -> int:
        """The seconds of `agent_ttl`."""
        return int(read_duration(self.agent_ttl))

    @property
    def access(self) -> StoreAccess:
        return StoreAccess(
            self.etcd_servers,
            ca_file=self.etcd_cafile,
            cert_file=self.etcd_certfile,
            key_file=self.etcd_keyfile,
            username=self.etcd_username,
            password=self.etcd_password,
            attempt_timeout_s=self.etcd_request_timeout,
        )


def parse(
    argv: Sequence[str], environ: Mapping[str, str], load: Callable[[str], bytes]
) -> FleetSettings | Exit:
    """Read the settings; `load` reads a file, or raises OSError."""
    warnings: list[LogLine] = []
    flags = FlagSet(_known_flags(warnings))
    try:
        left = flags.parse(argv)
        if flags.boolean("version") or left == ["version"]:
            return Exit(0, f"kvraft-fleetd {__version__}\n", on_stdout=True)
        if left:
            advice = "fleetd takes no arguments. Did you mean to invoke fleetctl instead?"
            return Exit(1, f"{advice}\n{USAGE}")
        flags.read_environment(environ, ENV_PREFIX)
        _read_file(flags, load)
        lines = tuple(line for line in (*flags.lines, *warnings) if "PASSWORD" not in line.text)
        return _validate(FleetSettings(**flags.fields(FleetSettings._fields, log_messages=lines)))
    except HelpRequested:
        return Exit(0, USAGE, on_stdout=True)
    except FlagSyntaxError as error:
        return Exit(1, f"{error}\n{USAGE}")
    except FlagValueError as error:
        return Exit(1, f"{error}\n")


def _known_flags(lines: list[LogLine]) -> list[Flag]:
    """List all flags; their readers add warnings to `lines`."""
    return [
        *flags_of(
            FleetSettings._field_defaults,
            actions=("version",),
            etcd_servers=_read_words,
            etcd_request_timeout=_read_seconds,
            agent_ttl=_read_ttl,
            engine_reconcile_interval=_read_seconds,
            metadata=partial(_read_metadata, lines),
            unit_backend=read_choice(*BackendKind),
            present_units=_read_words,
            move_after=_read_duration,
        ),
        *(Flag(name, read_text, "", ignored=True) for name in _OBSOLETE_FLAGS),
    ]


# --- the file -------------------------------------------------------------------------------


def _read_file(flags: FlagSet, load: Callable[[str], bytes]) -> None:
    """Read from the config file the flags that are still unset. Raises FlagValueError."""
    path = flags.text("config")
    try:
        text = _decode_config(load(path or DEFAULT_CONFIG_FILE))
    except FileNotFoundError:
        if not path:
            return  # the file is optional
        reason = f"stat {path}: no such file or directory"
        raise FlagValueError(f"Unable to use config file {path}: {reason}") from None
    except IsADirectoryError:
        raise FlagValueError(f"Provided config {path} is a directory, not a file") from None
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise FlagValueError(
            f"Unable to use config file {path or DEFAULT_CONFIG_FILE}: {reason}"
        ) from None
    given, known = frozenset(flags.given), frozenset(flags.names()) - {"config", "version"}
    for number, name, value in _parse_settings(text, flags.lines):
        flag = name.replace("_", "-")
        place = f"{path or DEFAULT_CONFIG_FILE}:{number}: {name}"
        if flag not in known:
            _add_warning(flags.lines, f"{place} is not a known setting and is ignored")
        elif flag not in given:
            _set_flag(flags, flag, value, place)


def _set_flag(flags: FlagSet, flag: str, value: str, place: str) -> None:
    try:
        flags.set(flag, value)
    except FlagValueError as error:
        reason = f"{place}: invalid value {quote(value)}: {error}"
        if flag not in _LENIENT_FLAGS:
            raise FlagValueError(reason) from None
        _add_warning(flags.lines, f"{reason}; it is ignored")


def _decode_config(data: bytes) -> str:
    """Decode a file, with or without a byte order mark. Raises ValueError."""
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise ValueError(f"invalid UTF-8 at byte {error.start}; save the file as UTF-8") from None


def _parse_settings(text: str, lines: list[LogLine]) -> Iterator[tuple[int, str, str]]:
    """Yield each setting's line number, name and value. Raises FlagValueError for bad syntax."""
    section = ""
    for number, line in enumerate(text.splitlines(), 1):
        line = line.strip()
        if not line or line[0] in "#;":
            continue
        if line[0] == "[" and line[-1] == "]":
            section = line
            continue
        name, equals, value = line.partition("=")
        if not equals:
            advice = "expected name=value"
            raise FlagValueError(f"iniparser: syntax error at ':{number}': {advice}")
        if section:
            _add_warning(lines, f"{name.strip()} is ignored: it is inside the section {section}")
            continue
        name, value = name.strip(), value.strip()
        if commented := _QUOTED_BEFORE_COMMENT.fullmatch(value):
            value = commented[1]
        elif _unquote(value) == value and _TRAILING_COMMENT.search(value):
            advice = "put the comment on a line of its own, or quote the value"
            _add_warning(lines, f"line {number}: a comment is read as part of {name}; {advice}")
        yield number, name, _unquote(value)


def _unquote(text: str) -> str:
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def _add_warning(lines: list[LogLine], text: str) -> None:
    lines.append(LogLine(logging.WARNING, "fleet", text))


# --- values ---------------------------------------------------------------------------------


def _read_duration(text: str, read: Callable[[str], float] = parse_seconds) -> float:
    try:
        return read(text)
    except ValueError as error:
        raise FlagValueError(str(error)) from None


def _read_seconds(text: str) -> float:
    seconds = _read_duration(text)
    if not 0 < seconds <= MAX_INTERVAL_S:
        raise FlagValueError(f"must be above 0 and at most {MAX_INTERVAL_S} seconds")
    return seconds


def _read_ttl(text: str) -> str:
    """Validate the duration, and keep its text for the range error."""
    _read_duration(text, read_duration)  # fleet rejects a number without a unit
    return text


def _read_words(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list, with optional brackets and quotes."""
    words = (_unquote(word.strip()) for word in text.strip().strip("[]").split(","))
    return tuple(word for word in words if word)


def _read_metadata(lines: list[LogLine], text: str) -> dict[str, str]:
    """Parse `role=web, disk=ssd`; pieces without `=` are ignored, and the last value wins."""
    found: dict[str, str] = {}
    for piece in filter(None, map(str.strip, text.split(","))):
        name, equals, value = piece.partition("=")
        if equals and name:
            name, value = name.strip(), value.strip()
            if (earlier := found.get(name, value)) != value:
                lost = quote(f"{name}={earlier}")
                _add_warning(lines, f"metadata: {lost} is ignored; each name can have one value")
            found[name] = value
        else:
            _add_warning(lines, f"metadata: {quote(piece)} is ignored; write NAME=VALUE")
    return found


def _validate(given: FleetSettings) -> FleetSettings:
    """Validate the settings, and clamp them to their limits. Raises FlagValueError."""
    if not MIN_AGENT_TTL_S <= given.ttl <= MAX_AGENT_TTL_S:
        span = f"{MIN_AGENT_TTL_S}s to {MAX_AGENT_TTL_S}s"
        raise FlagValueError(f"agent_ttl is {given.agent_ttl}; the allowed range is {span}")
    if given.max_lost > _ALL_PERCENT:
        raise FlagValueError(f"max_lost must be a percentage up to 100, not {given.max_lost}")
    for server in given.etcd_servers:
        if not with_scheme(server).startswith(("http://", "https://")):
            reason = f"{quote(server)} does not begin with http:// or https://"
            raise FlagValueError(f"Failed creating Server: etcd_servers: {reason}")
    if not given.etcd_servers:
        raise FlagValueError("Failed creating Server: etcd_servers is empty")
    return given._replace(
        unit_backend=BackendKind(given.unit_backend),
        token_limit=max(1, given.token_limit),
        log_tail=min(given.log_tail, MAX_TAIL_LINES),
    )

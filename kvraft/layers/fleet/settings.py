"""The settings of `kvraft-fleetd`: fleet.conf, `FLEET_*` variables, and flags of the same names.

Precedence: flag, variable, file, default. Pure: arguments, variables and the file's text in,
settings or an exit out. What the original ignores in a file is ignored here too, but logged:
unknown options, invalid numbers, and everything inside a section.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import StrEnum
from types import MappingProxyType
from typing import Final, NamedTuple

from kvraft import __version__
from kvraft.client.store_access import StoreAccess
from kvraft.lib.go.durations import parse_seconds, read_duration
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

MIN_AGENT_TTL_S: Final = 2  # a heartbeat has to fit in twice
MAX_AGENT_TTL_S: Final = 86_400  # a machine that is gone for a day is gone
MAX_INTERVAL_S: Final = 3600  # reconciling less often would leave the fleet unmanaged
MAX_TAIL_LINES: Final = 1000  # the store is not a log archive
ENV_PREFIX: Final = "FLEET"
DEFAULT_CONFIG_FILE: Final = "/etc/fleet/fleet.conf"

USAGE: Final = """\
Usage: kvraft-fleetd [OPTION]...
Runs the units that a fleet gives to this machine, and takes part in giving them out.

  -config FILE     settings, one name=value a line (default /etc/fleet/fleet.conf, if it is there)
  -version, -help

Settings, in the file as etcd_servers=..., as a variable FLEET_ETCD_SERVERS, or as a flag:
  -etcd-servers URLS             where the store is, comma separated
                                 (default http://127.0.0.1:2379,http://127.0.0.1:4001)
  -etcd-cafile, -etcd-certfile, -etcd-keyfile FILE    for https
  -etcd-username, -etcd-password TEXT                 if the store wants them
  -etcd-key-prefix KEY           the fleet's keys (default /_coreos.com/fleet/)
  -etcd-request-timeout SECONDS  for one server to answer (default 1.0)
  -agent-ttl TIME                how long a silent machine counts as alive (default 30s)
  -engine-reconcile-interval SECONDS    how often the fleet is looked at (default 2.0)
  -metadata TEXT                 what this machine is, such as role=web,disk=ssd
  -public-ip ADDRESS             what people and other machines reach it by
  -units-directory DIR           where units are kept (default /run/fleet/units/)
  -systemd-user                  run units in the session of this user
  -disable-engine                run units, but never give them out
  -token-limit NUMBER            units on one page of the API (default 100)
  -verbosity LEVEL               from 1 on: log details
Not in fleet:
  -unit-backend KIND             systemd, process (without systemd), or auto (default)
  -present-units NAMES           with -unit-backend process: what units may depend on beside each
                                 other, such as postgresql.service,*.timer
  -machine-id ID                 instead of that in /etc/machine-id
  -api-listen ADDRESS            serve the API on unix:///PATH or http://HOST:PORT
  -move-after TIME               how long a machine may be silent before its units move
  -max-lost PERCENT              move nothing if more of the machines vanish at once
  -weighted                      give a machine with metadata weight=2 twice the units
  -log-tail LINES                keep the last lines of a unit that fails in the store for an hour
"""

_OBSOLETE_FLAGS: Final = ("disable-watches", "enable-grpc", "verify-units", "authorized-keys-file")
"""Settings of the original that have no effect here."""
_ALL_PERCENT: Final = 100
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
    metadata: Mapping[str, str] = MappingProxyType({})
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
    flags = FlagSet(_known_flags())
    try:
        left = flags.parse(argv)
        if flags.boolean("version") or left == ["version"]:
            return Exit(0, f"kvraft-fleetd {__version__}\n", on_stdout=True)
        if left:
            advice = "fleetd takes no arguments. Did you mean to invoke fleetctl instead?"
            return Exit(1, f"{advice}\n{USAGE}")
        flags.read_environment(environ, ENV_PREFIX)
        _read_file(flags, load)
        lines = tuple(line for line in flags.lines if "PASSWORD" not in line.text)
        return _validate(FleetSettings(**flags.fields(FleetSettings._fields, log_messages=lines)))
    except HelpRequested:
        return Exit(0, USAGE, on_stdout=True)
    except FlagSyntaxError as error:
        return Exit(1, f"{error}\n{USAGE}")
    except FlagValueError as error:
        return Exit(1, f"{error}\n")


def _known_flags() -> list[Flag]:
    return [
        *flags_of(
            FleetSettings._field_defaults,
            actions=("version",),
            etcd_servers=_read_words,
            etcd_request_timeout=_read_seconds,
            agent_ttl=_read_ttl,
            engine_reconcile_interval=_read_seconds,
            metadata=_read_metadata,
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
            _add_warning(flags.lines, f"{place} is no setting and is ignored")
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
        raise ValueError(f"it is no UTF-8 text (at byte {error.start}); save it as such") from None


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
            advice = "a setting is written as name=value"
            raise FlagValueError(f"iniparser: syntax error at ':{number}': {advice}")
        if section:
            _add_warning(lines, f"{name.strip()} is ignored: it stands in the section {section}")
            continue
        yield number, name.strip(), _unquote(value.strip())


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


def _read_metadata(text: str) -> dict[str, str]:
    """Parse `role=web, disk=ssd`; pieces without `=` are ignored, and the last value wins."""
    pairs = (piece.partition("=") for piece in text.split(","))
    return {name.strip(): value.strip() for name, equals, value in pairs if equals and name.strip()}


def _validate(given: FleetSettings) -> FleetSettings:
    """Validate the settings, and clamp them to their limits. Raises FlagValueError."""
    if not MIN_AGENT_TTL_S <= given.ttl <= MAX_AGENT_TTL_S:
        span = f"{MIN_AGENT_TTL_S}s to {MAX_AGENT_TTL_S}s"
        raise FlagValueError(f"agent_ttl is {given.agent_ttl}; it may be {span}")
    if given.max_lost > _ALL_PERCENT:
        raise FlagValueError(f"max_lost is a percentage, not {given.max_lost}")
    for server in given.etcd_servers:
        if not server.startswith(("http://", "https://")):
            reason = f"{quote(server)} does not begin with http:// or https://"
            raise FlagValueError(f"Failed creating Server: etcd_servers: {reason}")
    if not given.etcd_servers:
        raise FlagValueError("Failed creating Server: etcd_servers names no server")
    return given._replace(
        unit_backend=BackendKind(given.unit_backend),
        token_limit=max(1, given.token_limit),
        log_tail=min(given.log_tail, MAX_TAIL_LINES),
    )

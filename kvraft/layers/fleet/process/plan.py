"""The plan of a unit: `service` translates a unit file into it, and a runner executes it.

A runner reads its plan from a file that another release may have written: unknown fields are
ignored, and missing ones get their default. Field names are the keys of that file and must not
change. Quick to import, for the sake of runners.
"""

import json
import signal
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple

PRIVATE_PATHS: Final = ("/tmp", "/var/tmp")
UMASK: Final = 0o022  # of programs, as systemd
EXEC_START: Final = "ExecStart"
# A stored plan with another format number is rebuilt from the unit file.
PLAN_FORMAT: Final = 2
_CLEAN_EXIT_SIGNALS: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGPIPE, signal.SIGTERM)


class Command(NamedTuple):
    """A program with its arguments, in which variables are still to be replaced."""

    words: tuple[str, ...]
    may_fail: bool = False
    literal: bool = False  # variables stay as they are written
    renamed: bool = False  # the second word is argv[0]
    as_runner: bool = False  # keeps the user of the runner
    unbound: bool = False  # exempt from limits, mounts and dropped rights


class Condition(NamedTuple):
    """A test before each start, such as `PathExists` of a path."""

    test: str
    value: str
    negated: bool = False
    # Of the conditions with `triggers` (the prefix `|`), at least one must hold.
    triggers: bool = False
    asserts: bool = False  # if unmet, the start counts as failed

    def __str__(self) -> str:
        marks = f"{'|' * self.triggers}{'!' * self.negated}"
        return f"{'Assert' if self.asserts else 'Condition'}{self.test}={marks}{self.value}"


class ExitStatusSet(NamedTuple):
    """Ways in which a process may end: exit codes, and numbers of signals."""

    codes: tuple[int, ...] = ()
    signals: tuple[int, ...] = ()

    def has(self, code: int, number: int) -> bool:
        """True if the set has the signal `number` or, without a signal, the exit code."""
        return number in self.signals if number else code in self.codes


class ManagedDirectory(NamedTuple):
    """A directory that a unit gets before it starts, such as RuntimeDirectory=."""

    path: str
    variable: str  # the environment variable that holds the path
    mode: int = 0o755
    # `removed` is "no" to keep the directory, "always" to remove it after each run, or "stop" to
    # remove it unless the unit restarts.
    removed: str = "no"


class MountKind(StrEnum):
    """What is mounted at a path for a unit's processes, the strictest first."""

    HIDDEN = "hidden"
    PRIVATE = "private"  # a temporary directory for one run
    DEVICES = "devices"  # a /dev without physical devices
    TMPFS = "tmpfs"
    BIND = "bind"  # a bind mount of another path
    READ_ONLY = "read-only"
    WRITABLE = "writable"  # unless the file system is read-only


class Mount(NamedTuple):
    """One path, and what is to be seen there. Options are separated by commas."""

    kind: str
    path: str
    source: str = ""
    options: str = ""
    # An optional mount is skipped if its path (for a bind mount, its source) is missing.
    optional: bool = False


class Relations(NamedTuple):
    """The other units that a unit names, by directive."""

    after: tuple[str, ...] = ()
    before: tuple[str, ...] = ()
    requires: tuple[str, ...] = ()
    requisite: tuple[str, ...] = ()
    binds_to: tuple[str, ...] = ()
    wants: tuple[str, ...] = ()
    part_of: tuple[str, ...] = ()
    stops: tuple[str, ...] = ()  # PropagatesStopTo=
    conflicts: tuple[str, ...] = ()
    on_failure: tuple[str, ...] = ()
    on_success: tuple[str, ...] = ()
    required_by: tuple[str, ...] = ()
    wanted_by: tuple[str, ...] = ()
    # `present` lists the required units that are assumed to exist outside the fleet, such as
    # docker.service. They need not be loaded.
    present: tuple[str, ...] = ()


class Plan(NamedTuple):
    """A unit as its runner sees it. Times are in seconds, None for no limit."""

    name: str
    format: int = 0
    description: str = ""
    # --- what is run, and when
    commands: Mapping[str, tuple[Command, ...]] = {}
    conditions: tuple[Condition, ...] = ()
    # A `oneshot` unit counts as started when its ExecStart commands have exited.
    oneshot: bool = False
    # With `awaits_exec` (Type=exec), the unit counts as started when execve(2) has succeeded.
    awaits_exec: bool = False
    # For Type=notify, `heard` says which processes may report readiness (NotifyAccess=): "main",
    # "exec" or "all". It is "" for other types.
    heard: str = ""
    remain: bool = False  # RemainAfterExit=: stays active after a successful exit
    start_timeout_s: float | None = None
    stop_timeout_s: float | None = None
    run_limit_s: float | None = None
    # A random time of up to `run_limit_extra_s` is added to `run_limit_s` (RuntimeMaxSec=).
    run_limit_extra_s: float = 0.0
    restart: str = "no"
    restart_delay_s: float = 0.0
    start_limit: int = 0  # 0 for none
    start_limit_interval_s: float = 0.0
    clean: ExitStatusSet = ExitStatusSet()  # SuccessExitStatus=
    never_again: ExitStatusSet = ExitStatusSet()  # RestartPreventExitStatus=
    always_again: ExitStatusSet = ExitStatusSet()  # RestartForceExitStatus=
    # --- how it ends
    kill_mode: str = "control-group"
    kill_signal: int = signal.SIGTERM
    final_signal: int = signal.SIGKILL  # 0 for none
    hangs_up: bool = False  # SendSIGHUP=
    # --- the environment of its processes
    environ: Mapping[str, str] = {}
    environ_files: tuple[str, ...] = ()  # a leading "-" allows a missing file
    passed: tuple[str, ...] = ()  # PassEnvironment=: variables inherited from the runner
    unset: tuple[str, ...] = ()
    # The working directory. "~" is the user's home, and a leading "-" allows a missing directory.
    directory: str = ""
    folders: tuple[ManagedDirectory, ...] = ()
    streams: tuple[str, str, str] = ("null", "journal", "inherit")
    author: str = ""  # SyslogIdentifier=; by default the program's name
    # With `has_levels`, a log level such as `<3>` at the start of an output line is stripped.
    has_levels: bool = True
    ignores_sigpipe: bool = True
    # --- the privileges of its processes
    user: str = ""
    group: str = ""
    groups: tuple[str, ...] = ()
    root: str = ""
    root_for_main: bool = False  # RootDirectoryStartOnly=: other commands are not chrooted
    # `has_kernel_in_root` is MountAPIVFS=, which mounts /proc, /sys, /dev and /run in `root`.
    has_kernel_in_root: bool = True
    mounts: tuple[Mount, ...] = ()
    # `own_mounts` is PrivateMounts=: mounts that the unit makes are invisible to the host.
    own_mounts: bool = False
    umask: int = 0o022
    capabilities: tuple[int, ...] | None = None  # None for all
    given: tuple[int, ...] = ()  # ambient capabilities
    no_new_privileges: bool = False
    limits: Mapping[str, tuple[int, int]] = {}  # (soft, hard) by resource; -1 is unlimited
    relations: Relations = Relations()

    def accepts(self, command: Command, code: int, number: int, *, main: bool) -> bool:
        """True if exiting with this code, or by this signal `number`, counts as success.

        A daemon is stopped by a signal; a command has to complete.
        """
        if command.may_fail or self.clean.has(code, number):
            return True
        if number:
            return main and not self.oneshot and number in _CLEAN_EXIT_SIGNALS
        return code == 0

    def to_json(self) -> str:
        """Encode the plan, omitting the fields that have their defaults."""
        fields = _changed_fields(self, _DEFAULT_PLAN)
        fields["relations"] = _changed_fields(self.relations, Relations())
        fields["commands"] = {
            directive: [_changed_fields(command, _DEFAULT_COMMAND) for command in commands]
            for directive, commands in self.commands.items()
        }
        return json.dumps(fields, indent=1)


_DEFAULT_PLAN: Final = Plan("")
_DEFAULT_COMMAND: Final = Command(())


def from_json(text: str) -> Plan:
    fields: dict[str, Any] = json.loads(text)
    fields["commands"] = {
        directive: tuple(Command(**_known_fields(command, Command._fields)) for command in commands)
        for directive, commands in fields["commands"].items()
    }
    fields["relations"] = decode_relations(fields.get("relations", {}))
    found = Plan(**_known_fields(fields, Plan._fields))
    return found._replace(
        conditions=tuple(Condition(*each) for each in found.conditions),
        folders=tuple(ManagedDirectory(*each) for each in found.folders),
        mounts=tuple(Mount(*each) for each in found.mounts),
        limits={name: (soft, hard) for name, (soft, hard) in found.limits.items()},
        clean=_decode_exits(found.clean),
        never_again=_decode_exits(found.never_again),
        always_again=_decode_exits(found.always_again),
    )


def decode_relations(fields: Mapping[str, Any]) -> Relations:
    return Relations(**_known_fields(fields, Relations._fields))


def _changed_fields(record: Any, default: Any) -> dict[str, Any]:
    """Return the fields that differ from their defaults."""
    pairs = zip(record._asdict().items(), default, strict=True)
    return {name: value for (name, value), usual in pairs if value != usual}


def _decode_exits(fields: tuple[Any, ...]) -> ExitStatusSet:
    codes, signals = fields
    return ExitStatusSet(tuple(codes), tuple(signals))


def _known_fields(fields: Mapping[str, Any], names: tuple[str, ...]) -> dict[str, Any]:
    return {
        name: tuple(value) if isinstance(value, list) else value
        for name, value in fields.items()
        if name in names
    }

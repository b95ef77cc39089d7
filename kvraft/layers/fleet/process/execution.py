"""The execution environment of a unit's commands: user, privileges, streams and directories.

`exec_program` runs in a freshly forked child, and does not return. If a step fails, it reports the
step and exits with systemd's code for it. Privileges are dropped last, since the earlier steps need
them.
"""

import ctypes
import grp
import os
import pwd
import resource
import shutil
import signal
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, NoReturn

from kvraft.layers.fleet.process import mount_namespace
from kvraft.layers.fleet.process.exit_status import CODES
from kvraft.layers.fleet.process.plan import EXEC_START, PRIVATE_PATHS, Command, MountKind, Plan
from kvraft.layers.fleet.process.processes import LIBC, kernel_error

_PLACEHOLDER_HOMES: Final = ("", "/", "/nonexistent")
_NOLOGIN_SHELLS: Final = ("", "/usr/sbin/nologin", "/sbin/nologin", "/bin/false", "/usr/bin/false")

# All signals that can be handled. Ignored signals stay ignored across exec: Python ignores some,
# and nohup, for example, others.
_CATCHABLE_SIGNALS: Final = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
_PR_SET_KEEPCAPS: Final = 8
_PR_CAPBSET_READ: Final = 23
_PR_CAPBSET_DROP: Final = 24
_PR_SET_NO_NEW_PRIVS: Final = 38
_PR_CAP_AMBIENT: Final = 47
_PR_CAP_AMBIENT_RAISE: Final = 2
_LINUX_CAPABILITY_VERSION_3: Final = 0x20080522
_CAPABILITY_SETS: Final = ("effective", "permitted", "inheritable")
_MAX_CAPABILITIES: Final = 64  # as many as there can be
# Output files are created with this mode, minus the umask.
_OUTPUT_FILE_MODE: Final = 0o666
_OUTPUT_OPEN_FLAGS: Final = {
    "file": os.O_WRONLY | os.O_CREAT,
    "append": os.O_WRONLY | os.O_CREAT | os.O_APPEND,
    "truncate": os.O_WRONLY | os.O_CREAT | os.O_TRUNC,
}


class Identity(NamedTuple):
    """A user's ids and variables; `groups` is None to keep those of the runner."""

    uid: int
    gid: int
    groups: tuple[int, ...] | None = None
    variables: tuple[tuple[str, str], ...] = ()

    def assume(self) -> None:
        """Become this user. Raises OSError."""
        if self.groups is not None and set(self.groups) != set(os.getgroups()):
            os.setgroups(self.groups)
        if self.gid != os.getgid():
            os.setgid(self.gid)
        if self.uid != os.getuid():
            os.setuid(self.uid)


def resolve_identity(plan: Plan) -> Identity:
    """Look up the user and groups that a plan names. Raises KeyError for an unknown one."""
    if not plan.user and not plan.group and not plan.groups:
        return Identity(os.getuid(), os.getgid())

    def group(name: str) -> int:
        return int(name) if name.isdecimal() else grp.getgrnam(name).gr_gid

    user = plan.user or str(os.getuid())
    entry = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    gid = group(plan.group) if plan.group else entry.pw_gid
    groups = os.getgrouplist(entry.pw_name, gid) if plan.user else [gid]
    variables = {"USER": entry.pw_name, "LOGNAME": entry.pw_name} if plan.user else {}
    if plan.user and entry.pw_dir not in _PLACEHOLDER_HOMES:
        variables["HOME"] = entry.pw_dir
    if plan.user and entry.pw_shell not in _NOLOGIN_SHELLS:
        variables["SHELL"] = entry.pw_shell
    own = (entry.pw_uid, gid) == (os.getuid(), os.getgid())
    return Identity(
        entry.pw_uid,
        gid,
        # Without a change of user, root's rights are not needed.
        None if own and not plan.groups else (*groups, *map(group, plan.groups)),
        tuple(variables.items()),
    )


class Program(NamedTuple):
    """A program with its arguments, of which the first is argv[0]."""

    path: str
    arguments: list[str]
    environ: Mapping[str, str]
    directive: str
    command: Command
    # With PrivateTmp=, this maps /tmp and /var/tmp to the directories that replace them.
    private: Mapping[str, str] = {}


def exec_program(program: Program, plan: Plan, output: int, exec_errors: int) -> NoReturn:
    """Replace this process by the program, which writes to `output`.

    `exec_errors` is a pipe that closes on a successful exec, and otherwise receives the error.
    """
    execution = _Execution(program, plan)
    try:
        execution.run(output)
    except (OSError, KeyError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else str(error)
        step = f"Failed at step {execution.step} spawning {program.path}"
        os.write(exec_errors, f"{plan.name}: {step}: {reason}\n".encode("utf-8", "replace"))
    finally:
        os._exit(CODES[execution.step])


class _Execution:
    """The steps between fork and exec; `step` is systemd's name of the current one."""

    def __init__(self, program: Program, plan: Plan) -> None:
        self.step = "SETSID"
        self._program = program
        self._plan = plan

    def run(self, output: int) -> None:
        plan, command = self._plan, self._program.command
        os.setsid()
        _reset_signals(ignores_sigpipe=plan.ignores_sigpipe)
        os.umask(plan.umask)
        self.step = "USER"
        run_as = resolve_identity(plan)
        environ = {**dict(run_as.variables), **self._program.environ}
        self._open_streams(output)
        self.step = "LIMITS"
        if not command.unbound:
            set_limits(plan.limits)
        root = ""
        if self._program.directive == EXEC_START or not plan.root_for_main:
            root = plan.root
        if not command.unbound:
            self._set_up_mounts(root)
        self.step = "CHROOT"
        if root:
            os.chroot(root)
        self.step = "CHDIR"
        _change_directory(plan.directory, environ.get("HOME", ""))
        if not command.unbound:
            self._drop_capabilities()
        self.step = "GROUP" if plan.group or plan.groups else "USER"
        if not command.as_runner:
            _prctl(_PR_SET_KEEPCAPS, bool(plan.given))
            run_as.assume()
            self.step = "CAPABILITIES"
            if plan.given and run_as.uid:
                _keep_capabilities(plan.given)
        self.step = "NO_NEW_PRIVILEGES"
        if plan.no_new_privileges and not command.unbound:
            _prctl(_PR_SET_NO_NEW_PRIVS, 1)
        self.step = "EXEC"
        os.execvpe(self._program.path, self._program.arguments, environ)

    def _open_streams(self, journal: int) -> None:
        source, output, errors = self._plan.streams
        self.step = "STDIN"
        path = os.devnull if source == "null" else source.partition(":")[2]
        os.dup2(os.open(path, os.O_RDONLY), 0)
        self.step = "STDOUT"
        os.dup2(journal if output == "inherit" else _open_output(output, journal), 1)
        self.step = "STDERR"
        os.dup2(1 if errors in ("inherit", output) else _open_output(errors, journal), 2)

    def _set_up_mounts(self, root: str) -> None:
        self.step = "NAMESPACE"
        plan = self._plan
        mounts_api_filesystems = bool(root) and plan.has_kernel_in_root
        if plan.mounts or plan.own_mounts or mounts_api_filesystems:
            mount_namespace.unshare_mounts()
            mount_namespace.apply(plan.mounts, self._program.private)
            if mounts_api_filesystems:
                mount_namespace.mount_kernel(root)

    def _drop_capabilities(self) -> None:
        self.step = "CAPABILITIES"
        kept = self._plan.capabilities
        if kept is not None:
            drop_capabilities(set(range(_MAX_CAPABILITIES)) - set(kept))


def drop_capabilities(numbers: Iterable[int]) -> None:
    """Withhold capabilities from the programs that this process executes. Raises OSError."""
    header = (ctypes.c_uint32 * 2)(_LINUX_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * len(_CAPABILITY_SETS) * 2)()
    if LIBC.capget(header, sets):
        raise kernel_error()
    for number in numbers:
        if LIBC.prctl(_PR_CAPBSET_READ, number, 0, 0, 0) == 1:
            _prctl(_PR_CAPBSET_DROP, number)
        # The bounding set does not limit inheritable capabilities, which some containers have.
        sets[number // 32][_CAPABILITY_SETS.index("inheritable")] &= ~(1 << number % 32)
    if LIBC.capset(header, sets):
        raise kernel_error()


def set_limits(limits: Mapping[str, tuple[int, int]]) -> None:
    """Apply resource limits to this process, capped at the hard limits that it cannot raise."""
    for name, pair in limits.items():
        # Python deprecates -1 for infinity.
        soft, hard = (resource.RLIM_INFINITY if each == -1 else each for each in pair)
        number = getattr(resource, f"RLIMIT_{name}")
        try:
            resource.setrlimit(number, (soft, hard))
        except ValueError:
            # Python raises ValueError if the process is not permitted to raise the hard limit.
            highest = resource.getrlimit(number)[1]
            resource.setrlimit(number, (_min_limit(soft, highest), _min_limit(hard, highest)))


def _min_limit(one: int, other: int) -> int:
    return min((each for each in (one, other) if each >= 0), default=resource.RLIM_INFINITY)


def _reset_signals(*, ignores_sigpipe: bool) -> None:
    """Reset all signals to their defaults."""
    for number in _CATCHABLE_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    if ignores_sigpipe:
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    signal.set_wakeup_fd(-1)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _open_output(stream: str, journal: int) -> int:
    kind, _, path = stream.partition(":")
    if kind == "null":
        return os.open(os.devnull, os.O_WRONLY)
    return (
        journal if kind == "journal" else os.open(path, _OUTPUT_OPEN_FLAGS[kind], _OUTPUT_FILE_MODE)
    )


def _change_directory(directory: str, home: str) -> None:
    """Change to a directory; to `/` if it is optional (prefixed with `-`) and unavailable."""
    path = directory.removeprefix("-")
    try:
        os.chdir(home if path == "~" else path or "/")
    except OSError:
        if path == directory:
            raise
        os.chdir("/")


def _keep_capabilities(capabilities: Iterable[int]) -> None:
    """Retain only these capabilities, and make them ambient to survive exec. Raises OSError."""
    mask = sum(1 << number for number in capabilities)
    parts = [part for part in (mask & 0xFFFFFFFF, mask >> 32) for _ in _CAPABILITY_SETS]
    header = (ctypes.c_uint32 * 2)(_LINUX_CAPABILITY_VERSION_3, 0)
    if LIBC.capset(header, (ctypes.c_uint32 * len(parts))(*parts)):
        raise kernel_error()
    for number in capabilities:
        _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, number)


def _prctl(operation: int, value: int, more: int = 0) -> None:
    """Call prctl(2). Raises OSError."""
    if LIBC.prctl(operation, value, more, 0, 0):
        raise kernel_error()


def make_directories(plan: Plan) -> None:
    """Create RuntimeDirectory= and the like. Raises OSError, or KeyError for an unknown user."""
    if not plan.folders:
        return
    run_as = resolve_identity(plan)
    for managed in plan.folders:
        # With a trailing slash, the kernel would follow a symlink despite O_NOFOLLOW.
        path = os.path.normpath(managed.path)
        os.makedirs(path, exist_ok=True)
        # The unit's user may have put a symlink there, to gain another user's directory.
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            os.fchmod(descriptor, managed.mode)
            if (run_as.uid, run_as.gid) != (os.getuid(), os.getgid()):
                os.fchown(descriptor, run_as.uid, run_as.gid)
        finally:
            os.close(descriptor)


def make_private_tmp(plan: Plan) -> str:
    """Create the directories that only this run sees as /tmp; return their name.

    Raises OSError.
    """
    if all(mount.kind != MountKind.PRIVATE for mount in plan.mounts):
        return ""
    name = f"kvraft-private-{os.urandom(8).hex()}"
    for seen, path in private_tmp_paths(plan, name).items():
        os.mkdir(f"{seen}/{name}", 0o700)  # no other user gets in
        os.mkdir(path)
        os.chmod(path, 0o1777)
    return name


def private_tmp_paths(plan: Plan, name: str) -> dict[str, str]:
    """Return the private directories, by the paths at which the unit sees them."""
    seen = [mount.path for mount in plan.mounts if mount.kind == MountKind.PRIVATE]
    return {path: f"{path}/{name}/tmp" for path in seen}


def remove_private_tmp(name: str) -> None:
    """Remove a run's private directories, at its end or when a later runner finds it ended."""
    for path in PRIVATE_PATHS if name else ():
        shutil.rmtree(f"{path}/{name}", ignore_errors=True)


def remove_directories(plan: Plan, *, restarts: bool) -> None:
    """Remove the directories that last for one run, ignoring errors."""
    for managed in plan.folders:
        if managed.removed == "always" or (managed.removed == "stop" and not restarts):
            shutil.rmtree(os.path.normpath(managed.path), ignore_errors=True)


def directory_variables(plan: Plan) -> dict[str, str]:
    """Return the variables that point the unit's processes to their directories."""
    found: dict[str, Iterable[str]] = {}
    for managed in plan.folders:
        found[managed.variable] = (*found.get(managed.variable, ()), managed.path)
    return {name: ":".join(paths) for name, paths in found.items()}

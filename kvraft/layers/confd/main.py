"""`kvraft-confd`: the entry point and the main loop.

It renders all files once, at intervals, or with `-watch` whenever keys change. An invalid or
failing resource does not stop other groups; `-onetime` then exits with status 1.
"""

import os
import select
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from types import FrameType
from typing import Final, NoReturn

from kvraft.client.errors import ClientError
from kvraft.errors import CallerError, KvraftError
from kvraft.layers.confd import logger, settings, toml
from kvraft.layers.confd.backends.listing import Backend
from kvraft.layers.confd.child import Child
from kvraft.layers.confd.commands import Commands
from kvraft.layers.confd.errors import RETRY_S, KeySkipped
from kvraft.layers.confd.logger import log
from kvraft.layers.confd.resource import Group, Resource, ResourceError, find, group_resources, load
from kvraft.layers.confd.settings import ConfdSettings
from kvraft.layers.confd.update import Lock, RunSettings, Updater, read_group, update_watchdog
from kvraft.lib import system
from kvraft.lib.program.flags import Exit
lazy from kvraft.client.client import Client
lazy from kvraft.client.store_access import StoreAccess
lazy from kvraft.layers.confd.backends.documents import Documents
lazy from kvraft.layers.confd.backends.environment import Environment
lazy from kvraft.layers.confd.backends.store import Store
lazy from kvraft.layers.confd.preview import diff_files, explain
lazy from kvraft.layers.confd.watcher import Watcher, keys_of
lazy from kvraft.lib.net import srv
lazy from kvraft.lib.program.process import die_by
lazy from kvraft.lib.program.supervisor import exit_as

# The limit of open files is raised to this value if the hard limit allows, because each watch and
# staged file takes a descriptor. The staged files of an `each` resource share one descriptor.
MAX_DESCRIPTORS: Final = 1 << 16

_EXIT_WOULD_CHANGE: Final = 2
_SIGNAL_NAMES: Final = {signal.SIGINT: "interrupt", signal.SIGTERM: "terminated"}


class _Signalled(BaseException):
    """A termination signal has arrived."""

    def __init__(self, number: signal.Signals) -> None:
        super().__init__(number)
        self.number = number


def main(argv: Sequence[str] | None = None) -> NoReturn:
    options = settings.parse(sys.argv[1:] if argv is None else argv, os.environ, toml.load)
    if isinstance(options, Exit):
        options.exit()
    if options.exec:
        system.exit_if(system.linux_only("kvraft-confd -exec"))
    logger.configure(options.log_level)
    for remark in options.remarks:
        log.warning("%s", remark)
    child = (
        Child(options.exec, options.exec_signal, options.exec_kill_after) if options.exec else None
    )
    # If the parent left SIGCHLD ignored, exit statuses would be lost and a failed check would pass.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number in _SIGNAL_NAMES:
        signal.signal(number, _on_signal)
    pause = _Pause()
    try:
        status = _run(options, pause, child)
        if child:
            sys.stdout.flush()
            exit_as(status)
        sys.exit(status)
    except KvraftError as error:
        log.critical("%s", error)
        sys.exit(1)
    except _Signalled as signalled:
        if options.onetime or options.explain:
            # Die by the same signal, so that the parent sees that the run was interrupted.
            die_by(signalled.number)
        log.info("Captured %s. Exiting...", _SIGNAL_NAMES[signalled.number])
        _exit_at_once(0)


def _exit_at_once(status: int) -> NoReturn:
    """Exit immediately: resolver threads cannot be stopped, and hold no state."""
    sys.stdout.flush()
    os._exit(status)


def _on_signal(number: int, _frame: FrameType | None) -> None:
    # Restore the default action, so that a repeated signal kills the process at once.
    signal.signal(number, signal.SIG_DFL)
    raise _Signalled(signal.Signals(number))


class _Pause:
    """A sleep that a signal ends, whichever thread the signal has interrupted.

    While a thread starts a command, a signal may interrupt only that thread. Python runs handlers
    when the main thread resumes; without the pipe, that would be after the sleep.
    """

    def __init__(self) -> None:
        self._wakeups, signal_writer = os.pipe()
        os.set_blocking(signal_writer, False)
        signal.set_wakeup_fd(signal_writer, warn_on_full_buffer=False)

    def __call__(self, seconds: float | None = None) -> None:
        if select.select([self._wakeups], [], [], seconds)[0]:
            raise _Signalled(signal.Signals(self.next_signal()))

    def next_signal(self) -> int:
        return os.read(self._wakeups, 1)[0]


def _run(options: ConfdSettings, pause: _Pause, child: Child | None) -> int:
    log.info("Backend set to %s", options.backend)
    log.info("Starting confd")
    backend, lock = open_backend(options, os.environ)
    commands = Commands()
    # Raise the limit only after creating `child` and `commands`, so that the processes that they
    # start keep the original limit.
    system.raise_descriptor_limit(MAX_DESCRIPTORS)
    try:
        if options.explain:
            return _explain(options, backend)
        show = _print_diff if options.diff else None
        clock = time.monotonic if child or options.watch else None
        run_settings = RunSettings(
            options.noop, options.sync_only, options.keep_stage_file, show, child, clock
        )
        updater = Updater(backend, lock, commands, run_settings)
        if options.onetime:
            return _run_once(options, backend, updater)
        if child:
            while _run_each(options, backend, updater):
                pause(RETRY_S)
        if child or options.watch:
            return _watch(options, backend, updater, commands, pause, child)
        while True:
            _run_each(options, backend, updater)
            pause(options.interval)
    finally:
        commands.end()
        backend.close()


def _run_once(options: ConfdSettings, backend: Backend, updater: Updater) -> int:
    error = _run_each(options, backend, updater)
    if error is not None:
        raise error
    return _EXIT_WOULD_CHANGE if options.exit_code and updater.changes else 0


def _run_each(options: ConfdSettings, backend: Backend, updater: Updater) -> KvraftError | None:
    """Run each group once; returns the last error."""
    groups, last = _load_groups(options)
    for group in groups:
        try:
            with nullcontext() if options.onetime else update_watchdog():
                updater.make(group, read_group(backend, group)[0])
        except KvraftError as error:
            log.error("%s", error)
            if options.onetime or not isinstance(error, KeySkipped):
                last = error
    return last


def _watch(
    options: ConfdSettings,
    backend: Backend,
    updater: Updater,
    commands: Commands,
    pause: _Pause,
    child: Child | None,
) -> int:
    groups, error = _load_groups(options)
    if not groups:
        return 1 if error or options.exec else 0
    while isinstance(backend, Store):
        try:
            backend.plan_watches([keys_of(group) for group in groups])
            break
        except ClientError as failure:
            log.error("%s", failure)
            pause(RETRY_S)
    watching = Watcher(backend, updater, groups)
    watching.start()
    try:
        if child:
            return child.run(pause.next_signal, commands)
        pause()
        return 0
    finally:
        commands.end()
        watching.end()


def _load_groups(options: ConfdSettings) -> tuple[list[Group], KvraftError | None]:
    """Load the resources; return the groups of the usable ones, and the last error, if any."""
    if not os.path.isdir(options.confdir):
        log.warning("Cannot load template resources: confdir '%s' does not exist", options.confdir)
        return [], None
    try:
        paths = find(options.confdir)
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise CallerError(f"stat {error.filename}: {reason}") from None
    if not paths:
        log.warning("Found no templates")
    found: list[Resource] = []
    patterns: dict[str, int] = {}  # the index in `found`, by dest
    last = None
    for path in paths:
        log.debug("Loading template resource from %s", path)
        try:
            resource = load(path, options.confdir, options.prefix)
            # Two resources with one pattern would remove each other's files.
            if resource.each:
                at = patterns.setdefault(os.path.realpath(resource.dest), len(found))
                if at < len(found):
                    other = found[at]
                    if (other.prefix, other.each) != (resource.prefix, resource.each):
                        # The existing files may belong to the rejected resource.
                        found[at] = other._replace(prune=False)
                    raise ResourceError(f"{path} and {other.file} have the same dest: change one")
            found.append(resource)
        except ResourceError as error:
            log.error("%s", error)
            last = error
    return group_resources(found), last


def _explain(options: ConfdSettings, backend: Backend) -> int:
    text, is_complete = explain(load(options.explain, options.confdir, options.prefix), backend)
    sys.stdout.write(text)
    return 0 if is_complete else 1


def _print_diff(present: str, new: str) -> None:
    sys.stdout.write(diff_files(present, new))


def open_backend(options: ConfdSettings, environ: Mapping[str, str]) -> tuple[Backend, Lock | None]:
    """Open the backend; return it and its lock function, if any. Raises CallerError."""
    if options.backend == "env":
        return Environment(environ), None
    if options.backend == "file":
        log.info("Backend source(s) set to %s", ", ".join(options.file))
        return Documents(options.file, options.filter), None
    nodes = _look_up_members(options) if options.srv_record else options.node
    log.info("Backend source(s) set to %s", ", ".join(nodes))
    plain = not (options.username or options.client_ca_keys or options.client_cert)
    store = Store(nodes, lambda: _make_client(options, nodes), plain)
    return store, store.lock


def _look_up_members(options: ConfdSettings) -> tuple[str, ...]:
    """Look up the members' URLs in DNS SRV records."""
    try:
        found = srv.look_up(options.srv_record)
    except srv.SrvLookupError as error:
        raise CallerError(f"Cannot get nodes from SRV records {error}") from None
    return tuple(f"{options.scheme}://{one.host}:{one.port}" for one in found)


def _make_client(options: ConfdSettings, nodes: tuple[str, ...]) -> Client:
    files = options.client_ca_keys, options.client_cert, options.client_key
    return StoreAccess(nodes, *files, options.username, options.password).client()


if __name__ == "__main__":
    main()

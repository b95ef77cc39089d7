"""Selects the tests that run on this machine, and reports why the others do not.

`--tier` selects the tests of one tier (`support/tiers.py`). Without it, all tests run except the
slow ones, which `--slow` adds; random tests then use another seed and more examples
(`support/seeds.py`). Tests that need a program are deselected where it is not installed. The
summary says what was left out.
"""

import asyncio
import gc
import logging
import os
import signal
import socket
import tempfile
import traceback
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any, Final

import pytest

from jepsen_like.cluster.members import Member
from jepsen_like.environment import hide_user_settings
from kvraft.lib import system
from kvraft.testing.virtual import VirtualLoop
from tests.support import forkserver, kvraftctl, tiers
from tests.support.compiled import GUARDED, REPLACES_COMPILED, GuardedMonkeyPatch
from tests.support.leftovers import end_with_this_process
from tests.support.loops import LOOPS, forget_where_things_were_made

pytest_plugins = ["tests.support.resume", "tests.support.seeds"]

LEFT_OUT: Final = pytest.StashKey[set[str]]()  # why tests were deselected
# The path of a Unix socket has at most 103 bytes on macOS, and a file in `tmp_path` adds about 85.
MAX_TMPDIR_LENGTH: Final = 16

hide_user_settings()
forget_where_things_were_made()
Member.launch = staticmethod(forkserver.start)

# As in the Makefile: without cached bytecode, each subprocess would spend most of its startup time
# compiling the modules that it imports.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


type Run = Callable[[Coroutine[Any, Any, None]], None]


def _is_not_slow_callback_warning(record: logging.LogRecord) -> bool:
    return not (record.name == "asyncio" and str(record.msg).startswith("Executing %s took"))


@pytest.fixture(autouse=True)
def _restore_log_level(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Keep one test's log level from affecting later tests: pytest retains log records, which
    would distort memory measurements.

    Also hide asyncio's slow-callback warnings from `caplog`, because they depend on the machine's
    load and tests compare the whole log. The report of a failed test still shows them.
    """
    caplog.handler.addFilter(_is_not_slow_callback_warning)
    logger = logging.getLogger("kvraft")
    level = logger.level
    yield
    logger.setLevel(level)


@pytest.fixture(autouse=True)
def _restore_process_settings() -> Iterator[None]:
    """Undo what commands set for their whole process, since tests run them in this one.

    After `kvraftctl watch`, for example, a later test's SIGINT would end the test process.
    """
    handler, thresholds = signal.getsignal(signal.SIGINT), gc.get_threshold()
    yield
    signal.signal(signal.SIGINT, handler)
    gc.set_threshold(*thresholds)


if GUARDED:

    @pytest.fixture
    def monkeypatch() -> Iterator[pytest.MonkeyPatch]:
        with GuardedMonkeyPatch.context() as patch:
            yield patch


@pytest.fixture(params=list(LOOPS))
def run(request: pytest.FixtureRequest) -> Run:
    """Runs a test's coroutine on one of the loops, in debug mode."""

    def runner(main: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(debug=True, loop_factory=LOOPS[request.param]) as runner:
            runner.run(main)

    return runner


@pytest.fixture(scope="module")
def quick_hashes() -> Iterator[None]:
    """Hash passwords with the lowest cost of bcrypt."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("kvraft.server.api.password.BCRYPT_COST", 4)
        yield


@pytest.fixture
def close_transports() -> Iterator[None]:
    """Close the connections that `tests.support.kvraftctl.session` has opened."""
    yield
    while kvraftctl.transports:
        kvraftctl.transports.pop().close()


def pytest_asyncio_loop_factories(
    item: pytest.Item,
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """`mark.asyncio(loop_factories=["virtual"])` selects a loop in which time jumps to the next
    timer; `tests.support.loops.each_loop` selects the loops that servers use."""
    marker = item.get_closest_marker("asyncio")
    if marker is not None and "loop_factories" in marker.kwargs:
        return {"virtual": VirtualLoop, **LOOPS}
    return {"real": asyncio.new_event_loop}


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer() -> Generator[None, object, object]:
    """Make a timeout also stop the running event loop.

    The loop swallows the timeout's exception if it arises in a callback or a background task. In
    virtual time, one of those is nearly always running.
    """
    result = yield
    if system.WINDOWS or not callable(fail := signal.getsignal(signal.SIGALRM)):
        return result

    def fail_and_stop(number: int, frame: FrameType | None) -> None:
        try:
            fail(number, frame)
        except pytest.fail.Exception:
            traceback.print_exc()
            with suppress(RuntimeError):
                asyncio.get_running_loop().stop()
            raise

    signal.signal(signal.SIGALRM, fail_and_stop)
    return result


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="also run the tests marked slow")
    parser.addoption("--tier", choices=tiers.TIERS, help="run only the tests of this tier")


def pytest_configure(config: pytest.Config) -> None:
    # A shell ignores SIGINT in background jobs; tests could not interrupt their subprocesses.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if not system.WINDOWS and len(tempfile.gettempdir()) > MAX_TMPDIR_LENGTH:
        os.environ["TMPDIR"] = tempfile.tempdir = "/tmp"
    if config.getoption("--tier") in ("nightly", "release") or config.getoption("--search"):
        config.option.slow = True
    config.stash[LEFT_OUT] = set()
    if not hasattr(config, "workerinput"):  # xdist workers exit with their controller
        end_with_this_process()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if not system.LINUX and collection_path in tiers.LINUX_DIRECTORIES:
        if config.getoption("--tier"):  # otherwise, they may not have been asked for
            config.stash[LEFT_OUT].add(f"the tests of {collection_path.name}: they need Linux")
        return True
    is_quick = config.getoption("--tier") == "quick"
    return (is_quick and not tiers.may_have_quick_tests(collection_path)) or None


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """With xdist, only the workers collect tests."""
    node.config.stash[LEFT_OUT].update(getattr(node, "workeroutput", {}).get("left_out", ()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """`support/runner.py` looks for these lines."""
    reasons = set(terminalreporter.config.stash[LEFT_OUT])
    for report in terminalreporter.getreports("skipped"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if reason != REPLACES_COMPILED:
            reasons.add(f"skipped tests: {reason}")
    for reason in sorted(reasons):
        terminalreporter.write_line(f"not run: {reason}")
    for report in terminalreporter.getreports("passed"):
        for name, value in report.user_properties:
            terminalreporter.write_line(f"measured: {name} = {value}")


def pytest_collectstart() -> None:
    """Collection creates little garbage, and the garbage collector took 12% of its time."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Freeze the collected tests and imported modules, which live until the end. Scanning them in
    each garbage collection would stall the test that is running."""
    gc.collect()
    gc.freeze()
    gc.enable()


def sort_longest_first(items: list[pytest.Item]) -> None:
    """Run the files with the longest timeouts first, so that no long test runs alone at the end
    while the other workers are idle."""
    allowed_s: dict[Path, float] = {}
    for item in items:
        marker = item.get_closest_marker("timeout")
        if marker is not None:
            allowed_s[item.path] = max(marker.args[0], allowed_s.get(item.path, 0))
    items.sort(key=lambda item: allowed_s.get(item.path, 0), reverse=True)


def extend_nightly_timeouts(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Replace only the default of setup.cfg, not a test's own timeout or that of `--timeout`."""
    if config.getoption("--timeout") is None:
        for item in items:
            is_nightly = "nightly" in (config.getoption("--tier"), tiers.tier_of(item))
            if is_nightly and item.get_closest_marker("timeout") is None:
                item.add_marker(pytest.mark.timeout(tiers.NIGHTLY_TIMEOUT_S))


@pytest.hookimpl(trylast=True)  # after -m and -k: what they deselect is not reported
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    sort_longest_first(items)
    tier, reasons = config.getoption("--tier"), tiers.missing_requirements()
    if not config.getoption("--slow"):
        reasons |= dict.fromkeys(tiers.SLOW_MARKERS, "run them with --slow or `make test-slow`")
    is_search = config.getoption("--search") is not None
    selected, deselected = [], []
    for item in items:
        if (tier and not tiers.runs_in(tier, item)) or (is_search and not tiers.is_random(item)):
            deselected.append(item)
        elif unmet := [marker.name for marker in item.iter_markers() if marker.name in reasons]:
            deselected.append(item)
            config.stash[LEFT_OUT].add(f"tests marked {unmet[0]}: {reasons[unmet[0]]}")
        else:
            selected.append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected
    extend_nightly_timeouts(config, items)
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = sorted(config.stash[LEFT_OUT])


@pytest.fixture
def host_names(monkeypatch):
    """Extra host names for the resolver, each with a list of addresses."""
    known = {}
    look_up = socket.getaddrinfo

    def find(host, number, *how, **more):
        if host not in known:
            return look_up(host, number, *how, **more)
        if more.get("flags", 0) & socket.AI_NUMERICHOST:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [found for each in known[host] for found in look_up(each, number, *how, **more)]

    monkeypatch.setattr(socket, "getaddrinfo", find)
    return known

"""Chooses the tests that run on this machine, and says why the others do not.

Tests marked ``slow``, and all on a real etcd, run with ``--slow`` only; random tests then draw
something new, and more. Tests that need a program are deselected where it is not installed. The end
of a run says what was left out, so that a green one never hides it.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import random
import shutil
import signal
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import settings

from jepsen_like.cluster import released
from jepsen_like.cluster.members import Member
from kvraft.lib.versions import BUILD
from kvraft.testing.virtual import VirtualLoop
from tests.support import forkserver
from tests.support.leftovers import end_with_this_process
from tests.support.loops import LOOPS, forget_where_things_were_made

# marker -> (program it needs, how to install it)
PROGRAMS: Final = {
    "realetcd": ("etcd", "Debian: apt-get install etcd-server"),
    "etcdctl": ("etcdctl", "Debian: apt-get install etcd-client"),
    "refdiscovery": ("discovery.etcd.io", "Debian: apt-get install etcd-discovery"),
    "chromium": ("chromium", "Debian: apt-get install chromium"),
    "postgresql": ("pg_lsclusters", "Debian: apt-get install postgresql"),
    "patroni": (
        "patroni",
        "pip install 'patroni[etcd,psycopg3,raft]' where the user postgres may run it",
    ),
}

AT_NIGHT: Final = ("slow", "realetcd")  # the markers of what `make test` leaves to --slow

COMPILED: Final = BUILD == "compiled"

forget_where_things_were_made()
Member.launch = staticmethod(forkserver.start)

# As the Makefile does: a process that a test starts would compile all that it loads, which takes
# longer than all else in a start.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


Run = Callable[[Coroutine[Any, Any, None]], None]


def _tells_of_no_slow_callback(record: logging.LogRecord) -> bool:
    return not (record.name == "asyncio" and str(record.msg).startswith("Executing %s took"))


@pytest.fixture(autouse=True)
def _log_levels_stay(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """A test that lets our loggers say more must not make them say it in the tests behind it:
    pytest keeps what is logged, so that measurements of memory would see it.

    On a busy machine asyncio finds callbacks slow. A test that fails shows that; what `caplog`
    gives to tests, which compare all of it, has only what the machine's speed does not change.
    """
    caplog.handler.addFilter(_tells_of_no_slow_callback)
    logger = logging.getLogger("kvraft")
    level = logger.level
    yield
    logger.setLevel(level)


@pytest.fixture(params=list(LOOPS))
def run(request: pytest.FixtureRequest) -> Run:
    """Runs a test's coroutine on one of the loops, in debug mode."""

    def runner(main: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(debug=True, loop_factory=LOOPS[request.param]) as runner:
            runner.run(main)

    return runner


@pytest.fixture
def seed(pytestconfig: pytest.Config) -> int:
    """For tests that draw what they do: the same in each run, and a new one in the slow runs."""
    drawn = random.SystemRandom().randrange(1 << 32) if pytestconfig.getoption("--slow") else 1
    seed = int(os.environ.get("SEED", drawn))
    print(f"repeat with SEED={seed}")
    return seed


def pytest_asyncio_loop_factories(
    item: pytest.Item,
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """`mark.asyncio(loop_factories=["virtual"])` asks for a loop in which time jumps to the next
    timer, `tests.support.loops.each_loop` for the loops of servers."""
    marker = item.get_closest_marker("asyncio")
    if marker is not None and "loop_factories" in marker.kwargs:
        return {"virtual": VirtualLoop, **LOOPS}
    return {"real": asyncio.new_event_loop}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="also run the tests marked slow")


def load_profile(*, slow: bool) -> None:
    """A test machine may stall for longer than Hypothesis tolerates by default. Examples found
    before are not consulted: each run starts from nothing."""
    settings.register_profile(
        "kvraft",
        deadline=None,
        print_blob=True,
        database=None,
        derandomize=not slow,
        max_examples=int(os.environ.get("FUZZ_EXAMPLES", "200")) if slow else 50,
    )
    settings.load_profile("kvraft")


def pytest_configure(config: pytest.Config) -> None:
    # A shell has it ignored for what runs behind `&`: programs that tests interrupt would go on.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    load_profile(slow=config.getoption("--slow"))
    if not hasattr(config, "workerinput"):  # the workers end with what they belong to
        end_with_this_process()


def reasons_to_leave_out(config: pytest.Config) -> dict[str, str]:
    """The markers whose tests cannot or should not run here, with the reason."""
    reasons = {}
    for marker, (program, how) in PROGRAMS.items():
        if shutil.which(program) is None:
            reasons[marker] = f"there is no {program} here ({how})"
    if not config.getoption("--slow"):
        reasons |= dict.fromkeys(AT_NIGHT, "run them with --slow or `make test-slow`")
    if "V3_CLIENTS" not in os.environ:
        reasons["v3clients"] = "run them with `make v3-clients`"
    if "BUILD_IMAGE" not in os.environ:
        reasons["image"] = "run them with `make image`"
    if reason := released.missing():
        reasons["released"] = reason
    return reasons


def replaces_what_is_compiled(item: pytest.Item) -> bool:
    """The test replaces constants or functions, perhaps of a compiled module, which has
    taken those up when it was made."""
    return COMPILED and "monkeypatch" in getattr(item, "fixturenames", ())


def pytest_report_header(config: pytest.Config) -> list[str]:
    reasons = reasons_to_leave_out(config)
    lines = [f"not run: tests marked {marker}: {reason}" for marker, reason in reasons.items()]
    if COMPILED:
        lines.append("not run: tests that replace parts of modules, since these are compiled")
    return lines


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if terminalreporter.config.get_verbosity() < 0:  # -q prints no head
        for line in pytest_report_header(terminalreporter.config):
            terminalreporter.write_line(line)
    for report in terminalreporter.getreports("passed"):
        for name, value in report.user_properties:
            terminalreporter.write_line(f"measured: {name} = {value}")


def pytest_collectstart() -> None:
    """All that is collected stays: looking through it for garbage took an eighth of the time."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Thousands of tests and all that was imported stay until the end. A collection of garbage need
    not look through them each time: it would hold up whatever test it happens in."""
    gc.collect()
    gc.freeze()
    gc.enable()


def put_the_longest_first(items: list[pytest.Item]) -> None:
    """Files whose tests are given the most time lead: none of them shall run alone at the end,
    while other processes have nothing left to do."""
    allowed_s: dict[Path, float] = {}
    for item in items:
        marker = item.get_closest_marker("timeout")
        if marker is not None:
            allowed_s[item.path] = max(marker.args[0], allowed_s.get(item.path, 0))
    items.sort(key=lambda item: allowed_s.get(item.path, 0), reverse=True)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    put_the_longest_first(items)
    reasons = reasons_to_leave_out(config)
    left_out = [
        item
        for item in items
        if replaces_what_is_compiled(item) or any(item.get_closest_marker(name) for name in reasons)
    ]
    if left_out:
        config.hook.pytest_deselected(items=left_out)
        items[:] = [item for item in items if item not in set(left_out)]

"""Selects the tests that run on this machine, and reports why the others do not.

`--tier` selects the tests of one tier (`support/tiers.py`). Without it, all tests run except the
slow ones, which `--slow` adds; random tests then use new seeds and more examples. Tests that need a
program are deselected where it is not installed. The summary says what was left out.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import random
import signal
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import settings

from jepsen_like.cluster.members import Member
from kvraft.testing.virtual import VirtualLoop
from tests.support import forkserver, tiers
from tests.support.compiled import COMPILED, REPLACES_COMPILED, GuardedMonkeyPatch
from tests.support.leftovers import end_with_this_process
from tests.support.loops import LOOPS, forget_where_things_were_made

LEFT_OUT: Final = pytest.StashKey[set[str]]()  # why tests were deselected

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


if COMPILED:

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
    parser.addoption("--tier", choices=tiers.TIERS, help="run only the tests of this tier")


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
    if config.getoption("--tier") in ("nightly", "release"):
        config.option.slow = True
    config.stash[LEFT_OUT] = set()
    load_profile(slow=config.getoption("--slow"))
    if not hasattr(config, "workerinput"):  # the workers end with what they belong to
        end_with_this_process()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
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


@pytest.hookimpl(trylast=True)  # after -m and -k: what they deselect is not reported
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    put_the_longest_first(items)
    tier, reasons = config.getoption("--tier"), tiers.missing_requirements()
    if not config.getoption("--slow"):
        reasons |= dict.fromkeys(tiers.SLOW_MARKERS, "run them with --slow or `make test-slow`")
    selected, deselected = [], []
    for item in items:
        if tier is not None and not tiers.runs_in(tier, item):
            deselected.append(item)
        elif unmet := [marker.name for marker in item.iter_markers() if marker.name in reasons]:
            deselected.append(item)
            config.stash[LEFT_OUT].add(f"tests marked {unmet[0]}: {reasons[unmet[0]]}")
        else:
            selected.append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = sorted(config.stash[LEFT_OUT])

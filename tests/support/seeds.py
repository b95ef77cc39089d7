"""A pytest plugin that seeds the random tests, and limits their time for `make search`.

A test is random if it uses Hypothesis or the `seed` fixture. Seeds are fixed unless the variable
SEED names another. A random test that fails prints the command that reproduces the failure.
"""

import os
import random
import shlex
import time
from collections.abc import Generator
from functools import cache
from typing import Final

import pytest
from hypothesis import HealthCheck, core, settings
from hypothesis.internal.conjecture import providers

from jepsen_like.options import on_this_build, positive
from tests.support.tiers import is_random, uses_hypothesis

DEFAULT_SEED: Final = 1
SLOW_SEED: Final = 2  # differs, so that `make nightly` does not repeat `make ci`
SEARCH_ENDS_S: Final = pytest.StashKey[float]()


def seed_of(config: pytest.Config) -> int:
    return int(os.environ.get("SEED", SLOW_SEED if config.getoption("--slow") else DEFAULT_SEED))


@pytest.fixture
def seed(pytestconfig: pytest.Config) -> int:
    """The seed for randomized tests."""
    return seed_of(pytestconfig)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--search",
        type=positive,
        metavar="MINUTES",
        help="run only the random tests, in an order that SEED decides, until this time is up",
    )


def load_profile(config: pytest.Config) -> None:
    """A test machine may stall for longer than Hypothesis tolerates by default. There is no example
    database, so runs are independent of each other."""
    slow = config.getoption("--slow")
    settings.register_profile(
        "kvraft",
        deadline=None,
        suppress_health_check=[*settings.default.suppress_health_check, HealthCheck.too_slow],
        print_blob=True,
        database=None,
        derandomize=not slow,
        max_examples=int(os.environ.get("FUZZ_EXAMPLES", "200")) if slow else 50,
    )
    settings.load_profile("kvraft")
    if slow:  # with `derandomize`, Hypothesis warns that the seed has no effect
        core.global_force_seed = seed_of(config)  # as --hypothesis-seed does


@pytest.hookimpl(trylast=True)  # after the tier has implied --slow
def pytest_configure(config: pytest.Config) -> None:
    load_profile(config)
    if minutes := config.getoption("--search"):
        config.stash[SEARCH_ENDS_S] = time.monotonic() + 60 * minutes


def pytest_report_header(config: pytest.Config) -> str:
    return f"seed: {seed_of(config)}"


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None]:
    yield  # conftest.py selects and sorts the tests
    if config.getoption("--search"):
        random.Random(seed_of(config)).shuffle(items)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Hypothesis also draws the constants of all imported modules. Freeze that pool, or a test's
    examples would depend on the tests that its worker has run before."""
    if any(map(uses_hypothesis, session.items)):
        providers._get_local_constants = cache(providers._get_local_constants)
        providers._get_local_constants()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> bool | None:
    """Omit the tests that remain when the time of a search is up."""
    return time.monotonic() > item.config.stash.get(SEARCH_ENDS_S, float("inf")) or None


def command_of(item: pytest.Item) -> str:
    config = item.config
    words = [f"SEED={seed_of(config)}"]
    if "FUZZ_EXAMPLES" in os.environ:
        words.append(f"FUZZ_EXAMPLES={os.environ['FUZZ_EXAMPLES']}")
    words += [".venv/bin/pytest", *(["--slow"] if config.getoption("--slow") else [])]
    if not uses_hypothesis(item):
        return shlex.join([*words, item.nodeid])
    # The same modules have to be collected, for the same pool of constants.
    if tier := config.getoption("--tier"):
        words += ["--tier", tier]
    return shlex.join([*words, *config.args, "-k", f"{item.path.name} and {item.originalname}"])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and is_random(item):
        # With xdist, only the workers have the items.
        report.again = on_this_build(command_of(item))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """`search.py` looks for these lines."""
    for report in terminalreporter.getreports("failed") + terminalreporter.getreports("error"):
        if hasattr(report, "again"):
            terminalreporter.write_line(f"again: {report.again}")

"""A pytest plugin that omits the tests that have passed earlier, so that `runner.py` can resume.

Unlike `--lf`, it still collects every module, because Hypothesis draws examples from their
constants. Each pass is recorded at once, so the record survives a killed run.
"""

from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--passed",
        type=Path,
        metavar="FILE",
        help="omit the tests that this file lists, and add the tests that pass",
    )


def pytest_configure(config: pytest.Config) -> None:
    if file := config.getoption("--passed"):
        config.pluginmanager.register(PassedTests(config, file.absolute()))


class PassedTests:
    """With xdist, only the controller uses the file: all workers must select the same tests."""

    def __init__(self, config: pytest.Config, file: Path) -> None:
        self._file = file
        self._is_worker = hasattr(config, "workerinput")
        self._not_passed: set[str] = set()
        if self._is_worker:
            self._earlier = config.workerinput["passed"]
        else:
            file.touch()
            self._earlier = set(file.read_text("utf-8").splitlines())

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["passed"] = self._earlier

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> Generator[None]:
        yield  # conftest.py selects and sorts the tests
        config.hook.pytest_deselected(items=[one for one in items if one.nodeid in self._earlier])
        items[:] = [one for one in items if one.nodeid not in self._earlier]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._not_passed.add(report.nodeid)
        has_passed = report.when == "teardown" and report.nodeid not in self._not_passed
        if has_passed and not self._is_worker:
            with self._file.open("a", encoding="utf-8") as file:
                print(report.nodeid, file=file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._earlier:
            terminalreporter.write_line(f"resumed: {len(self._earlier)} passed earlier")

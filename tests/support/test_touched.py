"""The tests that `make check` runs for a change."""

from __future__ import annotations

from tests.support.touched import ALWAYS, touched


def test_each_file_leads_to_its_tests() -> None:
    examples = "tests/docs/test_examples.py::test_examples_do_what_the_page_shows"
    for file, test in {
        "kvraft/core/raft/log.py": "tests/core/raft/test_log.py",
        "kvraft/core/raft/core.py": "tests/core/raft",  # no file of that name
        "kvraft/lib/net/urls.py": "tests/lib/net/test_urls.py",
        "kvraft/errors.py": "tests/embedded",
        "kvraft/server/webui/files/any.js": "tests/server/webui",
        "kvraft_cli/commands/keys.py": "tests/cli/test_keys.py",
        "jepsen_like/sim/run.py": "tests/harness/sim/test_run.py",
        "benchmarks/plots.py": "tests/benchmarks/test_plots.py",
        "tests/core/raft/test_log.py": "tests/core/raft/test_log.py",
        "tests/server/api/fakes.py": "tests/server/api",
        "docs/client.md": f"{examples}[docs/client.md]",
    }.items():
        assert touched([file]) == [*ALWAYS, test], file
    for file in (
        "Makefile",
        "CHANGELOG.md",
        "docs/gone.md",
        "tests/test_gone.py",
        "tests/conftest.py",
    ):
        assert touched([file]) == [*ALWAYS], file


def test_nothing_runs_twice() -> None:
    files = (
        "kvraft/core/raft/log.py",
        "kvraft/core/raft/core.py",
        "kvraft/core/raft/core.py",
        ALWAYS[0],
    )
    assert touched(files) == [*ALWAYS, "tests/core/raft"]

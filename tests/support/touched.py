"""`python -m tests.support.touched`: selects the tests for changes since main, for `make check`.

Tests mirror the packages. A module selects the test file of the same name, or else all tests of its
package. A page of the manual selects its examples. A module that flags or metrics pass through also
selects the tests that compare their lists. Other indirect effects of a change are left to
`make test` and `make ci`.
"""

import subprocess
from collections.abc import Collection
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
MIRRORS: Final = {
    "kvraft": Path("tests"),
    "kvraft_cli": Path("tests/cli"),
    "jepsen_like": Path("tests/harness"),
    "benchmarks": Path("tests/benchmarks"),
}
ALWAYS: Final = ("tests/test_layering.py", "tests/test_tidy.py")
# For top-level modules, which all packages use: in-memory members exercise most of their code.
TOP_LEVEL_TESTS: Final = "tests/embedded"
EXAMPLES: Final = "tests/docs/test_examples.py::test_examples_do_what_the_page_shows"
# A new flag or metric passes through these files, and has to appear in several lists.
FLAG_AND_METRIC_FILES: Final = (
    "docs/flags.md",
    "docs/operations/monitoring.md",
    "kvraft/embedded/options.py",
    "kvraft/embedded/settings.py",
    "kvraft/server/bootstrap/server_flags.py",
    "kvraft/server/bootstrap/settings.py",
    "kvraft/server/monitoring/metric_families.py",
    "kvraft/server/monitoring/metrics.py",
    "kvraft/server/observer/server.py",
    "kvraft/server/observer/service.py",
    "kvraft/server/running_member.py",
)
FLAG_AND_METRIC_TESTS: Final = (
    "tests/docs/test_server_pages.py",
    "tests/embedded/test_options.py",
    "tests/server/bootstrap/test_settings.py",
    "tests/server/monitoring/test_metrics.py",
    "tests/system/packaging/test_files.py::test_every_queried_metric_exists",
    "tests/system/packaging/test_manual.py::test_documented_metrics_exist",
)


def changed() -> list[str]:
    """The files that differ from where this branch left main, committed or not."""
    commands = (
        "git diff --name-only --merge-base main",
        "git ls-files --others --exclude-standard",
    )
    return [
        line
        for command in commands
        for line in subprocess.run(
            command.split(), cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True
        ).stdout.splitlines()
    ]


def mirror_of(source: Path) -> Path:
    """The directory with the tests of a source file's package."""
    directory = MIRRORS[source.parts[0]].joinpath(*source.parts[1:-1])
    while not (ROOT / directory).is_dir():
        directory = directory.parent
    return directory


def tests_of(file: str) -> str | None:
    """The pytest argument that selects a file's tests, or None if it has no tests."""
    path = Path(file)
    top = path.parts[0]
    if path.suffix == ".md":
        return f"{EXAMPLES}[{file}]" if top == "docs" and (ROOT / path).exists() else None
    if top == "tests":
        if path.name.startswith("test_"):
            return file if (ROOT / path).exists() else None
        return None if len(path.parts) == 2 else str(path.parent)
    if top not in MIRRORS:
        return None
    directory = mirror_of(path)
    own = directory / f"test_{path.stem}.py"
    if (ROOT / own).exists():
        return str(own)
    return TOP_LEVEL_TESTS if directory == Path("tests") else str(directory)


def touched(files: Collection[str]) -> list[str]:
    """The arguments of pytest for these files, each test once."""
    found = {test for file in files if (test := tests_of(file)) is not None}
    if any(file in FLAG_AND_METRIC_FILES for file in files):
        found.update(FLAG_AND_METRIC_TESTS)
    within = {test for test in found if found & {str(above) for above in Path(test).parents}}
    return [*ALWAYS, *sorted(found - within - set(ALWAYS))]


if __name__ == "__main__":
    print(*touched(changed()))

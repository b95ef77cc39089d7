"""Lists the handlers in compiled modules that `make compiled` never executes: `make handlers`.

mypyc miscompiles some handlers, and compiled code cannot be traced. So this runs the same tests on
the plain build with line coverage. That does not show whether a `suppress` has caught anything, so
the module is also a pytest plugin that records it.
"""

import ast
import os
import shutil
import subprocess
import sys
from collections.abc import Container, Iterator
from contextlib import suppress
from pathlib import Path

from coverage import Coverage

from tests.support.compiled import compiled_paths, tests_of_compiled_modules
from tests.support.touched import ROOT

DIRECTORY = ROOT / "build/handlers"
SUPPRESSED = DIRECTORY / "suppressed"
SETTINGS = f"""\
[run]
core = sysmon
data_file = {DIRECTORY}/coverage
patch = subprocess, _exit
source = {ROOT}/kvraft
"""


def pytest_configure() -> None:
    original = suppress.__exit__

    def record(*arguments):
        if caught := original(*arguments):
            caller = sys._getframe(1)
            if caller.f_code.co_filename.startswith(str(ROOT / "kvraft")):
                with SUPPRESSED.open("a") as file:
                    print(f"{caller.f_code.co_filename}:{caller.f_lineno}", file=file)
        return caught

    suppress.__exit__ = record


def handlers(path: Path, lines: Container[int], suppressed: set[str]) -> Iterator[tuple[int, bool]]:
    """Yield the line of each handler, and whether it has handled an exception."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.ExceptHandler):
            first = node.body[0]
            yield node.lineno, any(n in lines for n in range(first.lineno, first.end_lineno + 1))
        elif isinstance(node, ast.With) and "suppress(" in ast.unparse(node.items):
            yield node.lineno, f"{path}:{node.lineno}" in suppressed


def measure(arguments: list[str]) -> int:
    shutil.rmtree(DIRECTORY, ignore_errors=True)
    DIRECTORY.mkdir(parents=True)
    SUPPRESSED.touch()
    (DIRECTORY / "settings").write_text(SETTINGS)
    command = [sys.executable, "-m", "coverage", "run", f"--rcfile={DIRECTORY}/settings"]
    command += ["-m", "pytest", "-p", __spec__.name, *arguments, *tests_of_compiled_modules()]
    return subprocess.call(command, env=os.environ | {"AS_IF_COMPILED": "1"})


def report() -> int:
    coverage = Coverage(config_file=DIRECTORY / "settings", data_suffix=False)
    coverage.combine()
    data, suppressed = coverage.get_data(), set(SUPPRESSED.read_text().splitlines())
    found = [
        (f"{path}:{line}", executed)
        for path in compiled_paths()
        for line, executed in handlers(ROOT / path, data.lines(str(ROOT / path)) or (), suppressed)
    ]
    unexecuted = [place for place, executed in found if not executed]
    print(*unexecuted, f"{len(found)} handlers, {len(unexecuted)} never executed", sep="\n")
    return int(bool(unexecuted))


if __name__ == "__main__":
    sys.exit(max(measure(sys.argv[1:]), report()))

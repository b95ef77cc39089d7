"""House style that neither the linter nor the type checker looks at."""

import ast
import configparser
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parent.parent
MAX_LINE_CHARS: Final = 100
MAX_MODULE_LINES: Final = 1000  # a longer module has more than one job
MAX_FUNCTION_LINES: Final = 70  # what fits on a screen

CONFORMANCE: Final = ROOT / "tests" / "system" / "conformance"
AS_RECORDED: Final = frozenset(CONFORMANCE.glob("replay*.py"))
SOURCES: Final = sorted(
    path.relative_to(ROOT)
    for top in ("kvraft", "kvraft_cli", "jepsen_like", "benchmarks", "tests")
    for path in (ROOT / top).rglob("*.py")
    if path not in AS_RECORDED
)
UNFINISHED: Final = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")
# Finds the few files that may import a test module: parsing all of them again would take seconds.
MENTIONS_TEST_MODULE: Final = re.compile(r"test_(?<!def test_)(?<!\wtest_)")
LIMITS: Final = [path for path in SOURCES if path.name == "limits.py"]
FUNCTION: Final = ast.FunctionDef | ast.AsyncFunctionDef


# Syntax trees are not cached: every later garbage collection would scan them and stall a test.
def text_of(path: Path) -> str:
    return (ROOT / path).read_text("utf-8")


def count_code(lines: list[str]) -> int:
    """Count the lines that are neither blank nor comments, so that no limit discourages those."""
    return sum(not line.lstrip().startswith("#") for line in lines if line.strip())


def code_lines(node: ast.FunctionDef | ast.AsyncFunctionDef, lines: list[str]) -> int:
    """Count a function's lines of code without its docstring; `lines` are its module's."""
    assert node.end_lineno is not None
    body = node.body[0]
    documented = ast.get_docstring(node, clean=False) is not None
    docstring = count_code(lines[body.lineno - 1 : body.end_lineno]) if documented else 0
    return count_code(lines[node.lineno - 1 : node.end_lineno]) - docstring


def outside_expressions(node: ast.AST) -> Iterator[ast.AST]:
    """Expressions are most of a tree, and contain no `def` and no annotation."""
    for inner in ast.iter_child_nodes(node):
        if not isinstance(inner, ast.expr):
            yield inner
            yield from outside_expressions(inner)


def functions(node: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    return (inner for inner in outside_expressions(node) if isinstance(inner, FUNCTION))


def style_violations(path: Path) -> list[str]:
    text = text_of(path)
    tree = ast.parse(text, str(path))
    lines = text.splitlines()
    violations = [
        f"{path}:{number}: {len(line)} characters"
        for number, line in enumerate(lines, 1)
        if len(line) > MAX_LINE_CHARS
    ]
    violations += [
        f"{path}:{text.count(chr(10), 0, found.start()) + 1}: unfinished: {found[0]}"
        for found in UNFINISHED.finditer(text)
        if path != Path("tests/test_tidy.py")
    ]
    if len(lines) > MAX_MODULE_LINES and (count := count_code(lines)) > MAX_MODULE_LINES:
        violations.append(f"{path}: {count} lines")
    if text.strip() and ast.get_docstring(tree, clean=False) is None:
        violations.append(f"{path}: no module docstring")
    if re.search(r"^from __future__ ", text, re.MULTILINE):
        violations.append(f"{path}: imports from __future__")
    violations += [
        f"{path}:{node.lineno}: {node.name} has {length} lines"
        for node in functions(tree)
        if (length := code_lines(node, lines)) > MAX_FUNCTION_LINES
    ]
    return violations


@pytest.mark.ci
def test_modules_follow_the_house_style() -> None:
    assert len(SOURCES) > 1000
    violations = [line for path in SOURCES for line in style_violations(path)]
    assert not violations, "\n".join(violations)


def test_comments_docstrings_and_blank_lines_do_not_lengthen_a_function() -> None:
    text = 'def f():\n    """Summary.\n\n    More."""\n\n    # A reason.\n    return 1  # a label\n'
    assert code_lines(next(functions(ast.parse(text))), text.splitlines()) == 2


def imported_test_modules(text: str) -> list[str]:
    """The test modules that this source imports, or imports names from."""
    names = []
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return [name for name in names if name.startswith("tests.") and ".test_" in name]


@pytest.mark.ci
def test_no_module_imports_a_test_module() -> None:
    assert imported_test_modules(
        "import tests.test_a, tests.b\n"
        "from aiohttp.test_utils import TestClient\n"
        "from tests.test_c import d\n"
        "def f():\n    from tests.e import (\n        g,\n        test_h as h,\n    )\n"
    ) == ["tests.test_a", "tests.test_c.d", "tests.e.test_h"]
    violations = [
        f"{path}: imports {name}"
        for path in SOURCES
        if MENTIONS_TEST_MODULE.search(text := text_of(path))
        for name in imported_test_modules(text)
    ]
    advice = "Move shared fixtures to a conftest.py, and helpers to a module without tests:"
    assert not violations, "\n".join([advice, *violations])


def limit_violations(path: Path) -> list[str]:
    lines = text_of(path).splitlines()
    limits = [
        node
        for node in ast.parse("\n".join(lines)).body
        if isinstance(node, ast.Assign | ast.AnnAssign)
    ]
    assert limits, path
    violations = []
    names = []
    for node in limits:
        target = node.target if isinstance(node, ast.AnnAssign) else node.targets[0]
        name = ast.unparse(target)
        names.append(name)
        first, last = node.lineno, node.end_lineno or node.lineno
        above = lines[first - 2].strip()
        reason = any("#" in line for line in lines[first - 1 : last])
        if not reason and not (above.startswith("#") and not above.startswith("# ---")):
            violations.append(f"{path}:{first}: no reason given for {name}")
    repeated = [name for name, count in Counter(names).items() if count > 1]
    return violations + [f"{path}: {name} is set more than once" for name in repeated]


def test_every_limit_has_a_reason_and_one_value() -> None:
    assert LIMITS
    violations = [line for path in LIMITS for line in limit_violations(path)]
    assert not violations, "\n".join(violations)


@pytest.mark.ci
def test_every_limit_is_used() -> None:
    used: set[str] = set()
    for path in SOURCES:
        if path not in LIMITS:
            used.update(re.findall(r"\b[A-Z][A-Z0-9_]+\b", text_of(path)))
    unused = [
        f"{path}: {name}"
        for path in LIMITS
        for name in re.findall(r"^([A-Z][A-Z0-9_]+): ", text_of(path), re.MULTILINE)
        if name not in used
    ]
    assert not unused


def test_every_package_has_a_test_directory() -> None:
    """Tests mirror the packages: tests/core/raft/test_log.py is for kvraft/core/raft/log.py."""
    packages = {path.parent.relative_to("kvraft") for path in SOURCES if path.parts[0] == "kvraft"}
    missing = [str(name) for name in sorted(packages) if not (ROOT / "tests" / name).is_dir()]
    assert not missing


def test_packages_ship_the_py_typed_marker() -> None:
    """Without the marker, type checkers treat the whole installed package as Any."""
    packaging = configparser.ConfigParser()
    packaging.read(ROOT / "setup.cfg")
    assert packaging["options.package_data"]["*"] == "py.typed"
    assert all((ROOT / package / "py.typed").exists() for package in ("kvraft", "kvraft_cli"))

"""House style that neither the linter nor the type checker looks at."""

from __future__ import annotations

import ast
import configparser
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.support.syntaxtree import parse

ROOT: Final = Path(__file__).parent.parent
MAX_LINE_CHARS: Final = 100
MAX_MODULE_LINES: Final = 1000  # then it does two things
MAX_FUNCTION_LINES: Final = 70  # what fits on a screen

CONFORMANCE: Final = ROOT / "tests" / "system" / "conformance"
AS_RECORDED: Final = frozenset(CONFORMANCE.glob("replay*.py"))
SOURCES: Final = sorted(
    path.relative_to(ROOT)
    for top in ("kvraft", "kvraft_cli", "jepsen_like", "benchmarks", "tests")
    for path in (ROOT / top).rglob("*.py")
    if path not in AS_RECORDED
)
# Python would compile the postponed annotations of each `NamedTuple` here: a tenth of the time of
# a `kvraftctl get`, as nothing else in it needs the compiler.
EVALUATED: Final = frozenset(
    Path(name)
    for name in (
        "kvraft/lib/cli/url.py",
        "kvraft/lib/cli/flags.py",
        "kvraft/client/codec.py",
        "kvraft/lib/http/message.py",
        "kvraft_cli/table.py",
    )
)
UNFINISHED: Final = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")
LIMITS: Final = [path for path in SOURCES if path.name == "limits.py"]
FUNCTION: Final = ast.FunctionDef | ast.AsyncFunctionDef


# Kept trees of all modules would be looked through by each collection of garbage from then on,
# in whatever test that happens.
def text_of(path: Path) -> str:
    return (ROOT / path).read_text("utf-8")


def code_lines(node: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    """Lines of a function without its docstring: explaining more is never a fault."""
    assert node.end_lineno is not None
    body = node.body[0]
    documented = ast.get_docstring(node, clean=False) is not None and body.end_lineno is not None
    docstring = (body.end_lineno or 0) - body.lineno + 1 if documented else 0
    return node.end_lineno - node.lineno + 1 - docstring


def functions(node: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for inner in ast.iter_child_nodes(node):
        if isinstance(inner, FUNCTION):
            yield inner
        if not isinstance(inner, ast.expr):  # no function with a name stands in one
            yield from functions(inner)


def annotated(tree: ast.Module) -> bool:
    return any(
        isinstance(node, ast.AnnAssign)
        or (isinstance(node, ast.arg) and node.annotation is not None)
        or (isinstance(node, FUNCTION) and node.returns is not None)
        for node in ast.walk(tree)
    )


def untidy(path: Path) -> list[str]:
    text = text_of(path)
    tree = parse(text, str(path))
    lines = text.splitlines()
    wrong = [
        f"{path}:{number}: {len(line)} characters"
        for number, line in enumerate(lines, 1)
        if len(line) > MAX_LINE_CHARS
    ]
    wrong += [
        f"{path}:{text.count(chr(10), 0, found.start()) + 1}: unfinished: {found[0]}"
        for found in UNFINISHED.finditer(text)
        if path != Path("tests/test_tidy.py")
    ]
    if len(lines) > MAX_MODULE_LINES:
        wrong.append(f"{path}: {len(lines)} lines")
    if text.strip() and ast.get_docstring(tree, clean=False) is None:
        wrong.append(f"{path}: no module docstring")
    if annotated(tree) and ("from __future__ import annotations" in text) is (path in EVALUATED):
        wrong.append(f"{path}: annotations are postponed everywhere but in a few modules")
    wrong += [
        f"{path}:{node.lineno}: {node.name} has {code_lines(node)} lines"
        for node in functions(tree)
        if code_lines(node) > MAX_FUNCTION_LINES
    ]
    return wrong


def test_modules_are_tidy() -> None:
    assert len(SOURCES) > 1000
    wrong = [line for path in SOURCES for line in untidy(path)]
    assert not wrong, "\n".join(wrong)


def careless_limits(path: Path) -> list[str]:
    lines = text_of(path).splitlines()
    limits = [
        node
        for node in parse("\n".join(lines)).body
        if isinstance(node, ast.Assign | ast.AnnAssign)
    ]
    assert limits, path
    wrong = []
    names = []
    for node in limits:
        target = node.target if isinstance(node, ast.AnnAssign) else node.targets[0]
        name = ast.unparse(target)
        names.append(name)
        first, last = node.lineno, node.end_lineno or node.lineno
        above = lines[first - 2].strip()
        reason = any("#" in line for line in lines[first - 1 : last])
        if not reason and not (above.startswith("#") and not above.startswith("# ---")):
            wrong.append(f"{path}:{first}: no reason given for {name}")
    repeated = [name for name, count in Counter(names).items() if count > 1]
    return wrong + [f"{path}: {name} is set more than once" for name in repeated]


def test_every_limit_has_a_reason_and_one_value() -> None:
    assert LIMITS
    wrong = [line for path in LIMITS for line in careless_limits(path)]
    assert not wrong, "\n".join(wrong)


def test_every_limit_is_used() -> None:
    used: set[str] = set()
    for path in SOURCES:
        if path not in LIMITS:
            used.update(re.findall(r"\b[A-Z][A-Z0-9_]+\b", text_of(path)))
    unused = [
        f"{path}: {name}"
        for path in LIMITS
        for name in re.findall(r"^([A-Z][A-Z0-9_]+): Final", text_of(path), re.MULTILINE)
        if name not in used
    ]
    assert not unused


def test_packages_have_a_place_for_their_tests() -> None:
    """Tests mirror the packages: tests/core/raft/test_log.py is for kvraft/core/raft/log.py."""
    packages = {path.parent.relative_to("kvraft") for path in SOURCES if path.parts[0] == "kvraft"}
    missing = [str(name) for name in sorted(packages) if not (ROOT / "tests" / name).is_dir()]
    assert not missing


def test_annotations_are_for_users_too() -> None:
    """Without a marker in the installed package type checkers take all of it for Any."""
    packaging = configparser.ConfigParser()
    packaging.read(ROOT / "setup.cfg")
    assert packaging["options.package_data"]["*"] == "py.typed"
    assert all((ROOT / package / "py.typed").exists() for package in ("kvraft", "kvraft_cli"))

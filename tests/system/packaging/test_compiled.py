"""The settings of the compiled build in setup.py. `make compiled` tests the build itself."""

from __future__ import annotations

import ast
import runpy
from pathlib import Path
from typing import Any

import pytest
import setuptools

from tests.support.syntaxtree import parse

ROOT = Path(__file__).parents[3]
PLAIN_BASES = {"Enum", "IntEnum", "NamedTuple", "Protocol"}  # which mypyc leaves to Python


def made_with(monkeypatch: pytest.MonkeyPatch, wanted: str) -> tuple[dict[str, Any], list[str]]:
    """The arguments that setup.py gives to setuptools, and the modules that it names."""
    given: dict[str, Any] = {}
    monkeypatch.setenv("KVRAFT_COMPILED", wanted)
    monkeypatch.setattr(setuptools, "setup", given.update)
    monkeypatch.chdir(ROOT)
    return given, runpy.run_path(str(ROOT / "setup.py"))["COMPILED"]


def test_without_being_asked_nothing_is_compiled(monkeypatch: pytest.MonkeyPatch) -> None:
    given, _ = made_with(monkeypatch, "")
    assert given["ext_modules"] == given["setup_requires"] == []


def test_all_modules_to_be_compiled_are_there(monkeypatch: pytest.MonkeyPatch) -> None:
    _, names = made_with(monkeypatch, "")
    assert names
    assert [name for name in names if not list(ROOT.glob(f"{name}.py"))] == []


def test_no_plain_class_derives_from_a_compiled_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python refuses to make an object of such a class, and only where it has been compiled."""
    _, names = made_with(monkeypatch, "")
    paths = {path for name in names for path in ROOT.glob(f"{name}.py")}
    compiled = {
        (".".join(path.relative_to(ROOT).with_suffix("").parts), made.name)
        for path in paths
        for made in classes(parse(path.read_text("utf-8")))
        if not PLAIN_BASES & bases(made)
    }
    assert compiled
    wrong = []
    for path in {*ROOT.glob("kvraft/**/*.py"), *ROOT.glob("kvraft_cli/**/*.py")} - paths:
        tree = parse(path.read_text("utf-8"))
        derived_from = set().union(*map(bases, classes(tree)))
        wrong += [
            f"{path.relative_to(ROOT)}: {name.name}"
            for node in ast.walk(tree)
            if isinstance(node, ast.ImportFrom)
            for name in node.names
            if name.name in derived_from and (node.module, name.name) in compiled
        ]
    assert wrong == []


def test_no_attribute_is_taken_for_what_it_was_before_a_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Compiled code refuses another type than the one that was assigned in the same function."""
    _, names = made_with(monkeypatch, "")
    paths = [path for name in names for path in ROOT.glob(f"{name}.py")]
    found = {
        f"{path.relative_to(ROOT)}: {made.name}.{function.name}: {attribute}"
        for path in paths
        for made in classes(parse(path.read_text("utf-8")))
        for function in made.body
        if isinstance(function, ast.FunctionDef)
        for attribute in read_after_call(function) & varying(made)
    }
    harmless = "kvraft/server/http/port.py: Port.pause: _paused_connections"  # no call changes it
    assert found == {harmless}


def varying(made: ast.ClassDef) -> set[str]:
    """The attributes of a class that may have several types."""
    return {
        node.target.attr
        for node in ast.walk(made)
        if isinstance(node, ast.AnnAssign)
        and isinstance(node.target, ast.Attribute)
        and "|" in ast.unparse(node.annotation)
    }


def read_after_call(function: ast.FunctionDef) -> set[str]:
    """The attributes that are assigned, and read again behind the next call."""
    steps = []
    for node in ast.walk(function):
        if isinstance(node, ast.Assign):
            steps += [(end_of(node), attribute_of(target), "=") for target in node.targets]
        elif isinstance(node, ast.Call):
            steps.append((end_of(node), "", "()"))
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load):
            steps.append((end_of(node), attribute_of(node), "read"))
    called: dict[str, bool] = {}  # since it was assigned
    found = set()
    for _, attribute, step in sorted(steps):
        if step == "()":
            called = dict.fromkeys(called, True)
        elif step == "=":
            called[attribute] = False
        elif called.pop(attribute, False):
            found.add(attribute)
    return found


def end_of(node: ast.expr | ast.stmt) -> tuple[int, int]:
    return node.end_lineno or 0, node.end_col_offset or 0


def attribute_of(node: ast.expr) -> str:
    is_own = isinstance(node, ast.Attribute) and ast.dump(node.value).startswith("Name(id='self'")
    return node.attr if is_own else ""


def classes(tree: ast.Module) -> list[ast.ClassDef]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)]


def bases(made: ast.ClassDef) -> set[str]:
    return {ast.unparse(base).partition("[")[0] for base in made.bases}

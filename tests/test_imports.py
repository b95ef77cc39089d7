"""Lazy imports and deferred annotations: what loads late must really load late, and resolve."""

import ast
import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import get_type_hints

import pytest

import kvraft
from kvraft import testing
from tests.support.compiled import compiled_paths

ROOT = Path(__file__).parent.parent
IMPORT = ast.Import | ast.ImportFrom
FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef
# The plain modules that cannot use `lazy`.
WITHOUT_LAZY = {
    # A lazy name binds once, but these tables must follow a module that is loaded again.
    "kvraft/__init__.py",
    "kvraft/testing/__init__.py",
    # pytest reads every attribute of a plugin, which would load them all.
    "kvraft/testing/plugin.py",
}
PUBLIC = [(kvraft, name) for name in kvraft._LAZY] + [(testing, name) for name in testing.__all__]


def old_late_imports(tree: ast.Module) -> list[int]:
    """The lines of the imports inside functions and below `if TYPE_CHECKING`."""
    return [
        node.lineno
        for outer in ast.walk(tree)
        if isinstance(outer, FUNCTION)
        or (isinstance(outer, ast.If) and ast.unparse(outer.test) == "TYPE_CHECKING")
        for node in ast.walk(outer)
        if isinstance(node, IMPORT)
    ]


def evaluates_annotations(made: ast.ClassDef) -> bool:
    words = " ".join(map(ast.unparse, [*made.bases, *made.decorator_list]))
    return any(kind in words for kind in ("NamedTuple", "Protocol", "TypedDict", "dataclass"))


def lazy_field_types(tree: ast.Module) -> list[int]:
    """The lines of the fields that load a lazy import as soon as their class is defined."""
    lazy = {
        alias.asname or alias.name.partition(".")[0]
        for node in tree.body
        if isinstance(node, IMPORT) and node.is_lazy
        for alias in node.names
    }
    return [
        field.lineno
        for made in tree.body
        if isinstance(made, ast.ClassDef) and evaluates_annotations(made)
        for field in made.body
        if isinstance(field, ast.AnnAssign)
        and lazy & {getattr(node, "id", "") for node in ast.walk(field.annotation)}
    ]


@pytest.mark.parametrize(
    ("find", "source"),
    [
        (old_late_imports, "def a():\n import b"),
        (old_late_imports, "if TYPE_CHECKING:\n from a import B"),
        (lazy_field_types, "lazy from a import B\nclass C(NamedTuple): b: B | None; c: 'B'"),
        (lazy_field_types, "lazy import a\nclass C(Protocol): b: a.B"),
    ],
)
def test_patterns_are_detected(find, source) -> None:
    assert find(ast.parse(source)) == [2]


@pytest.mark.ci
def test_plain_modules_import_late_with_lazy_and_no_field_undoes_that() -> None:
    """Import a field's type eagerly, or quote it, or name it with `type`."""
    paths = {str(path.relative_to(ROOT)) for path in ROOT.glob("kvraft*/**/*.py")}
    assert len(paths) > 500
    found = [
        f"{path}:{line}: {find.__name__}"
        for path in sorted(paths - WITHOUT_LAZY - set(compiled_paths()))
        for tree in [ast.parse((ROOT / path).read_text("utf-8"))]
        for find in (old_late_imports, lazy_field_types)
        for line in find(tree)
    ]
    assert found == []


def annotated_parts(public: object) -> Iterator[object]:
    yield public
    for name, member in inspect.getmembers_static(public):
        function = member.fget if isinstance(member, property) else member
        if inspect.isfunction(function) and (name == "__init__" or not name.startswith("_")):
            yield function


@pytest.mark.parametrize(("package", "name"), PUBLIC, ids=[name for _, name in PUBLIC])
def test_public_annotations_can_be_evaluated(package, name) -> None:
    """`mock.create_autospec`, dependency injectors and documentation tools evaluate them."""
    for part in annotated_parts(getattr(package, name)):
        if inspect.isfunction(part) or inspect.isclass(part):
            assert all(hint is not None for hint in get_type_hints(part).values())

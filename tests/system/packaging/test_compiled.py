"""The compiled build: setup.py's list, and the patterns that mypyc is known to miscompile."""

import ast
import importlib
import re
import runpy
import sys
from collections.abc import Iterator
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest
import setuptools

from kvraft import Cluster
from kvraft.core.mvcc.messages import KeyValue
from kvraft.core.mvcc.templates import RecordTemplate
from tests.support.compiled import COMPILED, compiled_paths, setup_script
from tests.support.compiled import tests_of_compiled_modules as suite

pytestmark = pytest.mark.quick

ROOT = Path(__file__).parents[3]
PLAIN_BASES = {"Enum", "IntEnum", "NamedTuple", "Protocol"}  # which mypyc leaves to Python


FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef
TRY = ast.Try | ast.TryStar
SUSPENSION = ast.Await | ast.Yield | ast.YieldFrom | ast.AsyncFor | ast.AsyncWith

# The only compiled coroutines that clean up after a cancellation. Each runs for every response or
# watch event, and its cleanup never waits. Put any other into a module that is not compiled.
HOT_COROUTINES_WITH_CLEANUP = {
    "kvraft/server/v3/backend.py: run",
    "kvraft/server/v3/backend.py: wait_for_turn",
    "kvraft/server/v3/call.py: _send",
    "kvraft/server/v3/watch.py: wait_for_event",
    "kvraft/server/v3/watch.py: watch",
}
# A compiled generator that is merely dropped does not run its `finally`. The callers of these
# close either the generator (`Steps`) or its view.
GENERATORS_WITH_CLEANUP = {
    "kvraft/core/mvcc/snapshot.py: hash_keys",
    "kvraft/core/mvcc/store.py: range",
    "kvraft/core/mvcc/store.py: read_only_txn",
    "kvraft/core/mvcc/watch.py: _match",
    "kvraft/core/mvcc/watch.py: dispatch",
    "kvraft/core/mvcc/watch.py: next_responses",
    "kvraft/core/store/snapshot.py: chunks",
    "kvraft/core/store/snapshot.py: with_v3",
    "kvraft/core/store/view.py: json_chunks",
    "kvraft/server/v3/watch.py: _session",
}


@pytest.fixture(scope="module")
def trees() -> Iterator[dict[str, ast.Module]]:
    found = {path: ast.parse((ROOT / path).read_text("utf-8")) for path in compiled_paths()}
    assert len(found) > 50
    yield found
    found.clear()


def test_nothing_is_compiled_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    given: dict[str, Any] = {}
    monkeypatch.setenv("KVRAFT_COMPILED", "")
    monkeypatch.setattr(setuptools, "setup", given.update)
    runpy.run_path(str(ROOT / "setup.py"))
    assert given["ext_modules"] == given["setup_requires"] == []


def test_a_compiled_build_fails_without_mypy(monkeypatch: pytest.MonkeyPatch) -> None:
    given: dict[str, Any] = {}
    monkeypatch.setenv("KVRAFT_COMPILED", "1")
    monkeypatch.setattr(setuptools, "setup", given.update)
    monkeypatch.setattr("importlib.util.find_spec", lambda _: None)
    # pip queries the build requirements before it installs them.
    monkeypatch.setattr("sys.argv", ["setup.py", "egg_info"])
    runpy.run_path(str(ROOT / "setup.py"))
    (requirement,) = given["setup_requires"]
    monkeypatch.setattr("sys.argv", ["setup.py", "bdist_wheel"])
    with pytest.raises(SystemExit, match=f"pip install {requirement}"):
        runpy.run_path(str(ROOT / "setup.py"))


@pytest.mark.ci
def test_a_compiled_build_rejects_a_broken_mypy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVRAFT_COMPILED", "1")
    monkeypatch.setattr("mypy.version.__version__", "2.5.0")
    monkeypatch.setattr("sys.argv", ["setup.py", "bdist_wheel"])
    with pytest.raises(SystemExit, match=r"mypy 2\.5\.0 crashes.*pip install mypy=="):
        runpy.run_path(str(ROOT / "setup.py"))


def test_compiled_suite_includes_the_tests_of_compiled_modules() -> None:
    names = suite()
    assert [name for name in names if not (ROOT / name).is_file()] == []
    assert {
        "tests/core/storage/test_wal.py",
        "tests/lib/test_protobuf.py",
        "tests/server/runtime/test_driver.py",
        "tests/server/transport/test_hub.py",
    } <= set(names)


@pytest.mark.ci
def test_every_listed_module_loads_with_all_its_constants(trees) -> None:
    """mypyc has left a constant unset before. `make compiled` runs this on the compiled build."""
    for path, tree in trees.items():
        module = importlib.import_module(
            path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        )
        assert module.__file__.endswith(".so") is COMPILED, path
        constants = [node.target.id for node in tree.body if isinstance(node, ast.AnnAssign)]
        assert [name for name in constants if not hasattr(module, name)] == [], path


def test_the_only_throw_of_the_mypyc_runtime_is_the_one_that_setup_replaces() -> None:
    """If a new mypyc fails this, adapt the replacement, or delete it if mypyc is fixed."""
    sources = {path.name: path.read_text("utf-8") for path in files("mypyc").glob("lib-rt/*.c")}
    throws = [name for name, text in sources.items() for _ in re.findall(r"\.throw_\b", text)]
    assert throws == ["misc_ops.c"]
    assert sources["misc_ops.c"].count(setup_script()["DEPRECATED_THROW"]) == 1


def test_the_mypyc_runtime_has_the_leaks_that_setup_replaces() -> None:
    """One is in `str(n)`, and one in `b"%d" % n`. Delete the replacement if mypyc is fixed."""
    source = files("mypyc").joinpath("lib-rt/misc_ops.c").read_text("utf-8")
    assert source.count(setup_script()["LEAKING_STR"]) == 2


def test_formatting_a_large_integer_does_not_leak_it() -> None:
    lease = 2**62 + 1
    records = [KeyValue(b"key", 1, 1, 1, b"value", lease)]
    before = sys.getrefcount(lease)
    (encoded,) = RecordTemplate().encode(records, 0, 1000, b"")
    after = sys.getrefcount(lease)
    assert after == before
    assert b'"lease":"%d"' % lease in encoded


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.filterwarnings("error")
async def test_a_node_stops_cleanly_when_warnings_are_errors() -> None:
    """Stopping cancels compiled coroutines. `make archive-compiled` has a Python that can warn."""
    async with Cluster(1) as cluster:
        await cluster.wait_ready()
        [node] = cluster.nodes
        await node.stop()
        assert node.failed is None


def contains(nodes: list, kind) -> bool:
    return any(isinstance(inner, kind) for node in nodes for inner in ast.walk(node))


def suspensions_in_handlers(tree: ast.AST) -> list[int]:
    return [
        node.lineno
        for node in ast.walk(tree)
        if isinstance(node, TRY) and contains([*node.handlers, *node.finalbody], SUSPENSION)
    ]


def cleans_up(node: ast.AST) -> bool:
    """Whether this statement runs code when its body is canceled or closed at a suspension."""
    if isinstance(node, ast.AsyncWith):
        return True
    if isinstance(node, ast.With):
        is_suppress = all(ast.unparse(item).startswith("suppress(") for item in node.items)
        catches = not is_suppress or "CancelledError" in ast.unparse(node.items)
    elif isinstance(node, TRY):
        caught = " ".join(ast.unparse(h.type) if h.type else "BaseException" for h in node.handlers)
        names = ("BaseException", "CancelledError", "GeneratorExit")
        catches = bool(node.finalbody) or any(name in caught for name in names)
    else:
        return False
    return catches and contains(node.body, SUSPENSION)


def functions_with_cleanup(tree: ast.AST, kind: type) -> list[str]:
    return [
        node.name
        for node in ast.walk(tree)
        if isinstance(node, kind) and any(map(cleans_up, ast.walk(node)))
    ]


def float_tuple_constants(tree: ast.Module) -> list[int]:
    return [
        node.lineno
        for node in ast.walk(tree)
        if isinstance(node, ast.AnnAssign)
        and isinstance(node.value, ast.Tuple)
        and ast.unparse(node.annotation).startswith("Final")
        and "..." not in ast.unparse(node.annotation)
        and any(isinstance(getattr(item, "value", None), float) for item in ast.walk(node.value))
    ]


def lazy_generator_expressions(tree: ast.AST) -> list[int]:
    return [
        node.lineno
        for node in ast.walk(tree)
        if isinstance(node, ast.YieldFrom | ast.Return | ast.Assign | ast.AnnAssign)
        and isinstance(node.value, ast.GeneratorExp)
        and not (isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Tuple))
    ]


def captured_local_functions(tree: ast.AST) -> list[int]:
    found = []
    for outer in ast.walk(tree):
        if isinstance(outer, FUNCTION):
            _, *inner = (n for n in ast.walk(outer) if isinstance(n, FUNCTION | ast.Lambda))
            used = {getattr(node, "id", "") for function in inner for node in ast.walk(function)}
            if any(isinstance(node, FUNCTION) and node.name in used for node in inner):
                found.append(outer.lineno)
    return found


def reused_exception_names(tree: ast.AST) -> list[int]:
    """The handlers that bind a name which their function has bound to another exception class."""
    found = []
    for function in ast.walk(tree):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            classes_by_name = {}
            for node in ast.walk(function):
                if isinstance(node, ast.ExceptHandler) and node.name:
                    caught = ast.unparse(node.type)
                    if classes_by_name.setdefault(node.name, caught) != caught:
                        found.append(node.lineno)
    return found


def lazy_imports(tree: ast.AST) -> list[int]:
    return [
        node.lineno
        for node in ast.walk(tree)
        if getattr(node, "is_lazy", False) or getattr(node, "id", "") == "__lazy_modules__"
    ]


def report(trees, find, *arguments) -> set[str]:
    return {f"{path}: {found}" for path, tree in trees.items() for found in find(tree, *arguments)}


def test_no_suspension_while_an_exception_is_handled(trees) -> None:
    """Compiled coroutines and generators share the thread's current exception. Another task
    replaces it meanwhile, and a bare `raise` then corrupts the interpreter.
    """
    assert report(trees, suspensions_in_handlers) == set()


def test_only_listed_compiled_coroutines_have_cleanup_code(trees) -> None:
    found = report(trees, functions_with_cleanup, ast.AsyncFunctionDef)
    assert found == HOT_COROUTINES_WITH_CLEANUP


@pytest.mark.ci
def test_only_listed_compiled_generators_have_cleanup_code(trees) -> None:
    assert report(trees, functions_with_cleanup, ast.FunctionDef) == GENERATORS_WITH_CLEANUP


def test_no_constant_is_a_fixed_tuple_of_floats(trees) -> None:
    """mypyc leaves it unset; annotate it as `Final[tuple[float, ...]]`."""
    assert report(trees, float_tuple_constants) == set()


@pytest.mark.ci
def test_no_generator_expression_is_relied_on_to_be_lazy(trees) -> None:
    """mypyc builds the whole list at once."""
    assert report(trees, lazy_generator_expressions) == set()


@pytest.mark.ci
def test_no_name_is_bound_to_two_exception_classes(trees) -> None:
    """mypyc gives the variable the first class, and raises TypeError for the second."""
    assert not report(trees, reused_exception_names)


@pytest.mark.ci
def test_no_local_function_is_used_by_another(trees) -> None:
    """mypyc stores it in the environment that all of them refer to, which is a reference cycle."""
    assert report(trees, captured_local_functions) == set()


def test_no_import_is_lazy(trees) -> None:
    """mypyc imports it at once. Use TYPE_CHECKING, or import inside the function."""
    assert report(trees, lazy_imports) == set()


@pytest.mark.parametrize(
    ("find", "source"),
    [
        (lazy_imports, "lazy import a"),
        (lazy_imports, "lazy from a import b"),
        (lazy_imports, "__lazy_modules__ = ['a']"),
        (captured_local_functions, "def a():\n def b(): pass\n return lambda: b()"),
        (suspensions_in_handlers, "try: await a\nexcept BaseException:\n await b\n raise"),
        (suspensions_in_handlers, "try: a\nfinally: yield"),
        (float_tuple_constants, "BOUNDS_S: Final = (0.5, 1.0)"),
        (lazy_generator_expressions, "yield from (a for a in b)"),
    ],
)
def test_patterns_that_mypyc_miscompiles_are_detected(find, source) -> None:
    assert find(ast.parse(source)) == [1]


@pytest.mark.ci
def test_no_interpreted_class_derives_from_a_compiled_one() -> None:
    """Instantiating such a class fails, but only in the compiled build."""
    paths = {ROOT / path for path in compiled_paths()}
    compiled = {
        (".".join(path.relative_to(ROOT).with_suffix("").parts), made.name)
        for path in paths
        for made in classes(ast.parse(path.read_text("utf-8")))
        if not PLAIN_BASES & bases(made)
    }
    assert compiled
    wrong = []
    for path in {*ROOT.glob("kvraft/**/*.py"), *ROOT.glob("kvraft_cli/**/*.py")} - paths:
        tree = ast.parse(path.read_text("utf-8"))
        derived_from = set().union(*map(bases, classes(tree)))
        wrong += [
            f"{path.relative_to(ROOT)}: {name.name}"
            for node in ast.walk(tree)
            if isinstance(node, ast.ImportFrom)
            for name in node.names
            if name.name in derived_from and (node.module, name.name) in compiled
        ]
    assert wrong == []


@pytest.mark.ci
def test_no_optional_attribute_is_read_after_a_call_may_have_changed_it(trees) -> None:
    """mypyc narrows it to the type that the function has assigned, and rejects any other."""
    harmless = "kvraft/server/http/port.py: Port.pause: _paused_connections"  # no call changes it
    assert report(trees, narrowed_attributes) <= {harmless}


@pytest.mark.parametrize(
    ("annotation", "body", "found"),
    [
        ("int | None", "self.a = None; self.g(); return self.a", ["C.f: a"]),
        ("int | None", "self.g(); self.a = None; return self.a", []),
        ("int", "self.a = 1; self.g(); return self.a", []),
    ],
)
def test_optional_attribute_that_is_read_after_a_call_is_detected(annotation, body, found) -> None:
    source = f"class C:\n def __init__(self): self.a: {annotation} = 0\n def f(self): {body}"
    assert narrowed_attributes(ast.parse(source)) == found


def narrowed_attributes(tree: ast.Module) -> list[str]:
    return [
        f"{made.name}.{function.name}: {attribute}"
        for made in classes(tree)
        for function in made.body
        if isinstance(function, ast.FunctionDef)
        for attribute in read_after_call(function)
        if attribute in varying(made)
    ]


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
    """The attributes that are assigned, and read again after the next call."""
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

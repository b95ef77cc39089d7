"""Who may import what, read off the syntax trees.

The layers keep the core testable: what decides (consensus, key space, framing) can be run by the
simulator without sockets, clocks, threads or a disk, because it cannot reach them.
"""

from __future__ import annotations

import ast
import configparser
import re
import sys
from collections.abc import Iterator
from functools import cache
from importlib.metadata import packages_distributions
from pathlib import Path
from typing import Final, NamedTuple

from tests.syntaxtree import parse

ROOT: Final = Path(__file__).parent.parent
SOURCES: Final = sorted(
    path.relative_to(ROOT)
    for top in ("kvraft", "kvraft_cli", "jepsen_like")
    for path in (ROOT / top).rglob("*.py")
)

# What anything of ours may use: names, numbers, the tree of errors.
BASE: Final = (
    "kvraft.types",
    "kvraft.limits",
    "kvraft.errors",
    "kvraft.histogram",
    "kvraft.versions",
)

# How members, URLs and times are written, and how text of others is shown.
WORDS: Final = (
    "kvraft.durations",
    "kvraft.globs",
    "kvraft.gojson",
    "kvraft.ids",
    "kvraft.quoting",
    "kvraft.urls",
)

# Where a module lives -> which modules of ours it may import beside those of its own package. The
# longest match counts.
GROUND: Final = (
    *BASE,
    *WORDS,
    "kvraft.dialling",
    "kvraft.files",
    "kvraft.atomicfile",
    "kvraft.tls",
)
# What stands on the store as a thin client of it.
LAYER: Final = (*GROUND, "kvraft.client", "kvraft.http", "kvraft.program")
MAY_IMPORT: Final[dict[str, tuple[str, ...]]] = {
    "kvraft.types": (),
    "kvraft.limits": (),
    "kvraft.errors": (),
    "kvraft.histogram": (),
    "kvraft.versions": ("kvraft.errors", "kvraft.limits"),
    "kvraft.clock": (),
    **dict.fromkeys(WORDS, (*BASE, *WORDS)),
    "kvraft.files": BASE,
    "kvraft.atomicfile": (*BASE, "kvraft.files"),
    "kvraft.outputfile": (*BASE, "kvraft.atomicfile", "kvraft.files"),
    # under every HTTP server and client
    "kvraft.http": (*BASE, "kvraft.dialling", "kvraft.quoting", "kvraft.tls", "kvraft.urls"),
    "kvraft.program": GROUND,
    "kvraft.program.store": (*GROUND, "kvraft.client"),
    # copies of the keys: under members, which feed them, and under proxies, which hold them
    "kvraft.observe": (
        *GROUND,
        "kvraft.clock",
        "kvraft.program",
        "kvraft.raft",
        "kvraft.replica",
        "kvraft.start",
        "kvraft.store",
        "kvraft.transport",
    ),
    "kvraft.goyaml": (*BASE, "kvraft.quoting"),
    "kvraft.cloudinit": (*GROUND, "kvraft.program", "kvraft.goyaml"),
    "kvraft.confd": (*LAYER, "kvraft.goyaml"),
    "kvraft.flannel": LAYER,
    "kvraft.fleet": LAYER,
    # arranges programs that exist; of their insides it uses what runs units without systemd, and
    # what reads the file that flannel leaves for containers
    "kvraft.lab": (*LAYER, "kvraft.cloudinit", "kvraft.fleet", "kvraft.flannel.subnetfile"),
    "kvraft.dialling": (),
    "kvraft.tls": BASE,
    "kvraft.raft": BASE,
    "kvraft.store": BASE,
    "kvraft.storage": (*BASE, "kvraft.files", "kvraft.raft.entry"),
    "kvraft.transport": (*BASE, "kvraft.raft", "kvraft.clock", "kvraft.dialling", "kvraft.tls"),
    "kvraft.transport.tls": (
        *BASE,
        "kvraft.dialling",
        "kvraft.files",
        "kvraft.tls",
        "kvraft.transport.limits",
    ),
    "kvraft.replica": (
        *BASE,
        "kvraft.ids",
        "kvraft.urls",
        "kvraft.raft",
        "kvraft.store",
        "kvraft.storage",
        "kvraft.auth.authversion",
        "kvraft.auth.model",
        "kvraft.clock",
    ),
    "kvraft.start": (
        *GROUND,
        "kvraft.http",
        "kvraft.program",
        "kvraft.clock",
        "kvraft.raft",
        "kvraft.store",
        "kvraft.storage",
        "kvraft.transport",
        "kvraft.replica",
        "kvraft.api",
        "kvraft.auth",
    ),
    "kvraft.start.admission": (
        *GROUND,
        "kvraft.api.service",
        "kvraft.client",
        "kvraft.program",
        "kvraft.replica.outcomes",
        "kvraft.start",
        "kvraft.storage",
        "kvraft.store.request",
        "kvraft.transport",
    ),
    "kvraft.tools": (
        *GROUND,
        "kvraft.program",
        "kvraft.clock",
        "kvraft.raft",
        "kvraft.store",
        "kvraft.storage",
        "kvraft.transport",
        "kvraft.replica",
        "kvraft.start",
        "kvraft.api",
        "kvraft.auth",
        "kvraft.client.options",
        "kvraft.client.requests",
        "kvraft.http",
        "kvraft.outputfile",
    ),
    "kvraft.api": (
        *BASE,
        "kvraft.quoting",
        "kvraft.http",
        "kvraft.replica.outcomes",
        "kvraft.store",
        "kvraft.auth",
        "kvraft.clock",
    ),
    "kvraft.api.listener": (
        *BASE,
        "kvraft.api.limits",
        "kvraft.http",
        "kvraft.transport.tls",
        "kvraft.urls",
    ),
    "kvraft.api.members": (
        *BASE,
        "kvraft.api",
        "kvraft.gojson",
        "kvraft.replica.outcomes",
        "kvraft.store",
    ),
    "kvraft.page": (
        *BASE,
        "kvraft.api",
        "kvraft.auth",
        "kvraft.http.guards",
        "kvraft.store",
    ),
    "kvraft.auth": (*BASE, "kvraft.store", "kvraft.clock"),
    "kvraft.auth.model": (*BASE, "kvraft.store.jsontext"),
    "kvraft.auth.permission": (*BASE, "kvraft.auth.model"),
    "kvraft.client": (*BASE, "kvraft.dialling", "kvraft.http", "kvraft.tls"),
    "kvraft.discovery": ("kvraft",),
    "kvraft.embedded": ("kvraft",),
    "kvraft.proxy": ("kvraft",),
    "kvraft.server": ("kvraft",),
    "kvraft.testing": ("kvraft",),
    "kvraft": ("kvraft",),
    # the command line programs talk to a server as any client does
    "kvraft_cli": (
        *BASE,
        "kvraft.client",
        "kvraft.dialling",
        "kvraft.durations",
        "kvraft.gojson",
        "kvraft.http",
        "kvraft.outputfile",
        "kvraft.quoting",
        "kvraft.urls",
        "kvraft.tls",
    ),
    "kvraft_cli.commands.lock": (
        "kvraft.client",
        "kvraft.durations",
        "kvraft.program",
        "kvraft_cli",
    ),
    # plans with the code of the engine, and may read the registry as one does
    "kvraft.fleet.ctl": (*GROUND, "kvraft.client", "kvraft.fleet", "kvraft_cli"),
    "kvraft_cli.fleet": ("kvraft.fleet.ctl",),  # the old name of that
    # reads the files of a member, with the code of the server
    "kvraft_cli.commands.backup": (
        *BASE,
        "kvraft_cli",
        "kvraft.tools.backup",
        "kvraft.storage",
    ),
    "jepsen_like": ("kvraft", "jepsen_like.procs.members", "benchmarks.report"),
    "jepsen_like.base": (),
    "jepsen_like.options": (),
    # judges what it is given: simulated clusters, real processes, a real etcd
    "jepsen_like.check": (
        "jepsen_like.base",
        "jepsen_like.options",
        "kvraft.store.request",
        "kvraft.raft.entry",
        "kvraft.replica.membership",
    ),
    "jepsen_like.sim": (
        "kvraft",
        "jepsen_like.base",
        "jepsen_like.check",
        "jepsen_like.options",
    ),
    # shows results that have been written down
    "jepsen_like.report": (
        "jepsen_like.base",
        "jepsen_like.faults.matrix",
        "jepsen_like.options",
        "kvraft.versions",
    ),
}

# Packages and modules that decide and do nothing else.
PURE: Final = (
    "kvraft.raft",
    "kvraft.store",
    "kvraft.storage.record",
    "kvraft.auth.model",
    "kvraft.auth.permission",
    "kvraft.confd.functions",
    "kvraft.confd.template",
    "kvraft.fleet.lostmachines",
    "kvraft.fleet.api.discovery",
    "kvraft.fleet.api.documents",
    "kvraft.fleet.api.resources",
    "kvraft.fleet.model",
    "kvraft.fleet.names",
    "kvraft.fleet.constraints",
    "kvraft.fleet.scheduler",
    "kvraft.fleet.process.commandline",
    "kvraft.fleet.process.dependencies",
    "kvraft.fleet.process.directives",
    "kvraft.fleet.process.environment",
    "kvraft.fleet.process.lifecycle",
    "kvraft.fleet.process.mounts",
    "kvraft.fleet.process.values",
    "kvraft.fleet.reconciler",
    "kvraft.fleet.records",
    "kvraft.fleet.requirements",
    "kvraft.fleet.unitfile",
    "kvraft.fleet.registryview",
    "kvraft.http.guards",
    "kvraft.goyaml",
    "kvraft.observe.feeds",
    "kvraft.observe.frames",
    "kvraft.observe.replica",
    "kvraft.observe.search",
    "kvraft.observe.tree",
    "kvraft.replica",
    "kvraft.fleet.ctl.ssh",
)
IMPURE_MODULES: Final = frozenset(
    "asyncio concurrent logging multiprocessing os pathlib random secrets select selectors shutil "
    "signal socket ssl subprocess sys tempfile threading time uuid uvloop aiohttp httptools".split()
)

# Loaded by pytest alone, which is there then.
PLUGIN: Final = Path("kvraft/testing/plugin.py")

# The only module under these that touches the disk; tests put a lossy one in its place.
DISK: Final = "kvraft.files"
WITHOUT_DISK: Final = (
    "kvraft.files kvraft.raft kvraft.store kvraft.storage kvraft.transport kvraft.api "
    "kvraft.program kvraft.replica kvraft.start kvraft.tools kvraft.server".split()
)
# These manage other processes through /proc, and no member uses them.
PROCESSES: Final = ("kvraft.program.processtree", "kvraft.program.supervisor")
DISK_MODULES: Final = frozenset("fcntl io mmap pathlib shutil tempfile".split())
# of `os`, what neither opens nor changes a file
HARMLESS_OS: Final = frozenset(
    "environ error fspath getenv geteuid getpid getppid kill cpu_count sched_getaffinity strerror "
    "path sysconf uname urandom _exit".split()
)
HARMLESS_OS_PATH: Final = frozenset("basename dirname join normpath split splitext isabs".split())


def module_name(path: Path) -> str:
    parts = path.with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def package_of(module: str) -> str:
    """`kvraft.api` for all that is in it; `kvraft` for the basics, which lie in no package."""
    first = ".".join(module.split(".")[:2])
    return first if (ROOT / first.replace(".", "/")).is_dir() else "kvraft"


def inside(module: str, package: str) -> bool:
    return module == package or module.startswith(package + ".")


def any_of(module: str, packages: tuple[str, ...] | list[str]) -> bool:
    return any(inside(module, package) for package in packages)


class Import(NamedTuple):
    line: int
    name: str
    for_types: bool  # under `if TYPE_CHECKING:`, which does nothing when the program runs
    in_function: bool  # runs when something is called, not when the module is imported


def names_type_checking(node: ast.AST) -> bool:
    return (
        isinstance(node, ast.If)
        and isinstance(node.test, ast.Name)
        and node.test.id == "TYPE_CHECKING"
    )


@cache
def is_module(dotted: str) -> bool:
    place = ROOT.joinpath(*dotted.split("."))
    return place.is_dir() or place.with_suffix(".py").exists()


def imports_in(tree: ast.Module, path: Path) -> Iterator[Import]:
    def visit(node: ast.AST, for_types: bool, in_function: bool) -> Iterator[Import]:
        names: list[str] = []
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: relative import"
            assert node.module is not None
            full = [f"{node.module}.{alias.name}" for alias in node.names]
            names = [name if is_module(name) else node.module for name in full]
        for name in names:
            yield Import(node.lineno, name, for_types, in_function)
        if isinstance(node, ast.expr):
            return  # no statement stands in one
        for_types = for_types or names_type_checking(node)
        in_function = in_function or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        for inner in ast.iter_child_nodes(node):
            yield from visit(inner, for_types, in_function)

    return visit(tree, False, False)


def disk_calls_in(tree: ast.Module) -> Iterator[tuple[int, str]]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            if node.func.id == "open":
                yield node.lineno, "open()"
        elif isinstance(node, ast.Attribute):
            owner = ast.unparse(node.value)
            if owner == "os" and node.attr not in HARMLESS_OS:
                yield node.lineno, f"os.{node.attr}"
            elif owner == "os.path" and node.attr not in HARMLESS_OS_PATH:
                yield node.lineno, f"os.path.{node.attr}"
        elif isinstance(node, ast.ImportFrom) and node.module in ("os", "os.path"):
            yield node.lineno, f"names out of {node.module}"


class Facts(NamedTuple):
    """What the tests ask of a file."""

    imports: tuple[Import, ...]
    disk_calls: tuple[tuple[int, str], ...]  # of what must have none


# The tree is not kept: collections of garbage would look through all of them from then on, in
# whatever test.
@cache
def facts(path: Path) -> Facts:
    tree = parse((ROOT / path).read_text("utf-8"), str(path))
    without_disk = any_of(module_name(path), WITHOUT_DISK)
    return Facts(tuple(imports_in(tree, path)), tuple(disk_calls_in(tree)) if without_disk else ())


def imports(
    path: Path, *, running: bool = False, loading: bool = False
) -> Iterator[tuple[int, str]]:
    """Line and full name of each imported module.

    With `running`, without those for types only; with `loading`, without those in functions.
    """
    for line, name, for_types, in_function in facts(path).imports:
        if not (running and for_types) and not (loading and in_function):
            yield line, name


def is_ours(module: str) -> bool:
    return module.split(".")[0] in ("kvraft", "kvraft_cli", "jepsen_like", "benchmarks", "tests")


def layer_of(module: str) -> str:
    return max((layer for layer in MAY_IMPORT if inside(module, layer)), key=len)


def test_there_is_something_to_check() -> None:
    assert len(SOURCES) > 30
    assert Path("kvraft/files.py") in SOURCES


def test_imports_respect_the_layers() -> None:
    wrong = []
    for path in SOURCES:
        layer = layer_of(module_name(path))
        wrong += [
            f"{path}:{line}: {layer} must not import {name}"
            for line, name in imports(path)
            if is_ours(name) and not inside(name, layer) and not any_of(name, MAY_IMPORT[layer])
            if name != "kvraft"  # loaded before all its modules, and holds the version
        ]
    assert not wrong, "\n".join(wrong)


def test_pure_modules_reach_nothing_outside() -> None:
    pure = [path for path in SOURCES if any_of(module_name(path), PURE)]
    assert len(pure) > 30
    wrong = [
        f"{path}:{line}: a pure module must not import {name}"
        for path in pure
        for line, name in imports(path, running=True)
        if name.split(".")[0] in IMPURE_MODULES
    ]
    assert not wrong, "\n".join(wrong)


def test_members_do_without_an_http_client() -> None:
    """Loading aiohttp takes as long as loading all of a member."""
    member = ["kvraft.api", "kvraft.replica", "kvraft.server", "kvraft.start", "kvraft.transport"]
    found = {
        str(path)
        for path in SOURCES
        if any_of(module_name(path), member)
        for _, name in imports(path, running=True)
        if name == "aiohttp"
    }
    assert not found


def disk_calls(path: Path) -> Iterator[tuple[int, str]]:
    yield from facts(path).disk_calls
    for line, name in imports(path, running=True):
        if name.split(".")[0] in DISK_MODULES:
            yield line, name


def test_one_module_touches_the_disk() -> None:
    found = {
        module_name(path): [f"{path}:{line}: {what}" for line, what in disk_calls(path)]
        for path in SOURCES
        if any_of(module_name(path), WITHOUT_DISK) and module_name(path) not in PROCESSES
    }
    assert found.pop(DISK), "this test no longer recognises disk calls"
    wrong = [f"{call} belongs into {DISK}" for calls in found.values() for call in calls]
    assert not wrong, "\n".join(wrong)


def test_importing_a_package_has_no_cycles() -> None:
    """Between modules, as they are loaded: a cycle breaks as soon as import order changes."""
    graph = {
        module_name(path): {
            name
            for line, name in imports(path, running=True, loading=True)
            if is_ours(name) and name != module_name(path)
        }
        for path in SOURCES
    }
    done: set[str] = set()

    def visit(module: str, trail: tuple[str, ...]) -> None:
        assert module not in trail, "cycle: " + " -> ".join((*trail, module))
        if module in done:
            return
        for target in sorted(graph.get(module, ())):
            visit(target, (*trail, module))
        done.add(module)

    for module in sorted(graph):
        visit(module, ())


def test_packages_have_no_circles() -> None:
    """But for `kvraft dev`, which the server's command loads when it is asked for."""
    graph: dict[str, set[str]] = {}
    for path in SOURCES:
        package = package_of(module_name(path))
        if package != "kvraft" and path != Path("kvraft/server/main.py"):
            names = {package_of(name) for _, name in imports(path) if inside(name, "kvraft")}
            graph.setdefault(package, set()).update(names - {"kvraft", package})
    while graph:
        last = [package for package, names in graph.items() if not names & graph.keys()]
        assert last, f"a circle among {sorted(graph)}"
        for package in last:
            del graph[package]


def test_what_is_imported_is_required() -> None:
    """Another package's requirements may change, and an installation of ours must not need them."""
    packaging = configparser.ConfigParser()
    packaging.read(ROOT / "setup.cfg")
    lines = packaging["options"]["install_requires"].split("\n")
    required = {re.split(r"[ ;<>=]", line)[0] for line in lines if line}
    imported = {
        name.split(".")[0]
        for path in SOURCES
        if path.parts[0] != "jepsen_like" and path != PLUGIN
        for _, name in imports(path)
        if not is_ours(name)
    } - sys.stdlib_module_names
    distributions = packages_distributions()
    found = {distributions[name][0] for name in imported}
    assert found == required, "install_requires in setup.cfg names something else"


def test_versions_with_known_holes_are_not_allowed() -> None:
    packaging = configparser.ConfigParser()
    packaging.read(ROOT / "setup.cfg")
    lines = packaging["options"]["install_requires"].split("\n")
    lowest = dict(re.split(r" *>= *", line) for line in lines if ">=" in line)
    for name, safe in {"aiohttp": (3, 14, 3), "msgpack": (1, 2, 1)}.items():
        assert tuple(map(int, lowest[name].split("."))) >= safe

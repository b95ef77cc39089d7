"""Generates the mutants of modules, and lists those that the quick tests miss: `make mutation`.

cosmic-ray replaces operators and constants; `dropped` adds what it lacks. Assertions and the
arguments of exceptions are not mutated. Each mutant runs in a fork of one pytest session, and
replaces the code of one function in memory, so no source file changes.

`survivors/NAME.txt`, beside the tests of a module, lists its harmless mutants. Each paragraph has
a reason, as a comment, and the names of the mutants that the reason excuses.
"""

import argparse
import ast
import copy
import gc
import os
import signal
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from types import CodeType, FrameType, FunctionType
from typing import Any, Final, NamedTuple

import hypothesis
import parso
import pytest
from _pytest.runner import runtestprotocol
from cosmic_ray.ast import ast_nodes
from cosmic_ray.operators.provider import OperatorProvider

ROOT: Final = Path(__file__).parents[2]
SHIFTS: Final = "Lt_LtE LtE_Lt Gt_GtE GtE_Gt Eq_NotEq NotEq_Eq".split()
OPERATORS: Final = [
    *(f"ReplaceComparisonOperator_{shift}" for shift in SHIFTS),
    *"ReplaceBinaryOperator_Add_Sub ReplaceBinaryOperator_Sub_Add".split(),
    *"ReplaceTrueWithFalse ReplaceFalseWithTrue ReplaceContinueWithBreak".split(),
]
STATEMENTS: Final = (
    ast.Expr | ast.Assign | ast.AugAssign | ast.Delete | ast.Raise | ast.Break | ast.Continue
)
# A test counts as hung after ten times its usual CPU time, plus this. Load does not affect either.
SPARE_CPU_S: Final = 1.0
DEADLOCK_S: Final = 10  # far longer than any quick test takes
KILLED: Final = (1, -signal.SIGPROF, -signal.SIGALRM)  # exit codes of a mutant's process

type Position = tuple[int, int]  # line and column
type Edit = tuple[Position, Position, str, str]  # start, end, the new text, and a description


class Mutant(NamedTuple):
    name: str  # has no line number, so that a recorded reason outlives edits elsewhere
    lines: range
    function: str  # the qualified name
    source: str  # a module with only the mutated function


def replaced(tree: Any) -> Iterator[Edit]:
    """The edits of cosmic-ray's operators."""
    operators = [OperatorProvider()[name]() for name in OPERATORS]
    for node in ast_nodes(tree):
        for operator in operators:
            for index, _ in enumerate(operator.mutation_positions(node)):
                clone = copy.deepcopy(node, {id(node.parent): node.parent})
                new = operator.mutate(clone, index).get_code().removeprefix(prefix_of(node))
                shown = node.parent if node.type == "operator" else node
                yield node.start_pos, node.end_pos, new, f"{shown.get_code(False)} -> {new}"


def prefix_of(node: Any) -> str:
    return node.get_first_leaf().prefix


def dropped(node: ast.AST) -> Iterator[Edit]:
    """The edits that drop this statement, its guard, or one of its operands."""

    def edit(old: Any, new: str, description: str) -> Edit:
        return (old.lineno, old.col_offset), (old.end_lineno, old.end_col_offset), new, description

    text = ast.unparse
    if isinstance(node, STATEMENTS) or (isinstance(node, ast.Return) and node.value is None):
        if not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
            yield edit(node, "pass", f"drop {text(node).partition('(')[0]}")
    elif isinstance(node, ast.If | ast.IfExp | ast.comprehension):
        for test in node.ifs if isinstance(node, ast.comprehension) else [node.test]:
            yield edit(test, "True", f"always {text(test)}")
            body = node.body if isinstance(node, ast.If) and not node.orelse else []
            if len(body) != 1 or not isinstance(body[0], STATEMENTS):  # otherwise a duplicate
                yield edit(test, "False", f"never {text(test)}")
    elif isinstance(node, ast.BinOp) and isinstance(node.op, ast.Add | ast.Sub):
        yield edit(node, f"({text(node.left)})", f"{text(node)} -> {text(node.left)}")
    elif isinstance(node, ast.BoolOp) or (
        isinstance(node, ast.Call) and text(node.func) in ("min", "max") and len(node.args) > 1
    ):
        field = "values" if isinstance(node, ast.BoolOp) else "args"
        for operand in getattr(node, field):
            rest, shorter = (
                [one for one in getattr(node, field) if one is not operand],
                copy.copy(node),
            )
            setattr(shorter, field, rest)
            new = text(shorter if len(rest) > 1 else rest[0])
            yield edit(node, f"({new})", f"without {text(operand)}")


def generate(source: str) -> Iterator[Mutant]:
    """The mutants of all functions and methods of a module."""
    tree, lines = ast.parse(source), source.splitlines(keepends=True)
    edits = [*replaced(parso.parse(source)), *(e for node in ast.walk(tree) for e in dropped(node))]
    exempt = [
        ((node.lineno, node.col_offset + isinstance(node, ast.Raise)), (node.end_lineno + 1, 0))
        for node in ast.walk(tree)
        if isinstance(node, ast.Assert | ast.Raise)
    ]
    edits = sorted(e for e in edits if not any(start <= e[0] < end for start, end in exempt))
    seen: Counter[str] = Counter()
    for outer in tree.body:
        is_class = isinstance(outer, ast.ClassDef)
        for node in outer.body if is_class else [outer]:
            if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            header = f"class {outer.name}:\n" if is_class else ""
            function = f"{outer.name}.{node.name}" if is_class else node.name
            # New code must keep the closure that `super()` needs, even if it drops that call.
            footer = "        __class__\n" if "super()" in ast.unparse(node) else ""
            for (first, left), (last, right), new, description in edits:
                if node.body[0].lineno <= first <= node.end_lineno:
                    name = " ".join(f"{node.name}: {description}".split())
                    seen[name] += 1
                    name += f" ({seen[name]})" if seen[name] > 1 else ""
                    before = "".join(lines[node.lineno - 1 : first - 1]) + lines[first - 1][:left]
                    after = lines[last - 1][right:] + "".join(lines[last : node.end_lineno])
                    text = header + before + new + after + footer
                    yield Mutant(name, range(first, last + 1), function, text)


def code_named(code: CodeType, name: str) -> CodeType:
    for part in name.split("."):
        code = next(one for one in code.co_consts if getattr(one, "co_name", "") == part)
    return code


def call_directly(item: Any) -> bool:
    """Run a test without pytest, whose protocol takes longer than most tests. True if it passes."""
    on_interrupt = signal.getsignal(signal.SIGINT)
    try:
        return item.obj(**item.callspec.params if hasattr(item, "callspec") else {}) is None
    except Exception, pytest.fail.Exception, pytest.skip.Exception:
        return False
    finally:
        # Without its fixtures, a test of kvraftctl leaves a handler that exits with code 0.
        signal.signal(signal.SIGINT, on_interrupt)


def call_with_fixtures(item: Any) -> bool:
    return not any(report.failed for report in runtestprotocol(item, log=False))


def directory_of_tests(module: Path) -> Path:
    if module.parts[0] == "kvraft_cli":
        return Path("tests/cli")
    return Path("tests", *module.parent.parts[1:])


def names_in(path: Path) -> set[str]:
    lines = path.read_text("utf-8").splitlines() if path.exists() else []
    return {line for line in lines if line and not line.startswith("#")}


class Session:
    """A pytest plugin that runs each test once to record its lines, and then tries the mutants."""

    def __init__(self, modules: list[Path], only_survivors: bool, jobs: int) -> None:
        self.modules, self.only_survivors, self.jobs = modules, only_survivors, jobs
        self.tests: dict[tuple[str, int], set[pytest.Item]] = defaultdict(set)  # by file and line
        self.cpu_s: dict[pytest.Item, float] = {}
        self.call: dict[pytest.Item, Callable[[pytest.Item], bool]] = {}
        self.in_fork = False
        self.passed = False

    def pytest_sessionstart(self) -> None:
        phases = [hypothesis.Phase.explicit, hypothesis.Phase.generate]  # no shrinking
        hypothesis.settings.register_profile("mutation", hypothesis.settings(), phases=phases)
        hypothesis.settings.load_profile("mutation")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        """Exit before pytest formats the failure, which takes longer than most tests."""
        if self.in_fork and call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
            os._exit(1)

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if not session.testsfailed:
            for item in session.items:
                self.measure(item)
            print(f"{len(self.cpu_s)} tests: {sum(self.cpu_s.values()):.1f} s of CPU", flush=True)
            self.passed = all([self.try_module(module) for module in self.modules])  # noqa: C419
        return True

    def measure(self, item: pytest.Item) -> None:
        files = {str(ROOT / module) for module in self.modules}
        lines: set[tuple[str, int]] = set()

        def on_line(frame: FrameType, *_: object) -> Any:
            lines.add((frame.f_code.co_filename, frame.f_lineno))
            return on_line

        start = time.process_time()
        sys.settrace(lambda frame, *_: on_line if frame.f_code.co_filename in files else None)
        has_fixture = "run" in getattr(item, "fixturenames", ())  # its parameter is only a name
        is_plain = not (has_fixture or item.get_closest_marker("asyncio")) and call_directly(item)
        passed = is_plain or call_with_fixtures(item)
        sys.settrace(None)
        self.cpu_s[item] = time.process_time() - start
        self.call[item] = call_directly if is_plain else call_with_fixtures
        if not passed:
            pytest.exit(f"{item.nodeid} fails without a mutant")
        for line in lines:
            self.tests[line].add(item)

    def try_module(self, module: Path) -> bool:
        """Print the module's results; False if a survivor lacks a reason, or the reverse."""
        start_s = sum(os.times()[:4])
        mutants = list(generate((ROOT / module).read_text("utf-8")))
        file = str(ROOT / module)
        if mutants and not any(self.tests[file, line] for each in mutants for line in each.lines):
            pytest.exit(
                f"no selected test runs a function of {module}; "
                "name its tests and their tier, as in ARGS='--tier=ci tests/PATH'"
            )
        reasons = directory_of_tests(module) / "survivors" / f"{module.stem}.txt"
        excused = names_in(ROOT / reasons)
        state = ROOT / "build" / "mutation" / module.with_suffix(".txt")
        alive = {mutant.name for mutant in mutants}
        if self.only_survivors and state.exists():
            alive &= names_in(state)
        chosen = alive - excused if self.only_survivors else alive
        tried = [mutant for mutant in mutants if mutant.name in chosen]
        for mutant, is_killed in self.outcomes(file, tried):
            if is_killed:
                alive.remove(mutant.name)
            elif mutant.name not in excused:
                print(f"{module}:{mutant.lines[0]}: {mutant.name}", flush=True)
        state.parent.mkdir(parents=True, exist_ok=True)
        state.write_text("\n".join(sorted(alive)), "utf-8")
        for name in sorted(excused - alive):
            print(f"{reasons}: not a survivor, so remove it: {name}")
        print(
            f"{module}: {len(mutants)} generated, {len(mutants) - len(alive)} killed,"
            f" {len(alive & excused)} excused, {len(alive - excused)} open;"
            f" {sum(os.times()[:4]) - start_s:.0f} s of CPU",
            flush=True,
        )
        return alive == excused

    def outcomes(self, file: str, mutants: list[Mutant]) -> Iterator[tuple[Mutant, bool]]:
        gc.unfreeze()
        functions = [
            one
            for one in gc.get_objects()
            if type(one) is FunctionType and one.__code__.co_filename == file
        ]
        gc.freeze()
        running: dict[int, Mutant] = {}
        for mutant in [*mutants, None]:
            while len(running) >= (self.jobs if mutant else 1):
                pid, status = os.wait()
                yield running.pop(pid), os.waitstatus_to_exitcode(status) in KILLED
            if mutant is not None:
                code = code_named(compile(mutant.source, file, "exec"), mutant.function)
                targets = [f for f in functions if f.__code__.co_qualname == mutant.function]
                tests = set().union(*(self.tests[file, line] for line in mutant.lines))
                running[os.fork() or self.run_in_fork(targets, code, tests)] = mutant

    def run_in_fork(self, targets: list[Any], code: CodeType, tests: set[pytest.Item]) -> int:
        """Exit with 1 at the first failure. A signal ends a mutant that spins or deadlocks."""
        self.in_fork = True
        try:
            for function in targets:
                function.__code__ = code
            for item in sorted(tests, key=self.cpu_s.__getitem__):
                signal.setitimer(signal.ITIMER_PROF, SPARE_CPU_S + 10 * self.cpu_s[item])
                signal.alarm(DEADLOCK_S)
                if not self.call[item](item):
                    os._exit(1)
        except BaseException:  # for example, a cancellation
            os._exit(1)
        finally:
            os._exit(0)


def main() -> int:
    parser = argparse.ArgumentParser(
        description="Other arguments go to pytest, and replace the default selection of tests."
    )
    parser.add_argument("--modules", type=Path, nargs="+", required=True, help="source files")
    parser.add_argument("--survivors", action="store_true", help="try only the open survivors")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="number of processes")
    options, selection = parser.parse_known_args()
    default = sorted({str(directory_of_tests(module)) for module in options.modules})
    session = Session(options.modules, options.survivors, options.jobs)
    pytest.main(
        ["-qqs", "--assert=plain", "--tier=quick", *(selection or default)], plugins=[session]
    )
    return 0 if session.passed else 1


if __name__ == "__main__":
    sys.exit(main())

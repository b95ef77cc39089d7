"""Executes the statements of parsed templates.

Unfinished bodies are kept in a list, not on Python's stack: templates may call themselves as deeply
as Go lets them.

`evaluation` computes the values, and `verbs` prints them.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from kvraft.lib.go.template.errors import ExecutionError
from kvraft.lib.go.template.evaluation import Evaluation, Scope
from kvraft.lib.go.template.nodes import (
    Action,
    Body,
    Break,
    Call,
    Continue,
    If,
    Range,
    Statement,
    Text,
    With,
)
from kvraft.lib.go.template.signatures import Function
from kvraft.lib.go.template.values import MISSING, is_true, to_bytes
from kvraft.lib.go.template.verbs import text_of
from kvraft.lib.quoting import quote

# Calls of templates may nest this deep, as in Go.
MAX_TEMPLATE_DEPTH: Final = 100_000


class _Frame:
    """An unfinished body, and the mark of the variables before its statement."""

    __slots__ = ("dot", "mark", "scope", "statements")

    def __init__(self, body: Body, dot: object, scope: Scope, mark: int) -> None:
        self.dot = dot
        self.mark = mark
        self.scope = scope
        self.statements: Iterator[Statement] = iter(body)

    def next_iteration(self) -> bool:
        """Called at the end of the body; True if a loop repeats it."""
        self.scope.forget(self.mark)
        return False


class _Loop(_Frame):
    """The body of a `range`, with its remaining rounds."""

    __slots__ = ("_body", "_inner_mark", "_item_name", "_key_name", "_range_items")

    def __init__(
        self, statement: Range, rounds: Iterable[tuple[object, object]], scope: Scope, mark: int
    ) -> None:
        super().__init__((), None, scope, mark)
        self._body = statement.body
        self._inner_mark = scope.mark()
        self._range_items = iter(rounds)
        # one variable gets the item, two get key and item
        names = statement.pipeline.variables
        self._key_name = names[0] if len(names) > 1 else None
        self._item_name = names[-1] if names else None

    def next_iteration(self) -> bool:
        self.scope.forget(self._inner_mark)
        for key, item in self._range_items:
            if self._key_name:
                self.scope.assign(self._key_name, key)
            if self._item_name:
                self.scope.assign(self._item_name, item)
            self.dot = item
            self.statements = iter(self._body)
            return True
        return super().next_iteration()


class Execution:
    """One rendering of the template `name`."""

    def __init__(
        self, name: str, bodies: Mapping[str, Body], functions: Mapping[str, Function], data: object
    ) -> None:
        scope = Scope(name, data)
        self.evaluation = Evaluation(functions, scope)
        self._bodies = bodies
        self._pieces: list[str] = []
        self._frames = [_Frame(bodies[name], data, scope, 0)]

    def run(self) -> str:
        """Return the output. After an `ExecutionError`, `evaluation.at` is its position."""
        evaluation, write = self.evaluation, self._pieces.append
        while self._frames:
            frame = self._frames[-1]
            evaluation.enter(frame.scope, frame.dot)
            for statement in frame.statements:
                if isinstance(statement, Text):
                    write(statement.text)
                elif isinstance(statement, Action):
                    value = evaluation.pipeline(statement.pipeline)
                    if not statement.pipeline.variables:
                        write(_format_result(value))
                else:
                    self._enter(statement, frame)
                    break
            else:
                if not frame.next_iteration():
                    self._frames.pop()
        return "".join(self._pieces)

    def _enter(self, statement: Statement, frame: _Frame) -> None:
        """Enter the body that a statement selects; this frame resumes after it."""
        dot, scope = frame.dot, frame.scope
        mark = scope.mark()
        match statement:
            case If():
                body = self._choose_branch(statement)
                self._frames.append(_Frame(body, dot, scope, mark))
            case With():
                value = self.evaluation.pipeline(statement.pipeline)
                if is_true(value):
                    self._frames.append(_Frame(statement.body, value, scope, mark))
                else:
                    self._frames.append(_Frame(statement.otherwise, dot, scope, mark))
            case Range():
                rounds = _range_items(self.evaluation.pipeline(statement.pipeline))
                if rounds is not None:
                    self._frames.append(_Loop(statement, rounds, scope, mark))
                else:
                    self._frames.append(_Frame(statement.otherwise, dot, scope, mark))
            case Call():
                self._call(statement, scope.depth)
            case Break():
                loop = self._innermost_loop()
                loop.scope.forget(loop.mark)
                self._frames.pop()
            case Continue():
                self._innermost_loop().statements = iter(())

    def _choose_branch(self, statement: If) -> Body:
        for condition, body in statement.arms:
            if is_true(self.evaluation.pipeline(condition)):
                return body
        return statement.otherwise

    def _call(self, statement: Call, depth: int) -> None:
        self.evaluation.at = statement
        body = self._bodies.get(statement.name)
        if body is None:
            raise ExecutionError(f"template {quote(statement.name)} not defined")
        if depth == MAX_TEMPLATE_DEPTH:
            raise ExecutionError(f"exceeded maximum template depth ({MAX_TEMPLATE_DEPTH})")
        dot: object = MISSING
        if statement.argument is not None:
            dot = self.evaluation.pipeline(statement.argument)
        scope = Scope(statement.name, dot, depth + 1)
        self._frames.append(_Frame(body, dot, scope, 0))

    def _innermost_loop(self) -> _Frame:
        while not isinstance(self._frames[-1], _Loop):
            self._frames.pop()
        return self._frames[-1]


def _format_result(value: object) -> str:
    return MISSING.value if value is MISSING else text_of(value)


def _range_items(value: object) -> Iterable[tuple[object, object]] | None:
    """Keys and items for `range`; None for a value without items."""
    if value is MISSING:
        return None
    if isinstance(value, list):
        return enumerate(value) if value else None
    if isinstance(value, dict):
        return sorted(value.items(), key=lambda entry: to_bytes(str(entry[0]))) if value else None
    raise ExecutionError(f"range can't iterate over {text_of(value)}")

"""Evaluates pipelines: variables, operands, fields and function calls.

Errors are `ExecutionError`s without a position; `at` is the last node visited. Go's messages show
that node, even if it is only a part of the invalid one.

`execution` runs the statements, and `verbs` formats the values.
"""

from collections.abc import Iterable, Mapping
from enum import Enum
from itertools import chain
from typing import Final

from kvraft.lib.go.template.errors import ExecutionError
from kvraft.lib.go.template.nodes import (
    Call,
    Chain,
    Command,
    Constant,
    Dot,
    Field,
    Name,
    Nil,
    Operand,
    Pipeline,
    Variable,
)
from kvraft.lib.go.template.signatures import (
    ANY,
    Function,
    FunctionError,
    accept,
    accept_constant,
    accept_nil,
    function,
)
from kvraft.lib.go.template.values import MISSING, Struct, is_true, type_name

_UNDECLARED: Final = object()


class Scope:
    """Variables by name, with the outer variables that they hide.

    Take a `mark` at the start of a block, and `forget` the rest at its end. Each step takes the
    same time however many variables there are.
    """

    def __init__(self, template: str, dot: object, depth: int = 0) -> None:
        """Create the scope of a `template` call with this `dot`, nested in `depth` other calls."""
        self.template = template
        self.depth = depth
        self._values: dict[str, object] = {"$": dot}
        self._hidden: list[tuple[str, object]] = []

    def get(self, name: str) -> object:
        try:
            return self._values[name]
        except KeyError:
            raise ExecutionError(f"undefined variable: {name}") from None

    def declare(self, name: str, value: object) -> None:
        self._hidden.append((name, self._values.get(name, _UNDECLARED)))
        self._values[name] = value

    def assign(self, name: str, value: object) -> None:
        """`$name = value`: change the innermost variable of this name."""
        if name not in self._values:
            raise ExecutionError(f"undefined variable: {name}")
        self._values[name] = value

    def mark(self) -> int:
        """Return a mark of the current declarations, for `forget`."""
        return len(self._hidden)

    def forget(self, mark: int) -> None:
        """Drop the variables that were declared since `mark`."""
        while len(self._hidden) > mark:
            name, value = self._hidden.pop()
            if value is _UNDECLARED:
                del self._values[name]
            else:
                self._values[name] = value


class _Piped(Enum):
    NOTHING = "comes through the pipe"


_NOTHING: Final = _Piped.NOTHING
type Node = Operand | Command | Call


def _short_circuit(decisive: bool) -> Function:
    """Build `and` or `or`, which evaluate their operands lazily and short-circuit."""

    @function("(interface {}, ...interface {}) interface {}")
    def decide(operands: Iterable[object]) -> object:
        value: object = None
        for value in operands:
            if is_true(value) == decisive:
                break
        return value

    return decide


AND_OR: Final[Mapping[str, Function]] = {"and": _short_circuit(False), "or": _short_circuit(True)}


class Evaluation:
    """Computes the pipelines of one rendering, with variables and dot of the last `enter`."""

    def __init__(self, functions: Mapping[str, Function], scope: Scope) -> None:
        self.at: Node | None = None
        self.scope = scope
        self._dot: object = MISSING
        self._functions = functions

    def enter(self, scope: Scope, dot: object) -> None:
        """Set the variables and the dot for the following evaluations."""
        self.scope = scope
        self._dot = dot

    def pipeline(self, pipeline: Pipeline) -> object:
        """Evaluate a pipeline, assign the result to its variables, and return it."""
        self.at = pipeline
        value: object = _NOTHING
        for command in pipeline.commands:
            value = self._value(command.first, command, value)
            if value is None:
                value = MISSING
        if pipeline.variables:
            keep = self.scope.assign if pipeline.assigns else self.scope.declare
            for name in pipeline.variables:
                keep(name, value)
        return value

    def _value(
        self, operand: Operand, command: Command | None = None, piped: object = _NOTHING
    ) -> object:
        """The value of an operand.

        The first operand of a command gets the arguments after it, and the piped value.
        """
        arguments = command.arguments if command else ()
        if isinstance(operand, Pipeline):
            _reject_arguments(operand, arguments, piped)
            return self.pipeline(operand)
        self.at = operand
        match operand:
            case Field():
                return self._fields(self._dot, operand, arguments, piped)
            case Name(name=name):
                return self._call(self._functions[name], name, command or operand, arguments, piped)
            case Variable():
                value = self.scope.get(operand.name)
                if operand.names:
                    return self._fields(value, operand, arguments, piped)
            case Chain():
                return self._fields(self._value(operand.operand), operand, arguments, piped)
            case Constant():
                value = operand.value
            case Dot():
                value = self._dot
            case Nil():
                _reject_arguments(operand, arguments, piped)
                raise ExecutionError("nil is not a command")
        _reject_arguments(operand, arguments, piped)
        return value

    def _fields(
        self,
        receiver: object,
        node: Field | Variable | Chain,
        arguments: tuple[Operand, ...],
        piped: object,
    ) -> object:
        """`.a.b.c` of a value. The last name may be a method, which gets the arguments."""
        *path, last = node.names
        for name in path:
            receiver = self._field(receiver, name, node, (), _NOTHING)
        return self._field(receiver, last, node, arguments, piped)

    def _field(
        self,
        receiver: object,
        name: str,
        node: Node,
        arguments: tuple[Operand, ...],
        piped: object,
    ) -> object:
        has_arguments = bool(arguments) or piped is not _NOTHING
        if isinstance(receiver, Struct):
            fields = receiver.fields()
            if name in fields:
                if has_arguments:
                    raise ExecutionError(f"{name} has arguments but cannot be invoked as function")
                return fields[name]
            if (method := receiver.methods().get(name)) is not None:
                return self._call(method, name, node, arguments, piped)
        elif isinstance(receiver, dict):
            if has_arguments:
                raise ExecutionError(f"{name} is not a method but has arguments")
            return receiver.get(name, MISSING)
        elif receiver is MISSING:
            return MISSING
        elif receiver is None:
            raise ExecutionError(f"nil pointer evaluating {ANY}.{name}")
        raise ExecutionError(f"can't evaluate field {name} in type {type_name(receiver)}")

    def _call(
        self,
        called: Function,
        name: str,
        node: Node,
        arguments: tuple[Operand, ...],
        piped: object,
    ) -> object:
        is_piped = piped is not _NOTHING
        called.check_number(name, len(arguments), int(is_piped))
        if called is AND_OR.get(name):
            operands = (self._argument(argument, ANY) for argument in arguments)
            return called.call(chain(operands, (piped,) if is_piped else ()))
        given = [
            self._argument(argument, called.type_of(position))
            for position, argument in enumerate(arguments)
        ]
        if is_piped:
            given.append(accept(piped, called.type_of(len(given))))
        try:
            return called.call(*given)
        except FunctionError as error:
            self.at = node
            raise ExecutionError(f"error calling {name}: {error}") from error

    def _argument(self, operand: Operand, wanted: str) -> object:
        self.at = operand
        if isinstance(operand, Constant):
            return accept_constant(operand, wanted)
        if isinstance(operand, Nil):
            return accept_nil(wanted)
        return accept(self._value(operand), wanted)


def _reject_arguments(operand: Operand, arguments: tuple[Operand, ...], piped: object) -> None:
    if arguments or piped is not _NOTHING:
        raise ExecutionError(f"can't give argument to non-function {operand}")

"""The syntax tree of a template.

A body is a list of statements. An action (`{{` to `}}`) contains a pipeline of commands, and a
command consists of operands. Operands, commands, pipelines and calls have their position, in
characters from 0, and format themselves as in Go, for error messages.
"""

from dataclasses import dataclass

from kvraft.lib.quoting import quote


@dataclass(frozen=True, slots=True)
class Constant:
    """A bool, string or number, and the other types that a number can have."""

    position: int
    source: str
    value: object
    integer: int | None = None
    real: float | None = None

    def __str__(self) -> str:
        return self.source


@dataclass(frozen=True, slots=True)
class Nil:
    """`nil`."""

    position: int

    def __str__(self) -> str:
        return "nil"


@dataclass(frozen=True, slots=True)
class Dot:
    """`.`, the current value."""

    position: int

    def __str__(self) -> str:
        return "."


@dataclass(frozen=True, slots=True)
class Field:
    """`.a.b`."""

    position: int
    names: tuple[str, ...]

    def __str__(self) -> str:
        return _fields(self.names)


@dataclass(frozen=True, slots=True)
class Variable:
    """`$name`, or `$name.a.b`."""

    position: int
    name: str
    names: tuple[str, ...] = ()

    def __str__(self) -> str:
        return self.name + _fields(self.names)


@dataclass(frozen=True, slots=True)
class Name:
    """The name of a function."""

    position: int
    name: str

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True, slots=True)
class Chain:
    """`(pipeline).a.b`, or `function.a.b`."""

    position: int
    operand: Name | Pipeline
    names: tuple[str, ...]

    def __str__(self) -> str:
        return _operand(self.operand) + _fields(self.names)


@dataclass(frozen=True, slots=True)
class Command:
    """An operand and the operands after it: the arguments, if it is a function or method."""

    position: int
    first: Operand
    arguments: tuple[Operand, ...]

    def __str__(self) -> str:
        return " ".join(map(_operand, (self.first, *self.arguments)))


@dataclass(frozen=True, slots=True)
class Pipeline:
    """Commands that pass their results on, and the variables that get the last result."""

    position: int
    variables: tuple[str, ...]
    assigns: bool  # `=` instead of `:=`
    commands: tuple[Command, ...]

    def __str__(self) -> str:
        declared = ", ".join(self.variables) + " := " if self.variables else ""
        return declared + " | ".join(map(str, self.commands))


type Operand = Constant | Nil | Dot | Field | Variable | Name | Chain | Pipeline


@dataclass(frozen=True, slots=True)
class Text:
    """Text outside of actions."""

    text: str


@dataclass(frozen=True, slots=True)
class Action:
    """A pipeline whose result is printed, unless a variable gets it."""

    pipeline: Pipeline


@dataclass(frozen=True, slots=True)
class If:
    """`if` with each `else if`; the body after the first true pipeline is executed."""

    arms: tuple[tuple[Pipeline, Body], ...]
    otherwise: Body


@dataclass(frozen=True, slots=True)
class With:
    """`with`: the result of the pipeline is the dot of the body."""

    pipeline: Pipeline
    body: Body
    otherwise: Body


@dataclass(frozen=True, slots=True)
class Range:
    """`range`: the body is executed for each item of the result."""

    pipeline: Pipeline
    body: Body
    otherwise: Body


@dataclass(frozen=True, slots=True)
class Break:
    """`break`."""


@dataclass(frozen=True, slots=True)
class Continue:
    """`continue`."""


@dataclass(frozen=True, slots=True)
class Call:
    """`template`, or the place of a `block`."""

    position: int
    name: str
    argument: Pipeline | None

    def __str__(self) -> str:
        argument = f" {self.argument}" if self.argument else ""
        return f"{{{{template {quote(self.name)}{argument}}}}}"


type Statement = Text | Action | If | With | Range | Break | Continue | Call
type Body = tuple[Statement, ...]


def _fields(names: tuple[str, ...]) -> str:
    return "".join(f".{name}" for name in names)


def _operand(operand: Operand) -> str:
    return f"({operand})" if isinstance(operand, Pipeline) else str(operand)

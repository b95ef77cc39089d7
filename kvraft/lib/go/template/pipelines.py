"""Parses the pipelines of actions, and the variables that they declare.

`parser` parses the statements, such as `if`.
"""

from collections import Counter
from collections.abc import Callable, Container
from typing import Final

from kvraft.lib.go.template import constants
from kvraft.lib.go.template.lexer import Cursor, Kind, Token
from kvraft.lib.go.template.nodes import (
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
from kvraft.lib.quoting import quote

# The nesting of parentheses is limited, because the parser recurses for each level. Real templates
# need about 5 levels.
MAX_PARENTHESES: Final = 50

_OPERANDS: Final = frozenset(
    (
        Kind.BOOL,
        Kind.CHARACTER,
        Kind.DOT,
        Kind.FIELD,
        Kind.LEFT,
        Kind.NAME,
        Kind.NIL,
        Kind.NUMBER,
        Kind.STRING,
        Kind.VARIABLE,
    )
)


class Declared:
    """The variables that are declared at the current position of a template."""

    def __init__(self) -> None:
        self._names = ["$"]
        self._counts = Counter(self._names)

    def __contains__(self, name: str) -> bool:
        return self._counts[name] > 0

    def add(self, name: str) -> None:
        self._names.append(name)
        self._counts[name] += 1

    def mark(self) -> int:
        """Return a mark of the current declarations, for `forget`."""
        return len(self._names)

    def forget(self, mark: int) -> None:
        """Drop what was declared since `mark`."""
        for name in self._names[mark:]:
            self._counts[name] -= 1
        del self._names[mark:]


class PipelineParser:
    """Parses pipelines from the cursor's position."""

    def __init__(self, cursor: Cursor, functions: Container[str]) -> None:
        self.declared = Declared()
        self._cursor = cursor
        self._functions = functions
        self._parentheses = 0

    def pipeline(self, context: str, end: Kind = Kind.CLOSING) -> Pipeline:
        """Parse a pipeline and the token after it; `context` is for messages."""
        cursor = self._cursor
        position = cursor.peek().position
        variables, assigns = self._variables(context)
        commands: list[Command] = []
        while not cursor.take_if(end):
            token = cursor.peek()
            if token.kind not in _OPERANDS:
                cursor.unexpected(cursor.take(), context)
            commands.append(self._command())
        if not commands:
            cursor.fail(f"missing value for {context}")
        for stage, command in enumerate(commands[1:], 2):
            if isinstance(command.first, Constant | Dot | Nil):
                cursor.fail(f"non executable command in pipeline stage {stage}")
        return Pipeline(position, variables, assigns, tuple(commands))

    def string(self, context: str) -> tuple[int, str]:
        """Parse the quoted name of a template; return it and its position."""
        token = self._cursor.expect(Kind.STRING, context)
        return token.position, self._parse_literal(constants.string, token)

    def _variables(self, context: str) -> tuple[tuple[str, ...], bool]:
        """The variables before `:=` or `=`, and whether it is `=`."""
        cursor = self._cursor
        names: list[str] = []
        while cursor.peek().kind is Kind.VARIABLE:
            following = cursor.peek_second()
            is_list = following.kind is Kind.OTHER and following.text == ","
            if not is_list and following.kind not in (Kind.ASSIGN, Kind.DECLARE):
                break
            names.append(cursor.take().text)
            self.declared.add(names[-1])
            cursor.take()
            if not is_list:
                return tuple(names), following.kind is Kind.ASSIGN
            if context != "range" or len(names) > 1:
                cursor.fail(f"too many declarations in {context}")
            if cursor.peek().kind not in (Kind.VARIABLE, Kind.CLOSING, Kind.RIGHT):
                cursor.fail("range can only initialize variables")
        return tuple(names), False

    def _command(self) -> Command:
        cursor = self._cursor
        position = cursor.peek().position
        operands: list[Operand] = []
        while (operand := self._operand()) is not None:
            operands.append(operand)
            if not cursor.peek().spaced:
                break
        following = cursor.peek()
        if following.kind not in (Kind.CLOSING, Kind.RIGHT) and not cursor.take_if(Kind.PIPE):
            cursor.unexpected(cursor.take(), "operand")
        return Command(position, operands[0], tuple(operands[1:]))

    def _operand(self) -> Operand | None:
        term = self._term()
        position = self._cursor.peek().position
        names: list[str] = []
        while term is not None and self._is_chained_field():
            names.append(self._cursor.take().text[1:])
        if term is None or not names:
            return term
        match term:
            case Field():
                return Field(position, (*term.names, *names))
            case Variable():
                return Variable(position, term.name, tuple(names))
            case Name() | Pipeline():
                return Chain(position, term, tuple(names))
        self._cursor.fail(f"unexpected . after term {quote(str(term))}")

    def _is_chained_field(self) -> bool:
        token = self._cursor.peek()
        return token.kind is Kind.FIELD and not token.spaced

    def _term(self) -> Operand | None:
        token = self._cursor.peek()
        if token.kind not in _OPERANDS:
            return None
        self._cursor.take()
        at, text = token.position, token.text
        match token.kind:
            case Kind.NAME:
                if text not in self._functions:
                    self._cursor.fail(f'function "{text}" not defined')
                return Name(at, text)
            case Kind.VARIABLE:
                if text not in self.declared:
                    self._cursor.fail(f'undefined variable "{text}"')
                return Variable(at, text)
            case Kind.FIELD:
                return Field(at, (text[1:],))
            case Kind.DOT:
                return Dot(at)
            case Kind.NIL:
                return Nil(at)
            case Kind.LEFT:
                return self._parenthesized()
        return self._constant(token)

    def _constant(self, token: Token) -> Constant:
        at, text = token.position, token.text
        if token.kind is Kind.BOOL:
            return Constant(at, text, text == "true")
        if token.kind is Kind.STRING:
            return Constant(at, text, self._parse_literal(constants.string, token))
        read = constants.character if token.kind is Kind.CHARACTER else constants.number
        return Constant(at, text, *self._parse_literal(read, token))

    def _parse_literal[T](self, read: Callable[[str], T], token: Token) -> T:
        try:
            return read(token.text)
        except ValueError as error:
            self._cursor.fail(str(error))

    def _parenthesized(self) -> Pipeline:
        if self._parentheses == MAX_PARENTHESES:
            self._cursor.fail(f"more than {MAX_PARENTHESES} nested parentheses")
        self._parentheses += 1
        pipeline = self.pipeline("parenthesized pipeline", Kind.RIGHT)
        self._parentheses -= 1
        return pipeline

"""Parses Go's templates into trees: one for the text, one for each template that it defines.

Unclosed statements (`if`, `define`...) are kept in a list, not on Python's stack, so that no text
is nested too deeply.

`pipelines` parses the expressions in them.
"""

from collections.abc import Container
from dataclasses import dataclass, field

from kvraft.lib.go.template.lexer import Cursor, Kind, Token
from kvraft.lib.go.template.nodes import (
    Action,
    Body,
    Break,
    Call,
    Continue,
    If,
    Pipeline,
    Range,
    Statement,
    Text,
    With,
)
from kvraft.lib.go.template.pipelines import Declared, PipelineParser
from kvraft.lib.quoting import quote


def parse(name: str, text: str, functions: Container[str]) -> dict[str, Body]:
    """Parse a template and those that it defines; return their bodies by name.

    They may call only `functions`.
    """
    return _Parser(name, text, functions).run()


@dataclass(slots=True)
class _OpenStatement:
    """A statement whose `end` has not been read."""

    keyword: str  # "" for the whole text
    # `mark` is the number of variables in scope before the statement. Those declared later go out
    # of scope at its `end`.
    mark: int = 0
    # `loops` counts the loops of this template around the current body. `break` and `continue` are
    # valid only inside a loop.
    loops: int = 0
    pipeline: Pipeline | None = None
    body: list[Statement] = field(default_factory=list)
    arms: list[tuple[Pipeline, Body]] = field(default_factory=list)
    has_else: bool = False
    # of `define` and `block`
    name: str = ""
    declared_outside: Declared | None = None


class _Parser:
    def __init__(self, name: str, text: str, functions: Container[str]) -> None:
        self._cursor = Cursor(name, text)
        self._pipelines = PipelineParser(self._cursor, functions)
        self._bodies: dict[str, Body] = {}
        self._open = [_OpenStatement("", name=name)]

    def run(self) -> dict[str, Body]:
        cursor = self._cursor
        while (token := cursor.take()).kind is not Kind.END:
            if token.kind is Kind.TEXT:
                self._open[-1].body.append(Text(token.text))
            elif token.kind is Kind.OPENING:
                cursor.enter_action(token)
                self._action()
                cursor.leave_action()
            else:
                cursor.unexpected(token, "input")
        if len(self._open) > 1:
            cursor.fail("unexpected EOF")
        self._add(self._open[0])
        return self._bodies

    def _action(self) -> None:
        token = self._cursor.peek()
        if token.kind is not Kind.KEYWORD or (token.text == "define" and len(self._open) > 1):
            pipeline = self._pipelines.pipeline("command")
            self._open[-1].body.append(Action(pipeline))
            return
        self._cursor.take()
        match token.text:
            case "if" | "range" | "with":
                self._enter(token.text)
            case "else":
                self._else()
            case "end":
                self._cursor.expect(Kind.CLOSING, "end")
                self._end()
            case "break" | "continue":
                self._break_or_continue(token)
            case "template":
                position, name = self._pipelines.string("template clause")
                argument = None
                if not self._cursor.take_if(Kind.CLOSING):
                    argument = self._pipelines.pipeline("template clause")
                self._open[-1].body.append(Call(position, name, argument))
            case "block":
                position, name = self._pipelines.string("block clause")
                argument = self._pipelines.pipeline("block clause")
                self._open[-1].body.append(Call(position, name, argument))
                self._enter_template("block", name)
            case "define":
                name = self._pipelines.string("define clause")[1]
                self._cursor.expect(Kind.CLOSING, "define clause")
                self._enter_template("define", name)

    def _enter(self, keyword: str) -> None:
        mark = self._pipelines.declared.mark()
        pipeline = self._pipelines.pipeline(keyword)
        loops = self._open[-1].loops + (keyword == "range")
        self._open.append(_OpenStatement(keyword, mark, loops, pipeline))

    def _enter_template(self, keyword: str, name: str) -> None:
        """Begin another template, which does not see the variables of the one around it."""
        outside = self._pipelines.declared
        self._open.append(_OpenStatement(keyword, name=name, declared_outside=outside))
        self._pipelines.declared = Declared()

    def _break_or_continue(self, token: Token) -> None:
        self._cursor.expect(Kind.CLOSING, f"{{{{{token.text}}}}}")
        if not self._open[-1].loops:
            self._cursor.fail(f"{{{{{token.text}}}}} outside {{{{range}}}}")
        self._open[-1].body.append(Break() if token.text == "break" else Continue())

    def _else(self) -> None:
        cursor, statement = self._cursor, self._open[-1]
        has_condition = cursor.peek().kind is Kind.KEYWORD and cursor.peek().text == "if"
        if not has_condition:
            cursor.expect(Kind.CLOSING, "else")
        if statement.pipeline is None:
            context = f" in {statement.keyword} clause" if statement.keyword else ""
            cursor.fail(f"unexpected {{{{else}}}}{context}")
        if statement.has_else:
            cursor.fail("expected end; found {{else}}")
        if has_condition and statement.keyword != "if":
            cursor.unexpected(cursor.take(), "input")
        statement.arms.append((statement.pipeline, tuple(statement.body)))
        statement.body = []
        if has_condition:
            cursor.take()
            statement.pipeline = self._pipelines.pipeline("if")
            return
        statement.has_else = True
        statement.loops -= statement.keyword == "range"

    def _end(self) -> None:
        statement = self._open[-1]
        if not statement.keyword:
            self._cursor.fail("unexpected {{end}}")
        self._open.pop()
        if statement.declared_outside is not None:
            self._pipelines.declared = statement.declared_outside
            self._add(statement)
            return
        self._pipelines.declared.forget(statement.mark)
        self._open[-1].body.append(_build_node(statement))

    def _add(self, template: _OpenStatement) -> None:
        """Register a template; a name may be defined twice only if one of the bodies is empty."""
        body = tuple(template.body)
        if _is_empty(self._bodies.get(template.name, ())):
            self._bodies[template.name] = body
        elif not _is_empty(body):
            self._cursor.fail(f"template: multiple definition of template {quote(template.name)}")


def _build_node(statement: _OpenStatement) -> Statement:
    """The node of an `if`, `range` or `with` that has ended."""
    body = tuple(statement.body)
    otherwise: Body = ()
    if statement.has_else:
        otherwise = body
    elif statement.pipeline is not None:
        statement.arms.append((statement.pipeline, body))
    if statement.keyword == "if":
        return If(tuple(statement.arms), otherwise)
    kind = Range if statement.keyword == "range" else With
    return kind(*statement.arms[0], otherwise)


def _is_empty(body: Body) -> bool:
    return all(isinstance(part, Text) and not part.text.strip() for part in body)

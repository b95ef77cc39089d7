"""The position of the parser in the tokens, and the errors that it reports from there."""

from __future__ import annotations

from typing import NoReturn

from kvraft.lib.go.template.errors import TemplateError
from kvraft.lib.go.template.lexer import Kind, Token, tokens


class Cursor:
    """Hands out the tokens of one template. The last one, `END` or `ERROR`, stays."""

    def __init__(self, name: str, text: str) -> None:
        self._name = name
        self._text = text
        found = tokens(text)
        self._tokens = [*found, found[-1]]  # so that there is always one more to look at
        self._next = 0
        self._seen = 0  # the furthest token that was looked at: Go reports errors there
        self._action: int | None = None

    def peek(self) -> Token:
        """The next token, without taking it."""
        if self._next > self._seen:
            self._seen = self._next
        return self._tokens[self._next]

    def peek_second(self) -> Token:
        """The token after the next one, without taking it."""
        self._seen = max(self._seen, self._next + 1)
        return self._tokens[self._next + 1]

    def take(self) -> Token:
        token = self.peek()
        self._next += 1
        return token

    def take_if(self, kind: Kind) -> bool:
        if self.peek().kind is not kind:
            return False
        self._next += 1
        return True

    def expect(self, kind: Kind, context: str) -> Token:
        """Take the next token, which has to be of this kind."""
        token = self.take()
        if token.kind is not kind:
            self.unexpected(token, context)
        return token

    def enter_action(self, opening: Token) -> None:
        """Errors up to the end of this action say where it began."""
        self._action = opening.position

    def leave_action(self) -> None:
        """Errors from here on do not belong to the last action."""
        self._action = None

    def unexpected(self, token: Token, context: str) -> NoReturn:
        """Refuse the template for a token that cannot stand in this context."""
        if token.kind is not Kind.ERROR:
            self.fail(f"unexpected {token.shown()} in {context}")
        began = None if self._action is None else self._line(self._action)
        if began is None or began == self._line(token.position):
            self.fail(token.text)
        inside = "" if token.text.endswith(" action") else " in action"
        self.fail(f"{token.text}{inside} started at {self._name}:{began}")

    def fail(self, message: str) -> NoReturn:
        raise TemplateError(self._name, self._line(self._tokens[self._seen].position), message)

    def _line(self, position: int) -> int:
        return self._text.count("\n", 0, position) + 1

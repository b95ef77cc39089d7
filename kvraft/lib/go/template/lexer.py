"""Splits a template into tokens, which the parser reads through a `Cursor`.

Text is everything outside of `{{` and `}}`; `{{- ` and ` -}}` trim adjacent whitespace; comments
are dropped. A syntax error becomes the last token, of kind `ERROR`: the parser reads the tokens in
order, and so reports earlier errors first.

Invariant: each character is examined a bounded number of times, so the time is linear.
"""

import re
from enum import IntEnum, auto
from typing import Final, NamedTuple, NoReturn

from kvraft.lib.go.template.errors import TemplateError
from kvraft.lib.quoting import quote

_BLANKS: Final = " \t\r\n"
_BLANK_RUN: Final = re.compile(r"[ \t\r\n]*+")
_OPENING: Final = "{{"
_CLOSING: Final = "}}"
_TRIMMED_CLOSING: Final = "-}}"
_KEYWORDS: Final = frozenset("block break continue define else end if range template with".split())
_LONG_CHARS: Final = 10  # longer tokens are shortened in messages


class Kind(IntEnum):
    TEXT = auto()
    OPENING = auto()  # {{
    CLOSING = auto()  # }}
    KEYWORD = auto()
    NIL = auto()
    NAME = auto()  # a function's name
    FIELD = auto()  # .Name
    VARIABLE = auto()  # $ and $name
    DOT = auto()
    BOOL = auto()
    NUMBER = auto()
    CHARACTER = auto()  # 'a'
    STRING = auto()  # "a" and `a`
    DECLARE = auto()  # :=
    ASSIGN = auto()  # =
    PIPE = auto()
    LEFT = auto()  # opening parenthesis
    RIGHT = auto()
    # OTHER is any other printable ASCII character. Of these, only the comma is ever valid.
    OTHER = auto()
    END = auto()  # end of the text
    ERROR = auto()  # its text is the message


class Token(NamedTuple):
    """A piece of the text, its position in characters, and whether whitespace precedes it."""

    kind: Kind
    text: str
    position: int
    spaced: bool = False

    def shown(self) -> str:
        """The token as messages name it."""
        if self.kind is Kind.END:
            return "EOF"
        if self.kind in (Kind.KEYWORD, Kind.NIL, Kind.DOT):
            return f"<{self.text}>"
        if len(self.text) > _LONG_CHARS:
            return quote(self.text[:_LONG_CHARS]) + "..."
        return quote(self.text)


# Possessive, so that an unclosed literal is not rescanned from each of its characters.
_NUMBER: Final = r"""[+-]?+(?:
      0[xX][0-9a-fA-F_]*+ (?:\.[0-9a-fA-F_]*+)?+ (?:[pP][+-]?+[0-9_]*+)?+
    | 0[oO][0-7_]*+ (?:\.[0-7_]*+)?+
    | 0[bB][01_]*+ (?:\.[01_]*+)?+
    | [0-9_]*+ (?:\.[0-9_]*+)?+ (?:[eE][+-]?+[0-9_]*+)?+
    )i?+"""
_TOKEN: Final = re.compile(
    rf"""
      (?P<FIELD> \.(?![0-9])\w*+ )
    | (?P<VARIABLE> \$\w*+ )
    | (?P<NUMBER> (?=[-+.0-9]) {_NUMBER} (?P<sum> (?=[-+]) {_NUMBER} )?+ )
    | (?P<NAME> \w++ )
    | (?P<STRING> " [^"\\\n]*+ (?:\\[^\n][^"\\\n]*+)*+ " | `[^`]*+` )
    | (?P<CHARACTER> ' [^'\\\n]*+ (?:\\[^\n][^'\\\n]*+)*+ ' )
    | (?P<DECLARE> := )
    | (?P<ASSIGN> = )
    | (?P<PIPE> \| )
    | (?P<LEFT> \( )
    | (?P<RIGHT> \) )
    | (?P<OTHER> [!-~] )
    """,
    re.VERBOSE,
)
_OWN_KINDS: Final = {".": Kind.DOT, "nil": Kind.NIL, "true": Kind.BOOL, "false": Kind.BOOL}
_KINDS: Final = dict(Kind.__members__)
_WORDS: Final = frozenset((Kind.NAME, Kind.FIELD, Kind.VARIABLE))
_AFTER_WORD: Final = re.compile(r"[ \t\r\n.,|:()]|\}\}|\Z")
_UNTERMINATED: Final = {
    '"': "unterminated quoted string",
    "`": "unterminated raw quoted string",
    "'": "unterminated character constant",
    ":": "expected :=",
}


def tokens(text: str) -> list[Token]:
    """The tokens of a template; the last one is of the kind `END` or `ERROR`."""
    lexer = _Lexer(text)
    try:
        lexer.run()
    except _LexicalError as error:
        lexer.found.append(error.token)
    return lexer.found


class _LexicalError(Exception):
    def __init__(self, message: str, position: int) -> None:
        super().__init__(message)
        self.token = Token(Kind.ERROR, message, position)


class _Lexer:
    def __init__(self, text: str) -> None:
        self.found: list[Token] = []
        self._text = text
        self._at = 0

    def run(self) -> None:
        while (opening := self._text.find(_OPENING, self._at)) >= 0:
            inside = opening + len(_OPENING)
            trims = self._text[inside : inside + 1] == "-" and self._is_blank(inside + 1)
            self._add_text(opening, trims)
            self._at = inside + 2 if trims else inside
            if self._text.startswith("/*", self._at):
                self._skip_comment()
            else:
                self.found.append(Token(Kind.OPENING, _OPENING, opening))
                self._read_action()
        self._add_text(len(self._text), trims=False)
        self.found.append(Token(Kind.END, "", len(self._text)))

    def _is_blank(self, at: int) -> bool:
        return self._text.startswith(tuple(_BLANKS), at)

    def _add_text(self, end: int, trims: bool) -> None:
        text = self._text[self._at : end]
        if trims:
            text = text.rstrip(_BLANKS)
        if text:
            self.found.append(Token(Kind.TEXT, text, self._at))

    def _skip_comment(self) -> None:
        end = self._text.find("*/", self._at + 2)
        if end < 0:
            raise _LexicalError("unclosed comment", self._at)
        end += 2
        trims = self._is_blank(end)
        if not self._close(end + 1 if trims else end, trims=trims, plain=not trims):
            raise _LexicalError("comment ends before closing delimiter", self._at)

    def _close(self, at: int, *, trims: bool, plain: bool = True) -> bool:
        """End the action or comment if its closing delimiter is at this position."""
        if trims and self._text.startswith(_TRIMMED_CLOSING, at):
            self._at = self._after_blanks(at + len(_TRIMMED_CLOSING))
            return True
        if plain and self._text.startswith(_CLOSING, at):
            self._at = at + len(_CLOSING)
            return True
        return False

    def _after_blanks(self, at: int) -> int:
        blanks = _BLANK_RUN.match(self._text, at)
        return blanks.end() if blanks else at

    def _read_action(self) -> None:
        open_parentheses = 0
        while True:
            start = self._after_blanks(self._at)
            spaced = start > self._at
            if self._close(start, trims=spaced):
                if open_parentheses:
                    raise _LexicalError("unclosed left paren", start)
                self.found.append(Token(Kind.CLOSING, _CLOSING, start, spaced))
                return
            token = self._token(start, spaced)
            self.found.append(token)
            self._at = start + len(token.text)
            if token.kind is Kind.LEFT:
                open_parentheses += 1
            elif token.kind is Kind.RIGHT:
                open_parentheses -= 1
                if open_parentheses < 0:
                    raise _LexicalError("unexpected right paren U+0029 ')'", start)

    def _token(self, start: int, spaced: bool) -> Token:
        match = _TOKEN.match(self._text, start)
        if match is None:
            if start == len(self._text):
                raise _LexicalError("unclosed action", start)
            strange = _code_point(self._text[start])
            raise _LexicalError(f"unrecognized character in action: {strange}", start)
        kind = _KINDS[match.lastgroup or ""]
        text = match[0]
        if kind in _WORDS:
            if _AFTER_WORD.match(self._text, match.end()) is None:
                strange = _code_point(self._text[match.end()])
                raise _LexicalError(f"bad character {strange}", start)
            kind = _kind_of_word(kind, text)
        elif kind is Kind.NUMBER:
            following = self._text[match.end() : match.end() + 1]
            is_whole = match["sum"] is None or text.endswith("i")
            if not is_whole or following == "_" or following.isalnum():
                raise _LexicalError(f"bad number syntax: {quote(text + following)}", start)
        elif kind is Kind.OTHER and text in _UNTERMINATED:
            raise _LexicalError(_UNTERMINATED[text], start)
        return Token(kind, text, start, spaced)


def _kind_of_word(kind: Kind, text: str) -> Kind:
    if text in _OWN_KINDS:
        return _OWN_KINDS[text]
    return Kind.KEYWORD if text in _KEYWORDS else kind


def _code_point(character: str) -> str:
    shown = f" '{character}'" if character.isprintable() else ""
    return f"U+{ord(character):04X}{shown}"


class Cursor:
    """The parser's position in the tokens. The last token, `END` or `ERROR`, is repeated."""

    def __init__(self, name: str, text: str) -> None:
        self._name = name
        self._text = text
        found = tokens(text)
        # The last token is repeated, so that `peek_second` always has a token to return.
        self._tokens = [*found, found[-1]]
        self._next = 0
        # `_seen` is the index of the furthest token examined so far. As in Go, an error reports the
        # line of that token.
        self._seen = 0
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
        """Record the start of an action, which errors mention until `leave_action`."""
        self._action = opening.position

    def leave_action(self) -> None:
        """Stop mentioning the last action in errors."""
        self._action = None

    def unexpected(self, token: Token, context: str) -> NoReturn:
        """Reject the template because a token is not allowed in this context."""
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

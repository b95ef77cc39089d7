"""Headers as bytes, as they arrive and as they leave. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

Fields = list[tuple[bytes, bytes]]

# They belong to one connection, not to the message (RFC 9110, section 7.6.1).
_HOP_BY_HOP: Final = frozenset(
    (
        b"connection",
        b"keep-alive",
        b"proxy-authenticate",
        b"proxy-authorization",
        b"proxy-connection",
        b"te",
        b"trailer",
        b"trailers",
        b"transfer-encoding",
        b"upgrade",
    )
)


def value_of(fields: Fields, wanted: bytes) -> bytes | None:
    """The value of the first header of this name, which is given in lower case."""
    for name, value in fields:
        if len(name) == len(wanted) and name.lower() == wanted:
            return value
    return None


def hop_names(fields: Fields) -> frozenset[bytes]:
    """The headers that are for one connection only, those included that it names itself."""
    named = [value for name, value in fields if name.lower() == b"connection"]
    if not named:
        return _HOP_BY_HOP
    words = {word.strip().lower() for value in named for word in value.split(b",")}
    return _HOP_BY_HOP | words


def end_to_end(fields: Fields) -> bytes:
    """The lines of all other headers, sorted by name as Go does it."""
    dropped = hop_names(fields)
    passed = [(name.lower(), name, value) for name, value in fields if name.lower() not in dropped]
    passed.sort(key=lambda field: field[0])
    return b"".join(b"%b: %b\r\n" % (name, value) for _, name, value in passed)


class Headers(Mapping[str, str]):
    """Lines of headers by name, in any case; of several with one name, the first."""

    __slots__ = ("_found", "lines")

    def __init__(self, lines: bytes) -> None:
        self.lines = lines
        self._found: dict[str, str] | None = None  # most answers are not asked for any

    def _by_name(self) -> dict[str, str]:
        if self._found is None:
            self._found = {}
            # As bytes: in a text, parts of UTF-8 characters would count as line ends and spaces.
            for line in self.lines.splitlines():
                name, _, value = line.partition(b":")
                self._found.setdefault(name.lower().decode(), value.strip().decode("latin-1"))
        return self._found

    def get(self, name: str, default: str = "") -> str:  # type: ignore[override]
        """The value of a header; empty if there is none."""
        return self._by_name().get(name.lower(), default)

    def __getitem__(self, name: str) -> str:
        return self._by_name()[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._by_name())

    def __len__(self) -> int:
        return len(self._by_name())

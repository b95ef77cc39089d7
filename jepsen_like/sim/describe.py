"""Frames, requests and responses as one short line each, for `timeline.py` and `page.py`.

Every line is truncated, since values and lists of entries can be of any length.
"""

from typing import Any, Final

from jepsen_like.check.history import Operation, Outcome
from kvraft.core.raft.entry import SnapshotMeta
from kvraft.core.store.request import Op, Request

MAX_CHARS: Final = 120
ENVELOPE: Final = ("to", "sender")  # shown already, as "m1 -> m2"


def frame_kind(frame: object) -> str:
    """The kind of a frame: the name of its class."""
    return type(frame).__name__


def frame_fields(frame: object) -> str:
    """The fields of a frame, without sender, receiver and kind."""
    fields: tuple[str, ...] = getattr(frame, "_fields", ())
    if not fields:
        return shorten(repr(frame))
    named = ((name, getattr(frame, name)) for name in fields if name not in ENVELOPE)
    return shorten(" ".join(_field(name, value) for name, value in named))


def _field(name: str, value: Any) -> str:
    if name == "entries":
        return f"entries {value[0].index}..{value[-1].index}" if value else "no entries"
    if isinstance(value, SnapshotMeta):
        return f"snapshot {value.index} of term {value.term}"
    if isinstance(value, bool):
        return name if value else f"not {name}"
    if isinstance(value, tuple | list):
        return f"{len(value)} {name}"
    return f"{name} {text(value)}"


def operation(one: Operation) -> str:
    if one.request is None:
        return shorten(f"{'quorum ' if one.quorum else ''}get {text(one.node_path)}")
    return request(one.request)


def response(one: Operation) -> str:
    words = [one.outcome.value]
    if one.error:
        words.append(one.error)
    if one.outcome in (Outcome.OK, Outcome.REFUSED) and one.index:
        words.append(f"index {one.index}")
    if one.request is None and one.outcome is Outcome.OK and one.node_value is not None:
        words.append(f"value {text(one.node_value)}")
    return shorten(" ".join(words))


def request(command: Request) -> str:
    words = [Op(command.op).name.lower().replace("_", "-"), text(command.path)]
    if command.value:
        words.append(text(command.value))
    if command.prev_value:
        words.append(f"if {text(command.prev_value)}")
    if command.prev_index:
        words.append(f"if index {command.prev_index}")
    if command.ttl_seconds is not None:
        words.append(f"ttl {command.ttl_seconds}")
    words += [name for name in ("directory", "recursive", "refresh") if getattr(command, name)]
    return shorten(" ".join(words))


def text(part: object) -> str:
    """One value in its most readable form."""
    if isinstance(part, bytes):
        return part.decode("utf-8", "backslashreplace")
    if isinstance(part, Request):
        return request(part)
    if isinstance(part, dict):
        return " ".join(f"{name} {text(value)}" for name, value in part.items())
    return part if isinstance(part, str) else repr(part)


def shorten(words: str) -> str:
    """At most MAX_CHARS, printable, on one line."""
    clean = "".join(char if char.isprintable() else "?" for char in words)
    return clean if len(clean) <= MAX_CHARS else clean[: MAX_CHARS - 3] + "..."

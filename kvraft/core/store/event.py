"""A change of one key, and its JSON document for clients.

One event serves the response to the write, every watcher and the history; its document is built on
first use and cached. Its ttl counts from log time at the write, so the document is the same on
every member and after a restore.

Invariant: after the constructor nothing changes but the cached document. The documents follow
etcd-2.3.8.md, section 5.
"""

from __future__ import annotations

from datetime import date
from typing import Final

from kvraft.core.store.node import EventNode, File
from kvraft.lib.go.json_encoding import escape

_NS: Final = 1_000_000_000
_DAY_NS: Final = 86_400 * _NS
_EPOCH_ORDINAL: Final = date(1970, 1, 1).toordinal()
_MAX64: Final = (1 << 63) - 1


def rfc3339(time_ns: int) -> bytes:
    """Format a time as RFC 3339 in UTC, without trailing zeros in the fraction."""
    days, in_day_ns = divmod(time_ns, _DAY_NS)
    second, fraction_ns = divmod(in_day_ns, _NS)
    day = date.fromordinal(_EPOCH_ORDINAL + days)
    fraction = b""
    if fraction_ns:
        fraction = b"." + (b"%09d" % fraction_ns).rstrip(b"0")
    return b"%s%02d:%02d:%02d%bZ" % (
        day.isoformat().encode() + b"T",
        second // 3600,
        second // 60 % 60,
        second % 60,
        fraction,
    )


def remaining_seconds(expiration_ns: int, now_ns: int) -> int:
    """Return the seconds left, rounded up; for a past expiration, truncated toward zero."""
    left_ns = expiration_ns - now_ns
    if left_ns > 0:
        return (min(left_ns, _MAX64) + _NS - 1) // _NS
    return -(min(-left_ns, _MAX64) // _NS)


def wrap64(number: int) -> int:
    """Wrap a number around as signed 64-bit arithmetic would."""
    return ((number + (1 << 63)) & ((1 << 64) - 1)) - (1 << 63)


SET: Final = b"set"
CREATE: Final = b"create"
UPDATE: Final = b"update"
COMPARE_AND_SWAP: Final = b"compareAndSwap"
DELETE: Final = b"delete"
COMPARE_AND_DELETE: Final = b"compareAndDelete"
EXPIRE: Final = b"expire"


class Event:
    """One successful change of one key."""

    __slots__ = ("_body", "action", "index", "node", "path", "prev", "refresh", "time_ns")

    def __init__(
        self,
        action: bytes,
        path: bytes,
        node: EventNode | None,
        prev: EventNode | None,
        index: int,
        refresh: bool,
        time_ns: int,
    ) -> None:
        self.action = action
        self.path = path
        self.node = node  # after the change; None: removed
        self.prev = prev  # before the change; None: absent, or the action does not show it
        self.index = index  # the store index of this change
        self.refresh = refresh  # only the ttl was renewed: watchers are not notified
        self.time_ns = time_ns  # log time at the change
        self._body: bytes | None = None

    @property
    def created(self) -> bool:
        """True if the key did not exist before: the response to the write is a 201."""
        return self.node is not None and self.prev is None

    @property
    def removed_directory(self) -> bool:
        """True if a directory was removed, and with it everything below."""
        return self.node is None and type(self.prev) is not File

    def identity(self) -> tuple[int, bytes, bytes, bytes]:
        """Return index, action, path and value, for comparisons; cheaper than the document."""
        node = self.node
        return self.index, self.action, self.path, node.value if type(node) is File else b""

    def body(self) -> bytes:
        """The JSON document, newline included."""
        body = self._body
        if body is None:
            key = escape(self.path)
            prev = self.prev
            now_ns = self.time_ns
            body = b'{"action":"%b","node":%b' % (self.action, self._node_json(key))
            if prev is None:
                body += b"}\n"
            else:
                body += b',"prevNode":%b}\n' % _event_node_json(key, prev, now_ns)
            self._body = body
        return body

    def no_value_body(self) -> bytes:
        """The document for a request with `noValueOnSuccess`."""
        return b'{"action":"%b"}\n' % self.action

    def _node_json(self, key: bytes) -> bytes:
        if self.node is not None:
            return _event_node_json(key, self.node, self.time_ns)
        removed = self.prev
        assert removed is not None, "a removal event lacks the removed node"
        # As in etcd, an expired directory is not marked as a directory.
        kind = b',"dir":true' if type(removed) is not File and self.action != EXPIRE else b""
        return b'{"key":"%b"%b,"modifiedIndex":%d,"createdIndex":%d}' % (
            key,
            kind,
            self.index,
            removed.created,
        )


def _event_node_json(key: bytes, node: EventNode, now_ns: int) -> bytes:
    content = b'"value":"%b"' % escape(node.value) if type(node) is File else b'"dir":true'
    expiration_ns = node.expiration_ns
    return b'{"key":"%b",%b%b,"modifiedIndex":%d,"createdIndex":%d}' % (
        key,
        content,
        lifetime_json(expiration_ns, now_ns) if expiration_ns else b"",
        node.modified,
        node.created,
    )


def lifetime_json(expiration_ns: int, now_ns: int) -> bytes:
    """Encode the fields `expiration` and `ttl` of an expiring node, each after a comma."""
    left = remaining_seconds(expiration_ns, now_ns)
    ttl = b',"ttl":%d' % left if left else b""
    return b',"expiration":"%b"%b' % (rfc3339(expiration_ns), ttl)

"""Finds out what the entries of a log have changed, and prints that for `kvraft log`.

The server's replica applies each entry, and this module looks at the store before and after. So a
failed request yields nothing, and a deletion yields the keys that it really removed.

Invariant: nothing is read from the values of auth records, from password hashes or from tokens.
"""

from __future__ import annotations

import json
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import TYPE_CHECKING, Final, NamedTuple

from kvraft.core.auth.model import ROLES, USERS
from kvraft.core.ids import format_id
from kvraft.core.mvcc import messages
from kvraft.core.raft.entry import ConfChangeKind, Entry, EntryKind, decode_conf_change
from kvraft.core.replica.authorization import RECORD_OPS
from kvraft.core.store.node import File, Node
from kvraft.core.store.request import Op, decode_request, op_of
from kvraft.lib import protobuf
from kvraft.lib.quoting import quote, without_credentials
from kvraft.server.bootstrap.replay import apply_next
from kvraft.server.runtime.backup import retry_on_corruption
from kvraft.tools.admin.retained_log import Moment, RetainedLog, Stamp, format_time, undated_note

if TYPE_CHECKING:
    from kvraft.core.mvcc.store import MvccStore
    from kvraft.core.replica.replica import Replica
    from kvraft.core.storage import Files
    from kvraft.core.store.event import Event

RECLAIM_INTERVAL: Final = 64  # entries between two rounds of freeing removed keys and revisions
RECLAIM_NODES: Final = 10_000  # per step; the round goes on until nothing is left

_ROW: Final = "{:>10}  {:<25}  {:<8}  {:<3}  {:<14}  {}"
_HEADER: Final = _ROW.format("RAFT INDEX", "TIME", "USER", "API", "OPERATION", "KEY")
_MEMBER_OPERATIONS: Final[dict[int, str]] = {
    ConfChangeKind.ADD_VOTER: "member add",
    ConfChangeKind.ADD_LEARNER: "member add",
    ConfChangeKind.PROMOTE: "member promote",
    ConfChangeKind.REMOVE: "member remove",
    ConfChangeKind.UPDATE: "member update",
}
_AUTH_OPERATIONS: Final = {
    messages.AUTH_ENABLE: "auth enable",
    messages.AUTH_DISABLE: "auth disable",
    messages.USER_ADD: "user add",
    messages.USER_DELETE: "user delete",
    messages.USER_CHANGE_PASSWORD: "user passwd",
    messages.USER_GRANT_ROLE: "user grant",
    messages.USER_REVOKE_ROLE: "user revoke",
    messages.ROLE_ADD: "role add",
    messages.ROLE_DELETE: "role delete",
    messages.ROLE_GRANT_PERMISSION: "role grant",
    messages.ROLE_REVOKE_PERMISSION: "role revoke",
}


class Query(NamedTuple):
    """The arguments of `kvraft log`."""

    data_dir: str
    wal_dir: str | None = None
    prefix: bytes | None = None  # None: also list the changes that concern no key
    since: Moment | None = None
    until: Moment | None = None
    values: bool = False
    json: bool = False


class Change(NamedTuple):
    """One line of the output; an entry that changes several keys has several."""

    api: str  # "v2" or "v3"; empty for members and an application's commands
    operation: str
    key: bytes | None = None
    value: bytes | None = None  # as written
    detail: str = ""  # safe to print
    user: str = ""
    number: int = 0  # of a key's change: the etcd index in v2, the revision in v3


class _V3Counters(NamedTuple):
    """The parts of the v3 store that a command can change, except for tokens and deadlines."""

    revision: int
    compacted: int
    grants: int
    revocations: int
    auth_revision: int
    alarms: int

    @staticmethod
    def of(v3: MvccStore) -> _V3Counters:
        keyspace, leases = v3.keyspace, v3.leases
        return _V3Counters(
            keyspace.revision,
            keyspace.compacted,
            leases.grants,
            leases.revocations,
            v3.auth.revision,
            len(v3.alarms),
        )


def walk(path: bytes, node: Node) -> Iterator[tuple[bytes, Node]]:
    """Yield a v2 node and all below it, hidden or not, in the order of their names."""
    stack = [(path, node)]
    while stack:
        path, node = stack.pop()
        yield path, node
        children = sorted(node.children.items(), reverse=True)
        stack += [(path.rstrip(b"/") + b"/" + name, child) for name, child in children]


def printable(text: str | bytes) -> str:
    """Return a plain word as it is, and anything else in quotes, with escapes."""
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    is_plain = text.isprintable() and not (" " in text or '"' in text or "\\" in text)
    return text if text and is_plain else quote(text)


class ChangeFinder:
    """Applies entries to a replica, and reports their changes."""

    def __init__(self, replica: Replica, prefix: bytes | None) -> None:
        self._replica = replica
        self._keys_only = prefix is not None
        self._prefix = prefix or b""
        self._v2_prefix = b"/" + self._prefix.removeprefix(b"/")  # as clients may leave it out
        self._found: list[Change] = []
        replica.store.on_event = self._on_v2_event

    def apply(self, entry: Entry) -> list[Change]:
        """Apply the next entry, and return those of its changes that match the prefix."""
        replica, store = self._replica, self._replica.store
        self._found = []
        if entry.index % RECLAIM_INTERVAL == 0:
            while store.reclaim(RECLAIM_NODES):
                pass
        op = op_of(entry.data) if entry.kind == EntryKind.NORMAL else 0
        if op == Op.V3 and store.v3 is not None:
            return self._apply_v3(entry, store.v3)
        if self._keys_only or not (entry.kind or op in RECORD_OPS or op == Op.COMMAND):
            apply_next(replica, entry)
            return self._found
        index, membership, had_auth = store.index, replica.core.membership, store.is_auth_enabled()
        apply_next(replica, entry)
        if op == Op.COMMAND:
            return [Change("", "command", detail="for the application's state machine")]
        if (index, membership) == (store.index, replica.core.membership):
            return []
        if entry.kind == EntryKind.CONFIG:
            return [self._member_change(entry)]
        if had_auth != store.is_auth_enabled():
            return [Change("v2", "auth disable" if had_auth else "auth enable")]
        return _v2_auth_changes(entry)

    def _on_v2_event(self, event: Event, removed: Node | None) -> None:
        operation = "refresh" if event.refresh else event.action.decode()
        prefix, node = self._v2_prefix, event.node
        if removed is None or type(removed) is File:
            is_file = type(removed or node) is File
            if (event.path if is_file else event.path + b"/").startswith(prefix):
                value, detail = (node.value if type(node) is File else None), ""
                if not is_file:
                    detail = "directory"
                self._found.append(
                    Change("v2", operation, event.path, value, detail, "", event.index)
                )
        elif event.path.startswith(prefix) or prefix.startswith(event.path + b"/"):
            below = f"with {printable(event.path)}"
            for path, each in walk(event.path, removed):
                if (path if type(each) is File else path + b"/").startswith(prefix):
                    detail = "directory" if each is removed else below
                    self._found.append(Change("v2", operation, path, None, detail, "", event.index))

    def _member_change(self, entry: Entry) -> Change:
        change = decode_conf_change(entry.data)
        words = [format_id(change.member)]
        if member := self._replica.members.get(change.member):
            words += [printable(without_credentials(url)) for url in member.peer_urls]
        return Change("", _MEMBER_OPERATIONS[change.kind], detail=" ".join(words))

    def _apply_v3(self, entry: Entry, v3: MvccStore) -> list[Change]:
        old_revision = v3.keyspace.revision
        before = None if self._keys_only else _V3Counters.of(v3)
        apply_next(self._replica, entry)
        revision = v3.keyspace.revision
        records = [
            record
            for batch in v3.keyspace.changes(old_revision + 1, revision)
            for record in batch
            if record.key.startswith(self._prefix)
        ]
        if not records and (before is None or before == _V3Counters.of(v3)):
            return []
        payload = decode_request(entry.data)[1].value
        command = protobuf.decode(messages.Command, payload, len(payload), protobuf.MAX_DEPTH + 1)
        user = (command.caller or messages.ANONYMOUS).name
        operation, detail = _describe_command(command)
        found = []
        if before is not None and before.alarms != len(v3.alarms):
            operation = "alarm" if before.alarms < len(v3.alarms) else "alarm disarm"
            found.append(Change("v3", operation, detail="NOSPACE", user=user))
        elif before is not None and operation:
            found.append(Change("v3", operation, detail=detail, user=user))
        removal = "delete" if command.expire is None else "expire"
        for record in records:
            value = record.value if record.version else None
            action = "put" if record.version else removal
            found.append(Change("v3", action, record.key, value, detail, user, revision))
        return found


def _v2_auth_changes(entry: Entry) -> list[Change]:
    """Describe the write of a record, if that is a user or a role."""
    request = decode_request(entry.data)[1]
    verb = "delete" if request.op == Op.DELETE_RECORD else "add" if request.directory else "update"
    return [
        Change("v2", f"{kind} {verb}", detail=printable(request.path.removeprefix(directory)))
        for kind, directory in (("user", USERS), ("role", ROLES))
        if request.path.startswith(directory)
    ]


def _describe_command(command: messages.Command) -> tuple[str, str]:
    """Return a v3 command's operation and detail; no operation if it only changes keys."""
    if command.grant is not None:
        return "lease grant", f"lease {command.grant.id:016x}, TTL {command.grant.ttl}s"
    if command.revoke is not None:
        return "lease revoke", f"lease {command.revoke.id:016x}"
    if command.expire is not None:
        return "lease expire", f"lease {command.expire.id:016x}"
    if command.compaction is not None:
        return "compact", f"revision {command.compaction.revision}"
    if (auth := command.auth) is not None:
        words = [printable(name) for name in (auth.user, auth.role) if name]
        if auth.permission is not None:
            words += map(printable, filter(None, (auth.permission.key, auth.permission.range_end)))
        return _AUTH_OPERATIONS[auth.action], " ".join(words)
    if command.delete_range is not None and command.delete_range.range_end:
        return "", f"range from {printable(command.delete_range.key)}"
    return "", "" if command.txn is None else "txn"


def _text_line(entry: Entry, stamp: Stamp, change: Change) -> str:
    time = "unknown" if stamp.time is None else format_time(stamp.time)
    if stamp.time is not None and stamp.time_of(entry) is None:
        time = f">{time}"
    subject = change.detail
    if change.key is not None:
        number = f"{'revision' if change.api == 'v3' else 'etcd index'} {change.number}"
        value = "" if change.value is None else f" = {printable(change.value)}"
        subject = f"{printable(change.key)}{value}  ({', '.join(filter(None, (number, subject)))})"
    user = printable(change.user) if change.user else "-"
    row = _ROW.format(entry.index, time, user, change.api or "-", change.operation, subject)
    return row.rstrip(" ")


def _json_line(entry: Entry, stamp: Stamp, change: Change) -> str:
    document: dict[str, object] = {"index": entry.index, "time": None}
    if stamp.time is not None:
        document["not_before" if stamp.time_of(entry) is None else "time"] = format_time(stamp.time)
    document |= {"user": change.user or None, "api": change.api or None}
    document["operation"] = change.operation
    for name, data in (("key", change.key), ("value", change.value)):
        if data is not None:
            document[name] = text = data.decode("utf-8", "replace")
            if text.encode() != data:
                document[f"{name}_base64"] = b64encode(data).decode()
    if change.number:
        document["revision" if change.api == "v3" else "etcd_index"] = change.number
    if change.detail:
        document["detail"] = change.detail
    return json.dumps(document, separators=(",", ":"))


class Listing:
    """One run of `kvraft log`. If the member purges a file meanwhile, it continues after that."""

    def __init__(self, files: Files, query: Query, progress: Callable[[str], None]) -> None:
        self._files, self._query, self._progress = files, query, progress
        self._position: int | None = None  # the last entry that was examined
        self._last_listed = 0  # the index of the last change that was printed
        self._last_deletion = 0  # among those; it is the most likely mistake
        self._notes: list[str] = []

    def write(self) -> list[str]:
        """Write the changes to standard output, and return notes for the user.

        Raises Corrupt, ForeignData, DiskFailed or OSError.
        """
        log = retry_on_corruption(self._write_rest)
        notes = [*dict.fromkeys(log.remarks), *self._notes, log.describe()]
        index = self._last_deletion or self._last_listed
        if not index:
            notes.insert(0, "no changes found")
        elif index > log.first and not self._query.json:
            change = "the last deletion" if self._last_deletion else "the last of these changes"
            notes.append(
                f"to save the store as it was just before {change}, run kvraft backup with "
                f"--until {index - 1}"
            )
        return notes

    def _write_rest(self) -> RetainedLog:
        query, before = self._query, self._query.since
        if before is not None:
            before = before - 1 if isinstance(before, int) else before - timedelta(microseconds=1)
        moments = before, query.until
        log = RetainedLog(self._files, query.data_dir, query.wal_dir, moments, self._progress)
        after = self._position or (0 if before is None else log.index_at(before))
        last = log.last if query.until is None else min(log.last, log.index_at(query.until))
        replica, entries = log.open(after, last)
        if self._position is not None and self._position < replica.applied_index:
            span = f"{self._position + 1} to {replica.applied_index}"
            self._notes.append(f"warning: raft index {span} was purged before it could be read")
        finder = ChangeFinder(replica, query.prefix)
        for entry, stamp in entries:
            changes = finder.apply(entry)
            if entry.index > after:
                for change in changes:
                    self._print(entry, stamp, change)
                self._position = entry.index
        if query.until is not None and (count := log.undated_after(query.until)):
            self._notes.append(undated_note(count))
        return log

    def _print(self, entry: Entry, stamp: Stamp, change: Change) -> None:
        if not self._query.values and change.value is not None:
            change = change._replace(value=None)
        self._progress("")  # both streams may be the same terminal
        if not (self._last_listed or self._query.json):
            sys.stdout.write(_HEADER + "\n")
        self._last_listed = entry.index
        if change.operation == "delete" and change.key is not None:
            self._last_deletion = entry.index
        line = _json_line if self._query.json else _text_line
        encoding = sys.stdout.encoding or "utf-8"  # it may lack a key's characters
        text = line(entry, stamp, change).encode(encoding, "backslashreplace").decode(encoding)
        sys.stdout.write(text + "\n")

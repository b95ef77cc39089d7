"""Finds out what the entries of a log have changed, and prints that for `kvraft log`.

The server's replica applies each entry, and this module looks at the store before and after. So a
failed request yields nothing, and a deletion yields the keys that it really removed.

Invariant: nothing is read from the values of auth records, from password hashes or from tokens.
"""

import json
import shlex
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Final, NamedTuple

from kvraft.core.auth.model import ROLES, USERS
from kvraft.core.ids import format_id
from kvraft.core.mvcc import messages
from kvraft.core.raft.entry import ConfChangeKind, Entry, EntryKind, decode_conf_change
from kvraft.core.replica.authorization import RECORD_OPS
from kvraft.core.store.node import File, Node
from kvraft.core.store.request import Op, decode_request, is_v3_put_or_renewal, op_of
from kvraft.lib import protobuf
from kvraft.lib.quoting import quote, without_credentials
from kvraft.server.bootstrap.replay import apply_next
from kvraft.server.runtime.backup import retry_on_corruption
from kvraft.tools.admin.entry_times import Batch, Cutoff, Moment, Stamp, format_span, format_time
from kvraft.tools.admin.retained_log import RetainedLog
lazy from kvraft.core.mvcc.store import MvccStore
lazy from kvraft.core.replica.replica import Replica
lazy from kvraft.core.storage import Files
lazy from kvraft.core.store.event import Event

# Deletions that are further apart than this count as separate runs; see `_Deletions`. The limit is
# long enough that commands typed by hand stay in one run.
MAX_DELETION_PAUSE: Final = timedelta(minutes=1)
# `_Deletions` remembers at most this many written keys and as many deleted keys, which take about
# 10 MB each. A run of deletions ends when more keys than this have been written.
MAX_WRITTEN_KEYS: Final = 100_000
# A warning names at most this many keys. The listing shows all of them.
MAX_NAMED_KEYS: Final = 5

_DELETIONS: Final = ("delete", "compareAndDelete")
_ROW: Final = "%10s  %-25s  %-8s  %-3s  %-14s  %s"
_HEADER: Final = _ROW % ("RAFT INDEX", "TIME", "USER", "API", "OPERATION", "KEY")
_JSON: Final = json.JSONEncoder(separators=(",", ":"), check_circular=False)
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
    # If `prefix` is None, changes that concern no key are listed too.
    prefix: bytes | None = None
    since: Moment | None = None
    until: Moment | None = None
    values: bool = False
    json: bool = False


class Change(NamedTuple):
    """One line of the output; an entry that changes several keys has several."""

    # `api` is "v2" or "v3". It is empty for membership changes and an application's commands.
    api: str
    operation: str
    key: bytes | None = None
    value: bytes | None = None  # as written
    detail: str = ""  # safe to print
    user: str = ""
    # If a key has changed, `number` is the etcd index in v2, or the revision in v3.
    number: int = 0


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
        # A v2 path begins with a slash, which users may omit.
        self._v2_prefix = b"/" + self._prefix.removeprefix(b"/")
        self._found: list[tuple[int, Change]] = []

    def apply(self, entries: list[Entry]) -> list[tuple[int, Change]]:
        """Apply the next entries; return the changes that match the prefix, with their indices."""
        self._replica.store.on_event = self._on_v2_event
        self._found, done = [], 0
        # The store reports the changes of v2 keys. Other entries need a look before and after.
        ops = {int(Op.V3)} if self._keys_only else {*RECORD_OPS, int(Op.V3), int(Op.COMMAND)}
        for position, entry in enumerate(entries):
            if entry.kind or (op_of(entry.data) in ops and not self._misses_prefix(entry.data)):
                if done < position:
                    apply_next(self._replica, entries[done:position])
                for change in self._apply_alone(entry):
                    self._found.append((entry.index, change))
                done = position + 1
        if done < len(entries):
            apply_next(self._replica, entries[done:])
        return self._found

    def _misses_prefix(self, data: bytes) -> bool:
        """True for a v3 entry that cannot change a key with the prefix, judged without decoding."""
        return self._prefix not in data and is_v3_put_or_renewal(data)

    def _apply_alone(self, entry: Entry) -> list[Change]:
        replica, store = self._replica, self._replica.store
        op = 0 if entry.kind else op_of(entry.data)
        if op == Op.V3 and store.v3 is not None:
            return self._apply_v3(entry, store.v3)
        index, membership, had_auth = store.index, replica.core.membership, store.is_auth_enabled()
        apply_next(replica, [entry])
        if self._keys_only:
            return []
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
        prefix, node = self._v2_prefix, event.node
        if removed is None or type(removed) is File:
            if type(removed or node) is File:
                if event.path.startswith(prefix):
                    self._add_v2(event, event.path, node.value if type(node) is File else None, "")
            elif (event.path + b"/").startswith(prefix):
                self._add_v2(event, event.path, None, "directory")
        elif event.path.startswith(prefix) or prefix.startswith(event.path + b"/"):
            below = f"with {printable(event.path)}"
            for path, each in walk(event.path, removed):
                if (path if type(each) is File else path + b"/").startswith(prefix):
                    self._add_v2(event, path, None, "directory" if each is removed else below)

    def _add_v2(self, event: Event, path: bytes, value: bytes | None, detail: str) -> None:
        operation = "refresh" if event.refresh else event.action.decode()
        change = Change("v2", operation, path, value, detail, "", event.index)
        self._found.append((self._replica.applied_index, change))

    def _member_change(self, entry: Entry) -> Change:
        change = decode_conf_change(entry.data)
        words = [format_id(change.member)]
        if member := self._replica.members.get(change.member):
            words += [printable(without_credentials(url)) for url in member.peer_urls]
        return Change("", _MEMBER_OPERATIONS[change.kind], detail=" ".join(words))

    def _apply_v3(self, entry: Entry, v3: MvccStore) -> list[Change]:
        old_revision = v3.keyspace.revision
        before = None if self._keys_only else _V3Counters.of(v3)
        apply_next(self._replica, [entry])
        revision = v3.keyspace.revision
        records = [
            record
            for batch in v3.keyspace.changes(old_revision + 1, revision)
            for record in batch
            if record.key.startswith(self._prefix)
        ]
        if not records and (before is None or before == _V3Counters.of(v3)):
            return []
        payload = decode_request(entry.data)[1].command_bytes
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
    name, write = request.record_name, "add" if request.must_be_new else "update"
    verb = "delete" if request.op == Op.DELETE_RECORD else write
    return [
        Change("v2", f"{kind} {verb}", detail=printable(name.removeprefix(directory)))
        for kind, directory in (("user", USERS), ("role", ROLES))
        if name.startswith(directory)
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


_format_time: Final = lru_cache(maxsize=1)(format_time)  # many lines share a stamp


def _text_line(entry: Entry, stamp: Stamp, change: Change, values: bool) -> str:
    time = "unknown" if stamp.time is None else _format_time(stamp.time)
    if stamp.time is not None and stamp.time_of(entry) is None:
        time = f">{time}"
    api, operation, key, value, subject, user, number = change
    if key is not None:
        written = f" = {printable(value)}" if values and value is not None else ""
        unit, detail = "revision" if api == "v3" else "etcd index", subject and f", {subject}"
        subject = f"{printable(key)}{written}  ({unit} {number}{detail})"
    row = _ROW % (
        entry.index,
        time,
        printable(user) if user else "-",
        api or "-",
        operation,
        subject,
    )
    return row.rstrip(" ")


def _json_line(entry: Entry, stamp: Stamp, change: Change, values: bool) -> str:
    document: dict[str, object] = {"index": entry.index, "time": None}
    if stamp.time is not None:
        name = "not_before" if stamp.time_of(entry) is None else "time"
        document[name] = _format_time(stamp.time)
    document["user"], document["api"] = change.user or None, change.api or None
    document["operation"] = change.operation
    for name, data in (("key", change.key), ("value", change.value if values else None)):
        if data is not None:
            document[name] = text = data.decode("utf-8", "replace")
            if text.encode() != data:
                document[f"{name}_base64"] = b64encode(data).decode()
    if change.number:
        document["revision" if change.api == "v3" else "etcd_index"] = change.number
    if change.detail:
        document["detail"] = change.detail
    return _JSON.encode(document)


class _Deletions:
    """The last run of listed deletions, which is the most likely mistake.

    The state before its first deletion has each deleted key with its last value. So the deletion of
    a rewritten key begins a new run, even within one mistake.
    """

    def __init__(self) -> None:
        # `first` and `last` are the raft indices of the run's first and last deletion.
        # `count` is the number of its entries that delete keys.
        self.first = self.last = self.count = 0
        # `_time` is the time of the last deletion.
        self._time: datetime | None = None
        # `_written` has the keys that were written since the run began. It is None outside a run.
        self._written: set[bytes] | None = None
        # `_missing` maps deleted keys that were not written again to the raft index of their
        # deletion. A pause longer than `MAX_DELETION_PAUSE` clears it.
        self._missing: dict[bytes, int] = {}

    def see(self, index: int, time: datetime | None, key: bytes, operation: str) -> None:
        written = self._written
        if operation not in _DELETIONS:
            self._missing.pop(key, None)
            if written is not None and operation not in ("expire", "refresh"):
                written.add(key)
                if len(written) > MAX_WRITTEN_KEYS:
                    self._written = None
            return
        is_late = time and self._time and abs(time - self._time) > MAX_DELETION_PAUSE
        if written is None or key in written or is_late:
            self.first, self.last, self.count, self._written = index, index, 1, set()
        self.count += index != self.last
        self.last, self._time = index, time
        if is_late:
            self._missing.clear()
        if len(self._missing) < MAX_WRITTEN_KEYS:
            self._missing[key] = index

    def omissions(self) -> list[str]:
        """Return a warning if keys that were deleted just before the run are still missing."""
        keys = [key for key, index in self._missing.items() if index < self.first]
        if not keys:
            return []
        names = ", ".join(map(printable, keys[:MAX_NAMED_KEYS]))
        if len(keys) > MAX_NAMED_KEYS:
            names += f" and at least {len(keys) - MAX_NAMED_KEYS} more"
        span = format_span(self._missing[keys[0]], self._missing[keys[-1]])
        warning = (
            f"warning: the command below leaves out the earlier deletion of {names} ({span}); to"
            f" recover that too, repeat these steps with kvraft log --until {self.first - 1}"
        )
        return [warning]

    def end_run(self) -> None:
        self._written = None


class Listing:
    """One run of `kvraft log`. If the member purges a file meanwhile, it continues after that."""

    def __init__(self, files: Files, query: Query, progress: Callable[[str], None]) -> None:
        self._files, self._query, self._progress = files, query, progress
        self._position = 0  # the last entry that was examined
        # `_last_listed` is the raft index of the last change that was printed.
        self._last_listed = 0
        self._deletions = _Deletions()
        self._notes: list[str] = []

    def write(self) -> list[str]:
        """Write the changes to standard output, and return notes for the user.

        Raises Corrupt, ForeignData, DiskFailed or OSError.
        """
        log = retry_on_corruption(self._write_rest)
        notes = [*dict.fromkeys([*log.remarks, *self._notes]), log.describe()]
        index = self._deletions.first or self._last_listed
        if not index:
            notes.insert(0, "no changes found")
        elif log.covers(index - 1) and not self._query.json:
            notes += [*self._deletions.omissions(), self._hint(index)]
        return notes

    def _hint(self, index: int) -> str:
        query, deletions = self._query, self._deletions
        change = "the last deletion" if deletions.count else "the last of these changes"
        if deletions.count > 1:
            change = f"the last {deletions.count} deletions ({format_span(index, deletions.last)})"
        out = f"before-{index}.backup" if self._files.exists("before.backup") else "before.backup"
        words = ["kvraft", "backup", "--data-dir", query.data_dir]
        words += ["--wal-dir", query.wal_dir] if query.wal_dir else []
        words += ["--out", out, "--until", str(index - 1)]
        return f"to save the store as it was just before {change}, run:\n    {shlex.join(words)}"

    def _write_rest(self) -> RetainedLog:
        query, resumed_at = self._query, self._position
        log = RetainedLog(self._files, query.data_dir, query.wal_dir, self._progress)
        if query.since is None and query.until is None and not resumed_at:
            after, last, batches = 0, log.last, log.replay_all()
        else:
            after, last = self._find_limits(log)
            after = max(after, resumed_at)
            batches = log.replay(after, last)
        for replica, batch in batches:
            changes = ChangeFinder(replica, query.prefix).apply(batch.entries)
            if batch.last <= after:
                continue
            if batch.first > self._position + 1:
                self._deletions.end_run()
                if self._position == resumed_at > 0:
                    span = format_span(resumed_at + 1, batch.first - 1)
                    self._notes.append(f"warning: {span} was purged before it could be read")
            self._print(batch, [found for found in changes if found[0] > after])
            self._position = batch.last
        self._notes += [f"warning: {gap}" for gap in log.gaps(after, last)]
        if log.last < log.last_request and last >= log.last:
            self._notes.append(
                f"omitted {format_span(log.last + 1, log.last_request)}, which this member has not "
                "recorded as committed; if it is stopped, start it or try another member"
            )
        return log

    def _find_limits(self, log: RetainedLog) -> tuple[int, int]:
        """Return the index after which the listing begins, and its last index."""
        since, until = self._query.since, self._query.until
        begin = Cutoff(since, inclusive=False) if isinstance(since, datetime) else (since or 1) - 1
        end = Cutoff(until) if isinstance(until, datetime) else log.last if until is None else until
        log.survey(limit for limit in (begin, end) if isinstance(limit, Cutoff))
        self._notes += [
            f"warning: {hint}" for hint in map(log.unix_time_hint, (since, until)) if hint
        ]
        if isinstance(begin, Cutoff):
            self._notes += begin.setback_warnings()
            begin = begin.certain_index
        if isinstance(end, Cutoff):
            self._notes += log.doubts(end)
            self._notes += [f"warning: {gap}" for gap in log.gaps(end.index, end.next_index)]
            end = end.index
        return begin, end

    def _print(self, batch: Batch, changes: list[tuple[int, Change]]) -> None:
        if not changes:
            return
        query = self._query
        lines = [] if self._last_listed or query.json else [_HEADER]
        line = _json_line if query.json else _text_line
        for index, change in changes:
            stamp = batch.stamp_at(index)
            lines.append(line(batch.entries[index - batch.first], stamp, change, query.values))
            if change.key is not None:
                self._deletions.see(index, stamp.time, change.key, change.operation)
        self._last_listed = changes[-1][0]
        # Clear the progress line, because stdout and stderr may be the same terminal.
        self._progress("")
        sys.stdout.write("\n".join([*lines, ""]))

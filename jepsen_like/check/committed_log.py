"""The one log that all members must have applied, with the model that follows it.

Members report each entry they apply. The first report of an index fixes the entry and applies it to
the model; every later report must have the same entry. So two members that apply different entries,
a member that skips one or applies one twice after a restart, and an entry that changes after it was
applied anywhere are all found at the step where it happens.
"""

import zlib
from collections.abc import Callable, Iterable, Sequence

from jepsen_like.base import Violation
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.model import Change, Model, Rejection
from jepsen_like.check.responses import sweep
from kvraft.core.raft.entry import ConfChange, ConfChangeKind, Entry, EntryKind, decode_conf_change
from kvraft.core.replica import membership
from kvraft.core.store.request import Op, Request, decode_request


class Tally:
    """A `kvraft.core.store.machine.Machine` whose state depends on every command and its order.

    A lost, repeated or reordered command therefore shows in every later result.
    """

    def __init__(self) -> None:
        # The state is the number of commands, and a checksum over all of them.
        self.state: tuple[int, int] = (0, 0)

    def apply(self, command: bytes, index: int) -> tuple[int, int]:
        count, checksum = self.state
        self.state = count + 1, zlib.crc32(command, checksum)
        return self.state

    def snapshot(self) -> list[bytes]:
        return [b"%d %d" % self.state]

    def restore(self, parts: Iterable[bytes]) -> None:
        count, checksum = b"".join(parts).split()
        self.state = int(count), int(checksum)


def check_commands(commands: Iterable[Operation], agreed: CommittedLog) -> None:
    """Each command was applied once if acknowledged, never if it failed, and in real-time order.

    An acknowledged operation has the command's log index as its `index`, and the machine's result
    as its `action`. Raises Violation.
    """
    completed = []
    for operation in commands:
        found = agreed.by_tag.get(operation.tag, [])
        if len(found) > 1 or (found and operation.outcome is Outcome.FAILED):
            raise Violation(f"applied {len(found)} times: {operation.describe()}")
        if operation.outcome is not Outcome.OK:
            continue
        reported = (operation.index, operation.action)
        if not found or reported != (found[0].entry.index, repr(found[0].command_result)):
            raise Violation(
                f"the log has {found and found[0].command_result}: {operation.describe()}"
            )
        completed.append(operation)
    _check_order(completed)


def _check_order(completed: list[Operation]) -> None:
    latest = 0
    for operation, ended in sweep(completed, lambda o: o.invoked_ns, lambda o: o.ended_ns):
        latest = max([latest, *(other.index for other in ended)])
        if operation.index <= latest:
            raise Violation(f"began after another had ended at {latest}: {operation.describe()}")


type Result = Change | Rejection | None


class Applied:
    """One committed entry and its effect."""

    __slots__ = (
        "command_result",
        "at_ns",
        "changes",
        "entry",
        "request",
        "result",
        "store_index",
        "term",
    )

    def __init__(self, entry: Entry, at_ns: int, term: int) -> None:
        """`term`: that of the first member to apply it; a later leader may have committed it."""
        self.entry = entry
        self.at_ns = at_ns
        self.term = term
        self.request: Request | None = None
        self.result: Result = None
        self.command_result: object = None  # of the state machine, to a command
        self.changes: list[Change] = []
        self.store_index = 0


class CommittedLog:
    """All entries that any member has applied, in order."""

    def __init__(self, tag_of: TagOf, now_ns: Callable[[], int] = lambda: 0) -> None:
        self._now_ns = now_ns
        self._tag_of = tag_of
        self.entries: list[Applied] = []
        self.model = Model()
        self.tally = Tally()
        self.by_tag: dict[bytes, list[Applied]] = {}
        self.added: set[int] = set()
        self.removed: set[int] = set()
        # For the request ID of each membership change, this counts the entries that applied it.
        self.changes: dict[int, int] = {}
        self.digests: dict[int, tuple[int, bytes]] = {}  # log index -> member, digest

    def observe(self, member: int, applied: int, entries: Sequence[Entry], term: int = 0) -> None:
        """Record that a member, which had applied up to `applied`, applies `entries` in `term`."""
        for entry in entries:
            if entry.index != applied + 1:
                raise Violation(
                    f"member {member} applies index {entry.index} after index {applied}"
                )
            applied = entry.index
            if applied <= len(self.entries):
                known = self.entries[applied - 1].entry
                if known.term != entry.term or known.data != entry.data:
                    raise Violation(
                        f"member {member} applies {entry} where {known} was applied before"
                    )
            elif applied == len(self.entries) + 1:
                self._append(entry, term)
            else:
                raise Violation(f"member {member} applies {entry} beyond all that was applied")

    def _append(self, entry: Entry, term: int) -> None:
        record = Applied(entry, self._now_ns(), term or entry.term)
        self.entries.append(record)
        if entry.kind == EntryKind.CONFIG:
            self._config(record)
        elif entry.data:
            _, request = decode_request(entry.data)
            record.request = request
            if request.op == Op.COMMAND:
                record.command_result = self.tally.apply(request.command_bytes, entry.index)
            result = execute(self.model, request)
            if isinstance(result, list):
                record.changes = result
            else:
                record.result = result
                if isinstance(result, Change):
                    record.changes = [result]
            tag = self._tag_of(request)
            if tag:
                self.by_tag.setdefault(tag, []).append(record)
        record.store_index = self.model.index

    def _config(self, record: Applied) -> None:
        change = decode_conf_change(record.entry.data)
        context = membership.decode_context(change.context)
        assert context is not None, "no client wrote this context"
        members = membership.members_from_records(self.model.records)
        rejection = None
        if change.kind != ConfChangeKind.PROMOTE:
            rejection = membership.validation_error(members, self._is_removed, change, context)
        if rejection is None:
            self._note_members(change)
            self.changes[context.request] = self.changes.get(context.request, 0) + 1
            for write in membership.record_writes(change, context, self.model.records.get):
                result = execute(self.model, write)
                assert isinstance(result, Change), result
                record.changes.append(result)

    def _note_members(self, change: ConfChange) -> None:
        member = change.member
        if member in self.removed:
            raise Violation(f"{member} rejoins after it was removed: {change}")
        if change.kind in membership.ADD_KINDS:
            self.added.add(member)
        elif change.kind == ConfChangeKind.REMOVE:
            self.removed.add(member)

    def _is_removed(self, member: int) -> bool:
        return membership.removal_record(member) in self.model.records

    def digest(self, member: int, applied: int, digest: bytes) -> None:
        """Compare the digest of a store that has applied exactly `applied` entries."""
        known = self.digests.setdefault(applied, (member, digest))
        if known[1] != digest:
            raise Violation(
                f"at log index {applied} the stores of members {known[0]} and {member} differ"
            )

    def store_index(self, member: int, applied: int, index: int) -> None:
        """Compare the store index of a member that has applied exactly `applied` entries."""
        if applied and self.entries[applied - 1].store_index != index:
            raise Violation(
                f"member {member} has store index {index} at log index {applied}, the model has "
                f"{self.entries[applied - 1].store_index}"
            )


class TagOf:
    """Finds the client's tag in a request: in its value, or in a field without effect."""

    def __call__(self, request: Request) -> bytes:
        """Empty for the server's own requests."""
        if request.op in (Op.SYNC, Op.PUT_RECORD, Op.DELETE_RECORD, Op.CHECK, Op.V3):
            return b""
        return request.value or request.prev_value


def execute(model: Model, request: Request) -> Change | Rejection | list[Change]:
    """Apply one request to the model."""
    op, path, ttl = request.op, request.path, request.ttl_seconds
    value = None if request.directory else request.value
    if op == Op.SET:
        return model.set(path, value, ttl, request.refresh)
    if op == Op.CREATE:
        return model.create(path, value, ttl)
    if op == Op.UPDATE:
        return model.update(path, request.value, ttl, request.refresh)
    if op == Op.COMPARE_AND_SWAP:
        return model.compare_and_swap(
            path, request.value, ttl, request.prev_value, request.prev_index, request.refresh
        )
    if op == Op.DELETE:
        return model.delete(path, request.directory, request.recursive)
    if op == Op.COMPARE_AND_DELETE:
        return model.compare_and_delete(path, request.prev_value, request.prev_index)
    if op == Op.CREATE_IN_ORDER:
        return model.in_order(path, value, ttl)
    if op == Op.SYNC:
        return model.sync(request.time_ns)
    if op in (Op.CHECK, Op.COMMAND, Op.V3):
        return []
    if op == Op.PUT_RECORD:
        return model.put_record(request.record_name, request.value, request.must_be_new)
    if op == Op.DELETE_RECORD:
        return model.delete_record(request.record_name, request.deletes_below)
    raise Violation(f"an unknown request was applied: {request}")

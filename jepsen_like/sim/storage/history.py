"""Short histories of a member's storage, a model of their durable state, and the recovery check.

After a power cut during a step, the storage must hold the state from before or after that step.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import StrEnum
from functools import partial
from typing import Final, NamedTuple

from kvraft.core.raft.entry import Entry, EntryKind, HardState, Membership, SnapshotMeta
from kvraft.core.storage import Files, Identity, Recovered, Storage
from kvraft.errors import Corrupt, DiskFull, ForeignData, StorageError

DATA: Final = "/data"
WAL: Final = f"{DATA}/member/wal"
SNAP: Final = f"{DATA}/member/snap"
IDENTITY: Final = Identity(0xA1, 0xC1)
MEMBERS: Final = Membership((0xA1, 0xA2, 0xA3), ())
SEGMENT_BYTES: Final = 1500


class Model(NamedTuple):
    """The durable content of a storage."""

    state: HardState = HardState(1, 0, 1)
    durable_commit: int = 1
    """The commit may have moved on from here without a sync."""
    entries: tuple[Entry, ...] = (Entry(1, 1, int(EntryKind.CONFIG), b"first"),)
    """The log after `floor`, including what a snapshot covers."""
    floor: int = 0
    """A snapshot was received here: nothing before it is known."""
    snapshots: tuple[tuple[SnapshotMeta, tuple[int, ...]], ...] = ()
    """Those recorded, oldest first, with the sizes of their chunks."""

    @property
    def last(self) -> int:
        return self.floor + len(self.entries)

    @property
    def snapshot(self) -> SnapshotMeta | None:
        return self.snapshots[-1][0] if self.snapshots else None

    def admits(self, found: Recovered) -> bool:
        """Whether recovery `found` everything, and needed no older snapshot."""
        return found.snapshot == self.snapshot and not self.difference(found)

    def difference(self, found: Recovered) -> str:
        """How the recovered state differs from this one; empty if it does not."""
        if found.identity != IDENTITY:
            return f"another identity: {found.identity}"
        base = found.snapshot.index if found.snapshot is not None else 0
        if found.snapshot is not None and found.snapshot not in dict(self.snapshots):
            return f"an unknown snapshot: {found.snapshot}"
        if base < self.floor:
            return f"begins at {base}, although a snapshot at {self.floor} replaced that"
        hard = found.hard_state
        if hard[:2] != self.state[:2] or not self.durable_commit <= hard.commit <= max(
            self.state.commit, base
        ):
            return f"{hard} instead of {self.state}"
        expected = self.entries[base - self.floor :]
        if tuple(found.entries) != expected:
            return f"entries {found.entries} instead of {expected}"
        return ""


NEW: Final = Model()
"""The state of a new member."""

BOOTSTRAPPED: Final = Model(
    HardState(1, 0, 3),
    3,
    tuple(Entry(1, i, int(EntryKind.CONFIG), b"member %d" % i) for i in (1, 2, 3)),
)
"""The same with all members in the log."""


# --- the steps: `after` is what one leads to, `run` does it ---------------------------------


class Save(NamedTuple):
    """Entries from `back` before the end on, of the given sizes; then a commit advance."""

    sizes: tuple[int, ...]
    back: int = 0
    new_term: bool = False
    advance: int = 0

    def after(self, model: Model) -> Model:
        term = model.state.term + self.new_term
        first = max(model.last + 1 - self.back, model.state.commit + 1)
        added = tuple(
            Entry(term, first + i, 0, bytes([65 + (first + i) % 26]) * size)
            for i, size in enumerate(self.sizes)
        )
        kept = model.entries[: first - model.floor - 1] + added if added else model.entries
        commit = min(model.state.commit + self.advance, model.floor + len(kept))
        vote = IDENTITY.member_id if self.new_term else model.state.vote
        state = HardState(term, vote, commit)
        return model._replace(state=state, durable_commit=commit, entries=kept)

    def run(self, storage: Storage, model: Model) -> None:
        after = self.after(model)
        added = after.entries[len(after.entries) - len(self.sizes) :]
        storage.save(after.state, list(added), True)


class Commit(NamedTuple):
    """The commit moves on, without a sync."""

    advance: int

    def after(self, model: Model) -> Model:
        commit = min(model.state.commit + self.advance, model.last)
        return model._replace(state=model.state._replace(commit=commit))

    def run(self, storage: Storage, model: Model) -> None:
        storage.save(self.after(model).state, [], False)


class Snapshot(NamedTuple):
    """A snapshot of all that is committed, if there is not one yet."""

    chunks: tuple[int, ...] = (10, 700)

    def meta(self, model: Model) -> SnapshotMeta | None:
        index = model.state.commit
        if model.snapshot is not None and index <= model.snapshot.index:
            return None
        return SnapshotMeta(index, model.entries[index - model.floor - 1].term, MEMBERS)

    def after(self, model: Model) -> Model:
        meta = self.meta(model)
        if meta is None:
            return model
        snapshots = (*model.snapshots, (meta, self.chunks))
        return model._replace(snapshots=snapshots, durable_commit=model.state.commit)

    def run(self, storage: Storage, model: Model) -> None:
        meta = self.meta(model)
        if meta is not None:
            write_snapshot(storage, meta, self.chunks)


class Receive(NamedTuple):
    """A snapshot from a leader of the next term, `ahead` of the commit, replaces the log."""

    ahead: int
    chunks: tuple[int, ...] = (300,)

    def after(self, model: Model) -> Model:
        meta = SnapshotMeta(model.state.commit + self.ahead, model.state.term + 1, MEMBERS)
        state = HardState(meta.term, 0, meta.index)
        snapshots = (*model.snapshots, (meta, self.chunks))
        return Model(state, meta.index, (), meta.index, snapshots)

    def run(self, storage: Storage, model: Model) -> None:
        meta, chunks = self.after(model).snapshots[-1]
        write_snapshot(storage, meta, chunks, received=True)
        storage.adopt_received(meta)


class Decline(NamedTuple):
    """A snapshot is received completely, but Raft no longer needs it."""

    ahead: int

    def after(self, model: Model) -> Model:
        return model

    def run(self, storage: Storage, model: Model) -> None:
        meta = SnapshotMeta(model.state.commit + self.ahead, model.state.term, MEMBERS)
        write_snapshot(storage, meta, (30, 60, 90), received=True)


class Purge(NamedTuple):
    """Remove the files that are not needed any more."""

    snapshots: int = 1
    wals: int = 1

    def after(self, model: Model) -> Model:
        return model

    def run(self, storage: Storage, model: Model) -> None:
        storage.purge(self.snapshots, self.wals)


class Restart(NamedTuple):
    """Stop gracefully; `StepRunner` reopens the storage."""

    def after(self, model: Model) -> Model:
        return model._replace(durable_commit=model.state.commit)

    def run(self, storage: Storage, model: Model) -> None:
        storage.close()


type Step = Save | Commit | Snapshot | Receive | Decline | Purge | Restart

# --- running them -----------------------------------------------------------------------


class StepRunner:
    """Runs the steps of a history on a storage, and tracks the expected state after each."""

    storage: Storage

    def __init__(
        self,
        files: Files,
        segment_bytes: int = SEGMENT_BYTES,
        make_room: Callable[[], None] | None = None,
    ) -> None:
        """`make_room` is called when the disk is full; then the step is repeated."""
        self._files = files
        self._segment_bytes = segment_bytes
        self._make_room = make_room
        self.states: list[Model] = []
        """After each finished step."""
        self.pending: Model | None = None
        """The state that the present step leads to."""

    def run_steps(self, steps: Iterable[Step], first: Model) -> None:
        """Create the member with this content, and run all steps."""
        self._attempt(first, partial(self._create, first))
        for step in steps:
            before = self.states[-1]
            self._attempt(step.after(before), partial(step.run, self.storage, before))
            if isinstance(step, Restart):
                self._attempt(self.states[-1], self._start)

    def _create(self, first: Model) -> None:
        self.storage = create(self._files, first, self._segment_bytes)

    def _start(self) -> None:
        self.storage, found = reopen(self._files, self._segment_bytes)
        assert self.states[-1].admits(found), (self.states[-1], found)

    def _attempt(self, after: Model, action: Callable[[], None]) -> None:
        """A step is pending until it ends without an error."""
        self.pending = after
        try:
            action()
        except DiskFull:
            if self._make_room is None:
                raise
            self._make_room()
            action()
        self.states.append(after)
        self.pending = None


def create(files: Files, first: Model = NEW, segment_bytes: int = SEGMENT_BYTES) -> Storage:
    """A member that holds this."""
    entries = list(first.entries)
    return Storage.create(files, DATA, IDENTITY, entries, first.state, segment_bytes=segment_bytes)


def reopen(files: Files, segment_bytes: int = SEGMENT_BYTES) -> tuple[Storage, Recovered]:
    """Open the storage as a start does."""
    return Storage.open(files, DATA, segment_bytes=segment_bytes)


def run(files: Files, steps: Iterable[Step]) -> tuple[Storage, Model]:
    """All steps, none of which is expected to fail."""
    runner = StepRunner(files)
    runner.run_steps(steps, NEW)
    return runner.storage, runner.states[-1]


def write_snapshot(
    storage: Storage, meta: SnapshotMeta, sizes: Iterable[int], *, received: bool = False
) -> None:
    """A snapshot with chunks of these sizes, of our own or of a leader."""
    writer = storage.snapshot_writer(meta)
    for chunk in chunks(meta, sizes):
        writer.write(chunk)
    if received:
        writer.seal()
    else:
        writer.commit()


def chunks(meta: SnapshotMeta, sizes: Iterable[int]) -> Iterator[bytes]:
    for number, size in enumerate(sizes):
        yield bytes([97 + (meta.index + number) % 26]) * size


# --- the histories ----------------------------------------------------------------------

_SNAPSHOT: Final = Snapshot((30, 60, 90))
_ROUNDS: Final[list[Step]] = [Save((200, 120), advance=2), _SNAPSHOT] * 3

HISTORIES: Final[dict[str, list[Step]]] = {
    # Several segments and no snapshot: all of it is needed.
    "plain": [
        Save((120, 60), advance=1),
        Save((180,), advance=1),
        Save((60, 40), back=1, new_term=True, advance=1),
        Save((200,), advance=1),
        Save((12,), advance=1),
        Save((12,), new_term=True),
    ],
    # Several segments, members in the log, two snapshots, a replaced tail; nothing purged.
    "whole": [
        Save((30,), advance=1),
        Save((200, 40), advance=1),
        Save((50,), back=1, new_term=True, advance=1),
        _SNAPSHOT,
        Save((150, 10), advance=2),
        Save((20,), advance=1),
        _SNAPSHOT,
        Save((90,), advance=1),
        Save((5, 5), new_term=True),
    ],
    # Old segments and snapshots are purged, so the remaining log begins with a snapshot. The save
    # after the purge fills the segment, so the next segment has no snapshot record.
    "purged": [
        *_ROUNDS,
        Purge(),
        Save((200, 150), advance=1),
        Save((40,), advance=1),
    ],
    # A received snapshot has replaced the log.
    "adopted": [
        Save((60, 60), advance=1),
        Receive(40, _SNAPSHOT.chunks),
        Save((30, 30), advance=1),
        _SNAPSHOT,
        Save((8,)),
    ],
    # A segment begins after a log tail that its first record replaces.
    "replaced": [
        Save((60,), advance=1),
        Save((200, 200), new_term=True),
        Save((30, 30), back=2, new_term=True),
        _SNAPSHOT,
        Save((20,), advance=3),
        _SNAPSHOT,
        Save((8,)),
    ],
    # A snapshot that is received but not adopted has no effect, not even on purging.
    "declined": [
        *_ROUNDS,
        Decline(20),
        Purge(),
        Save((8,)),
    ],
}

TORN: Final[list[Step]] = [Save((100,), advance=1), Save((3000, 11000), advance=1)]
"""The last write spans many blocks."""


class RecoveryOutcome(StrEnum):
    WHOLE = "everything found"
    SHORTER = "an earlier end found, as of a write that never arrived"
    REFUSED = "refused"
    NONE = "no member yet"
    WRONG = "WRONG"


class RecoveryResult(NamedTuple):
    outcome: RecoveryOutcome
    reason: str = ""


def check_recovery(
    files: Files, segment_bytes: int, states: Sequence[Model], earlier: int
) -> RecoveryResult:
    """Recover from these files twice, and compare the result with the last `states`.

    The last state is expected; any of the `earlier` states before it counts as SHORTER.
    """
    try:
        storage, found = reopen(files, segment_bytes)
    except StorageError as error:
        if isinstance(error, Corrupt | ForeignData):
            return RecoveryResult(RecoveryOutcome.REFUSED, str(error))
        return RecoveryResult(RecoveryOutcome.WRONG, f"ended with {error!r}")
    except Exception as error:
        return RecoveryResult(
            RecoveryOutcome.WRONG, f"crashed instead of refusing to start: {error!r}"
        )
    result = _compare(storage, found, states, earlier)
    storage.close()
    if result.outcome is RecoveryOutcome.WRONG:
        return result
    try:
        again, same = reopen(files, segment_bytes)
    except StorageError as error:
        return RecoveryResult(RecoveryOutcome.WRONG, f"the second start was refused: {error}")
    again.close()
    if same._replace(repaired=[]) != found._replace(repaired=[]):
        return RecoveryResult(
            RecoveryOutcome.WRONG, f"the second start found {same}, the first {found}"
        )
    return result


def exists(files: Files) -> bool:
    """Whether a member is there; one that is only partly there raises Corrupt."""
    return Storage.exists(files, DATA)


def _compare(
    storage: Storage, found: Recovered, states: Sequence[Model], earlier: int
) -> RecoveryResult:
    reasons = []
    for distance, state in enumerate(reversed(states[-1 - earlier :])):
        reason = difference(storage, found, state)
        if not reason:
            return RecoveryResult(RecoveryOutcome.SHORTER if distance else RecoveryOutcome.WHOLE)
        reasons.append(reason)
    return RecoveryResult(RecoveryOutcome.WRONG, reasons[0])


def difference(storage: Storage, found: Recovered, state: Model) -> str:
    """How the recovered state and snapshot differ from `state`; empty if they do not."""
    reason = state.difference(found)
    if reason or found.snapshot is None:
        return reason
    content = b"".join(chunks(found.snapshot, dict(state.snapshots)[found.snapshot]))
    same = b"".join(storage.read_snapshot(found.snapshot)) == content
    return "" if same else f"unexpected content in {found.snapshot}"

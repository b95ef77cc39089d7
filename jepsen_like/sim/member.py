"""One simulated member: a thin shell around the production replica, storage and store.

The rounds of its work are those of the server, with virtual time in place of a loop and two job
queues in place of two threads. It may be killed between any two steps. Everything that it must not
get wrong is reported to the cluster's agreed log.
Invariants: nothing of an ended process acts in the next one; only the disk survives.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, cast

from jepsen_like.base import MILLISECOND_NS, SECOND_NS, Violation
from jepsen_like.sim import recovery
from jepsen_like.sim.disk import Disk, DiskFiles, DiskQueue, PowerCut
from jepsen_like.sim.state_comparison import StateComparison
from jepsen_like.sim.transfer import Receiver, send_snapshot
from jepsen_like.sim.world import Clock
from kvraft.core.raft import invariants
from kvraft.core.raft.message import InstallSnapshot
from kvraft.core.replica.ready_loop import ReadyLoop
from kvraft.core.store.limits import RECLAIM_SLICE_NODES
from kvraft.errors import Corrupt, DataLost, DiskFailed, DiskFull, StorageError
from kvraft.server.frames import FRAME_NUMBERS, frame_from_wire
from kvraft.server.observer.feeds import Feeds
from kvraft.server.transport.codec import FrameDecoder, FrameEncoder

if TYPE_CHECKING:
    from collections.abc import Sequence

    from jepsen_like.check.committed_log import Tally
    from jepsen_like.sim.cluster import Cluster
    from kvraft.core.raft.entry import Entry, SnapshotMeta
    from kvraft.core.raft.ready import Persist
    from kvraft.core.replica.ready_loop import DiskJob, JobDone, SnapshotError
    from kvraft.core.replica.replica import Frame, Replica, SnapshotJob, Work
    from kvraft.core.storage.datadir import Storage
    from kvraft.errors import DiskFull


class KillableReplica:
    """The replica of a member's process, which may be killed before and after each step."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._replica = member.replica
        self._round = False  # one has begun since the last check

    @property
    def disk_full(self) -> bool:
        return self._replica.disk_full

    @disk_full.setter
    def disk_full(self, full: bool) -> None:
        self._replica.disk_full = full

    def begin_turn(self) -> None:
        self._replica.begin_turn()

    def take_work(self) -> Work | None:
        """Between two rounds everything must be in order; then the next one begins, if any."""
        if self._round:
            self._member.check()
        work = self._replica.take_work()
        self._round = work is not None
        if work is not None:
            self._member.may_be_killed_here()  # as if before the round: nothing of it has left
            self._member.may_be_killed_here()  # with its work in hand
        return work

    def apply(self, committed: list[Entry]) -> None:
        self._member.apply(committed)
        self._member.may_be_killed_here()

    def persisted(self, persist: Persist) -> Sequence[Frame]:
        self._member.may_be_killed_here()
        frames = self._replica.persisted(persist)
        self._member.may_be_killed_here()
        return frames

    def transfer_leadership(self) -> None:
        self._replica.transfer_leadership()

    def snapshot_due(self) -> bool:
        return self._replica.snapshot_due()

    def begin_snapshot(self) -> SnapshotJob:
        self._member.world.faults["snapshot taken"] += 1
        return self._replica.begin_snapshot()

    def snapshot_done(self, meta: SnapshotMeta) -> None:
        self._member.may_be_killed_here()
        self._replica.snapshot_done(meta)

    def snapshot_failed(self) -> None:
        self._replica.snapshot_failed()


class LedgerListener:
    """Keeps the ledger of what the disk has confirmed, and counts what it has refused."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._faults = member.world.faults

    def saving(self, persist: Persist) -> None:
        self._member.cluster.ledger.saving(self._member, persist)

    def saved(self, persist: Persist, took_s: float) -> None:
        self._member.cluster.ledger.saved(self._member, persist)

    def disk_full(self, error: DiskFull | None) -> None:
        if error is not None:
            self._faults["write refused by a full disk"] += 1

    def snapshot_saved(self, meta: SnapshotMeta, took_s: float, encoding_s: float) -> None:
        """A snapshot is durable."""

    def snapshot_deferred(self, error: SnapshotError, *, again: bool) -> None:
        self._faults["snapshot refused by a full disk"] += 1

    def purged(self, paths: list[str]) -> None:
        self._faults["old files removed"] += bool(paths)

    def purge_deferred(self, error: DiskFull) -> None:
        self._faults["removal refused by a full disk"] += 1


FOREVER_NS = 1 << 62
MAX_BUSY_ITERATIONS = 125  # in a row with work left over: this member would never be done
FILES_KEPT = 2  # snapshots, and segments of the log


class Killed(BaseException):
    """The process ends at this point; no production code may handle it."""


class Member:
    def __init__(self, cluster: Cluster, number: int, name: str) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.number = number  # its id
        self.name = name
        self.ordinal = int(name.removeprefix("m"))  # among all members of the run, from 1 on
        self.replica: Replica
        self.storage: Storage
        self.tally: Tally
        self.recovered_commit = 0
        self.cluster_id = 0  # in its data directory
        self.joins = False  # added to a running cluster: begins with an empty log
        self.known: set[int] = set()  # the members that it was told of when it joined
        self.gone = False  # its process has ended for good
        self.rng: random.Random = cluster.world.rng(f"member {name.removeprefix('m')}")
        self.disk = Disk(cluster.world.rng(f"disk {name}"))
        self.clock = Clock(self.world, self.rng, cluster.config.tick_ns, cluster.config.drift)
        self.incarnation = 0  # how often its process has been started
        self.up = False
        self.lost = False  # its disk is damaged and it refused to start
        self.corrupted = False  # its disk; it may still start
        self.steps_until_kill = 0  # 0: it is not going to be killed
        self.only_killed = False  # at the armed disk call the process ends, not the machine
        self.recovery_cuts: list[int] = []  # the next starts end at these disk calls
        self.emptied = False  # its data directory was lost
        self.rolled_back = False  # its data directory is an old one
        self.disk_copy: Disk | None = None
        self.paused = False
        self.slow_disk_ns = 0
        self.receivers: dict[int, Receiver] = {}
        self.feeds: Feeds  # of observers
        self.fed_frames = self.fed_bytes = 0  # what they were sent
        self.sent_frames = self.sent_bytes = 0  # to other members, if frames become bytes
        self.callers: set[int] = set()  # who has called this member in this life
        self.sending_snapshots: set[int] = set()  # to whom
        self.highest_term = 0
        self.comparison = StateComparison(number, cluster.known, cluster.agreed)
        self._encoder = FrameEncoder(FRAME_NUMBERS)
        self._waiting: list[Callable[[], None]] = []

    # --- life ---------------------------------------------------------------------------

    def start(self) -> None:
        """Start the process: recover, or bootstrap at the very first time."""
        if self.up or self.lost or self.gone:
            return
        self.incarnation += 1
        self.clock.wall_offset_ns = self.rng.randint(-200, 200) * MILLISECOND_NS
        self.world.note("member", self.number, "starts, life", self.incarnation)
        self.files = DiskFiles(self.disk)
        if self.recovery_cuts:
            self.disk.cut_after_calls = self.recovery_cuts.pop(0)
        try:
            if not recovery.may_start(self):
                return
            recovery.recover(self)
        except PowerCut:
            self._stopped_at_call("during recovery")
            self.cluster.restart_later(self)
            return
        except Corrupt as error:
            self._start_refused(error)
            return
        except (DiskFull, DiskFailed) as error:
            self.world.fault("start given up on a disk error", self.number, repr(error))
            self.cluster.restart_later(self)
            return
        self.up = True
        self._show()
        self.wal_queue = DiskQueue(self)
        self.snapshot_queue = DiskQueue(self)
        self.receivers = {}
        self.callers = set()
        self.sending_snapshots = set()
        self.feeds = Feeds(self.replica, self.cluster.config.feeds_of_member, self._call_soon)
        self._busy_iterations = 0
        self.rounds = ReadyLoop(
            KillableReplica(self), self.storage, self, LedgerListener(self),
            max_snapshots=FILES_KEPT, max_wals=FILES_KEPT,
        )  # fmt: skip
        self._decoder = FrameDecoder(frame_from_wire)
        self._before = invariants.observe(self.replica.core)
        self._checked: tuple[int, int, Entry | None] = (0, 0, None)
        self._schedule_tick()
        self.enter(self.rounds.purge_regularly, self.work)

    def _start_refused(self, error: Corrupt) -> None:
        if not self.corrupted:
            raise Violation(f"member {self.number} refuses its undamaged disk: {error}")
        self.lost = True
        self.world.fault("damage refused at start", self.number, str(error))

    def lose_disk(self) -> None:
        """The data directory of this member, which is down, is gone."""
        self.disk = Disk(self.world.rng(f"disk {self.name} again"))
        self.corrupted = self.emptied = True

    def roll_back(self) -> None:
        """The data directory of this member, which is down, is replaced by its copy."""
        assert self.disk_copy is not None
        self.disk, self.disk_copy = self.disk_copy, None
        self.corrupted = self.rolled_back = True

    def kill(self) -> None:
        """The process ends; the machine and its page cache stay."""
        if self.up:
            self._ended("killed")
            self.world.fault("process killed", self.number)

    def cut_power(self, calls: int, mode: str, seed: int) -> None:
        """The machine stops; a disk job under way still makes `calls` disk calls.

        `mode` is one of `disk.MODES`; `seed` decides what else is left to chance.
        """
        if not self.up:
            return
        self._ended("power cut")
        rng = random.Random(seed)
        if calls:
            self.disk.cut_after_calls = calls
            queues = [queue for queue in (self.wal_queue, self.snapshot_queue) if queue.busy]
            try:
                if queues:
                    rng.choice(queues).tear()
            except PowerCut:
                self.world.faults["power cut between two disk calls"] += 1
            except (OSError, StorageError):
                self.world.note("the job under way had failed anyway")
        self._power_cut("", mode, rng)

    def _stopped_at_call(self, when: str) -> None:
        if self.only_killed:
            self.world.fault(f"process killed {when}", self.number)
        else:
            self._power_cut(when)

    def _power_cut(self, when: str, mode: str = "", rng: random.Random | None = None) -> None:
        mode = self.disk.power_cut(mode, rng)
        self.world.fault("power cut" + (" " + when if when else ""), self.number, mode)

    def _ended(self, why: str) -> None:
        self.up = False
        if self.world.recorder is not None:
            self.world.recorder.ended(self.number, why)
        self.steps_until_kill = 0
        self.paused = False
        self._waiting.clear()
        self.feeds.close()
        for owner in self.cluster.owners_at(self):
            owner.member_ended()

    def pause(self) -> None:
        """Not scheduled until `resume`; what arrives waits in the sockets."""
        self.paused = True
        if self.world.recorder is not None:
            self.world.recorder.paused(self.number, FOREVER_NS)

    def resume(self) -> None:
        """Scheduled again: take what has waited, in its order."""
        if self.paused and self.world.recorder is not None:
            self.world.recorder.paused(self.number, 0)
        self.paused = False
        waiting, self._waiting = self._waiting, []
        for action in waiting:
            action()

    def defer(self, action: Callable[[], None]) -> bool:
        """If the process is paused now, do `action` once it is resumed."""
        if not self.paused:
            return False
        self._waiting.append(action)
        return True

    # --- the shell around every step ------------------------------------------------------

    def enter(self, *actions: Callable[[], None]) -> bool:
        """Run steps of the process; False if it ended in them."""
        try:
            for action in actions:
                action()
        except Killed:
            self.world.fault("killed between two steps", self.number)
            self._ended("killed between two steps")
        except PowerCut:
            self._ended("killed at a disk call" if self.only_killed else "power cut at a disk call")
            self._stopped_at_call("at a disk call")
        except DataLost as error:
            if not self.rolled_back:
                raise Violation(f"member {self.number}: {error}") from error
            self.world.fault("member with an old directory ended itself", self.number, str(error))
            self._ended("data lost")
            self.lost = True
            return False
        else:
            return self.up
        self.cluster.restart_later(self)
        return False

    def deliver(self, incarnation: int, action: Callable[[], None]) -> None:
        """Run an input and the work that follows from it, unless the process has ended since."""
        if incarnation != self.incarnation or not self.up:
            return
        if not self.paused:
            self.enter(action, self.work)
        else:
            self.defer(partial(self.deliver, incarnation, action))

    def may_be_killed_here(self) -> None:
        """Raises Killed if this is the step of an armed kill."""
        if self.steps_until_kill:
            self.steps_until_kill -= 1
            if not self.steps_until_kill:
                raise Killed

    def accepting(self) -> bool:
        return self.replica.accepting()

    def serve(self) -> None:
        """A client is about to be served: all that was known to be committed must be there, and
        the own addition to the cluster."""
        replica = self.replica
        if replica.applied_index < self.recovered_commit:
            raise Violation(
                f"member {self.number} serves at log index {replica.applied_index}, but knew "
                f"{self.recovered_commit} to be committed when it started"
            )
        if self.number not in replica.members and not replica.is_removed(self.number):
            raise Violation(f"member {self.number} serves before it has learnt that it is one")

    # --- inputs -------------------------------------------------------------------------

    def _schedule_tick(self) -> None:
        incarnation = self.incarnation
        self.world.after(self.clock.next_tick_ns(), partial(self.deliver, incarnation, self._tick))

    def _tick(self) -> None:
        self._schedule_tick()
        self.replica.tick()
        self.rounds.save_commit_index()
        self.replica.store.reclaim(RECLAIM_SLICE_NODES)
        self.feeds.poll()
        self._dial()
        if self.replica.may_leave():
            self.world.fault("removed member left", self.number)
            self.gone = True
            self._ended("left")

    def _dial(self) -> None:
        """Keep connections to all others, as production does; some may not want this member."""
        network, own = self.cluster.network, self.number
        for number in (*self.replica.members, *self.known):
            peer = self.cluster.members.get(number)
            if peer is None or not peer.up or peer.paused:
                continue
            if not (network.connected(own, number) and network.connected(number, own)):
                continue
            peer.callers.add(own)
            if peer.replica.may_report_removal(own):
                notify = partial(self.replica.removal_reported, number)
                self.world.after(MILLISECOND_NS, partial(self.deliver, self.incarnation, notify))

    def receive(self, sender: Member, incarnation: int, sent: bytes | Frame) -> None:
        """One frame from a peer, over a connection that ends with this life."""
        self.deliver(incarnation, partial(self._received, sender, sent))

    def take_snapshot_now(self) -> None:
        """A snapshot before it is due, unless one is under way or nothing has changed."""
        replica = self.replica
        if replica.applied_index > replica.snapshot_index and not replica._snapshot_running:
            self.rounds.take_snapshot()

    def _received(self, sender: Member, sent: bytes | Frame) -> None:
        if self.replica.may_report_removal(sender.number):
            return  # its connection has been cut; when it calls again, it is told why
        frames = self._decoder.feed(sent) if isinstance(sent, bytes) else (sent,)
        for frame in frames:
            self.world.note(self.number, "<-", frame)
            self.replica.receive(cast("Frame", frame))

    # --- work ---------------------------------------------------------------------------

    def work(self) -> None:
        """Do what there is to do; what is left over gets a turn of its own."""
        backlog = self.rounds.work() or self.replica.is_delaying_batch()
        self.feeds.advance()
        if not backlog:
            self._busy_iterations = 0
            return
        self._busy_iterations += 1
        if self._busy_iterations > MAX_BUSY_ITERATIONS:
            raise Violation(f"member {self.number} is busy without end")
        self._call_soon(_nothing)

    def _call_soon(self, call: Callable[[], None]) -> None:
        self.world.after(0, partial(self.deliver, self.incarnation, call))

    def apply(self, committed: list[Entry]) -> None:
        self.comparison.apply(self.replica, committed, self.cluster.config.digest_every, self.tally)

    def _show(self) -> None:
        recorder = self.world.recorder
        if recorder is not None:
            core = self.replica.core
            recorder.state(
                self.number, self.incarnation, core.role.name.lower(), core.term, core.commit,
                self.replica.applied_index, core.log.last, core.log.first,
            )  # fmt: skip

    def check_digest(self) -> None:
        self.comparison.compare_digest(self.replica.applied_index, self.replica.store)

    def check(self) -> None:
        self.cluster.ledger.step(self)
        self._show()
        if not self.cluster.config.check_core:
            return
        core = self.replica.core
        log = core.log
        ends = (log.first, log.last, log.entries[-1] if log.entries else None)
        invariants.check(core, entries=ends != self._checked)
        self._checked = ends  # entries come and go at the ends of a log, nowhere else
        now = invariants.observe(core)
        invariants.check_delta(self._before, now)
        self._before = now

    def send(self, frames: list[Frame]) -> None:
        network, encoded = self.cluster.network, self.cluster.config.encoded
        for frame in frames:
            self.cluster.ledger.sending(self, frame)
            to = frame[0]
            peer = self.cluster.members.get(to)
            if peer is None and to not in self.cluster.agreed.added:
                raise Violation(f"member {self.number} sends to unknown member {to}")
            if peer is None or not self._reaches(peer):
                self._unreachable_soon(to)
                continue
            if type(frame) is InstallSnapshot:
                send_snapshot(self, frame)
                continue
            if not network.connected(self.number, to) and self.rng.random() < 0.2:
                self._unreachable_soon(to)
            sent: bytes | Frame = frame
            if encoded:
                sent = self._encoder.encode([frame])
                self.sent_frames += 1
                self.sent_bytes += len(sent)
            network.send(
                self.number, to, partial(peer.receive, self, peer.incarnation, sent), frame
            )

    def _reaches(self, peer: Member) -> bool:
        """Whether this member knows where the other one is, from the log or from its call."""
        if peer.number in self.replica.members or peer.number in self.known:
            return True
        return peer.up and self.number in peer.replica.members

    def _unreachable_soon(self, to: int) -> None:
        """The transport notices a broken connection a little later."""
        report = partial(self.replica.core.report_unreachable, to)
        self.world.after(5 * MILLISECOND_NS, partial(self.deliver, self.incarnation, report))

    # --- the disk ---------------------------------------------------------------------

    def write_log(self, job: DiskJob, finished: JobDone) -> None:
        self.wal_queue.submit(job, partial(self._job_finished, finished))

    def write_files(self, job: DiskJob, finished: JobDone) -> None:
        self.snapshot_queue.submit(job, partial(self._job_finished, finished))

    def _job_finished(self, finished: JobDone, result: object, error: Exception | None) -> None:
        """If the rounds raise the job's own error, the process has to end."""
        try:
            finished(result, error)
        except (OSError, StorageError) as raised:
            if raised is not error:
                raise
            self.fatal(raised)

    def later(self, seconds: float, call: Callable[[], None]) -> None:
        self.world.after(int(seconds * SECOND_NS), partial(self.deliver, self.incarnation, call))

    def now_s(self) -> float:
        return self.world.now_ns / SECOND_NS

    def sync_latency_ns(self) -> int:
        base_ns = self.rng.randint(MILLISECOND_NS // 10, 3 * MILLISECOND_NS)
        return base_ns + (self.rng.randint(0, self.slow_disk_ns) if self.slow_disk_ns else 0)

    def fatal(self, error: Exception) -> None:
        """Raises Killed."""
        self.world.fault("process ended by a disk error", self.number, repr(error))
        raise Killed


def _nothing() -> None:
    """For a turn that only does the work that is left over."""

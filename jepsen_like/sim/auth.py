"""Users and roles that change while members fail, and the authorization of writes against them.

A write is authorized against the records that its member has applied, however stale. The agreed log
then shows whether these were the records just before the write's entry.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from jepsen_like.base import MILLISECOND_NS, Violation
from jepsen_like.check.model import Change
from kvraft.core.auth.model import GUEST, SWITCH, role_record, user_record
from kvraft.core.auth.permission import record_bit
from kvraft.core.raft.entry import Entry, EntryKind, decode_conf_change
from kvraft.core.replica.membership import decode_context
from kvraft.core.store.request import Request, decode_request
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.member import Member
lazy from kvraft.core.replica.outcomes import ChangeDone, MemberChange
lazy from kvraft.core.replica.proposals import Done
lazy from kvraft.server.api.params import Params

# Each of these sets of records can authorize a write.
BASES: Final = (
    (SWITCH,),
    (SWITCH, role_record(GUEST)),
    (SWITCH, user_record("web"), role_record("app")),
)
RECORDS: Final = BASES[1] + BASES[2][1:]
PASSWORD_MS: Final = 50  # duration of a slow password check


class WriteAuthorizer:
    """An `Authorizer` for one write, which remembers the records that it used."""

    def __init__(self, auth: AuthWorkload, member: Member) -> None:
        self._auth = auth
        self._member = member
        self._incarnation = member.incarnation
        self.records = auth.rng.choice(BASES)
        self.auth_records = sum(map(record_bit, self.records))
        self._read_records()

    def _read_records(self) -> None:
        store = self._member.replica.store
        self.seen = {name: store.get_record(name) for name in self.records}

    def reauthorize(self, request: Request | None, resume: Callable[[], None]) -> None:
        world = self._member.world
        world.faults["write reauthorized"] += 1

        def recheck() -> None:
            self._read_records()
            resume()

        delay_ns = self._auth.rng.choice((0, 0, PASSWORD_MS)) * MILLISECOND_NS
        if delay_ns:
            world.after(delay_ns, partial(self._member.deliver, self._incarnation, recheck))
        else:
            recheck()

    def reauthorize_read(self, path: bytes, params: Params, resume: Callable[[], None]) -> None:
        """Reads are not authorized in the simulator."""
        resume()


class AuthWorkload:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.rng = cluster.world.rng("authority")
        self.stopped = False  # no more changes
        self._authorizers: dict[int, WriteAuthorizer] = {}
        self._changes = 0

    def start(self) -> None:
        """Begin to change users and roles, if the run has any."""
        every_ms = self._cluster.config.auth_every_ms
        if every_ms:
            delay_ns = self.rng.randint(every_ms // 4, 2 * every_ms) * MILLISECOND_NS
            self._cluster.world.after(delay_ns, self._change)

    def _change(self) -> None:
        if self.stopped:
            return
        self.start()
        running = [one for one in self._cluster.running() if one.replica.readiness.accepting()]
        if running:
            self._changes += 1
            member, record = self.rng.choice(running), self.rng.choice(RECORDS)
            request = Request.put_record(record, b"%d" % self._changes)
            member.deliver(
                member.incarnation, partial(self.propose, member, request, lambda _: None)
            )

    def propose(self, member: Member, request: Request, done: Done) -> None:
        """Have a member authorize and propose a write."""
        self._authorized(member, partial(member.replica.propose, request, done))

    def change_members(self, member: Member, change: MemberChange, done: ChangeDone) -> None:
        """Have a member authorize and propose a membership change."""
        self._authorized(member, partial(member.replica.change_membership, change, done))

    def _authorized(self, member: Member, submit: Callable[[WriteAuthorizer | None], None]) -> None:
        if not self._cluster.config.auth_every_ms:
            submit(None)
            return
        authorizer, before = WriteAuthorizer(self, member), member.replica._next_request_id
        submit(authorizer)
        request = member.replica._next_request_id
        # A request that is rejected before it becomes a proposal uses no ID.
        if request != before:
            self._authorizers[request] = authorizer

    def check(self) -> None:
        """Check that each entry was authorized against the records as of its log position."""
        records: dict[bytes, bytes] = {}
        for applied in self._cluster.agreed.entries:
            authorizer = self._authorizers.get(_request_of(applied.entry))
            if authorizer is not None:
                present = {name: records.get(name) for name in authorizer.records}
                if authorizer.seen != present:
                    raise Violation(
                        f"log index {applied.entry.index} was authorized by {authorizer.seen}, "
                        f"but the log before it has {present}"
                    )
            request = applied.request
            if request is not None and request.record_name in RECORDS:
                if isinstance(applied.result, Change):
                    records[request.record_name] = request.value


def _request_of(entry: Entry) -> int:
    """The id of the request that waits for an entry; 0 if there is none."""
    if entry.kind == EntryKind.CONFIG:
        context = decode_context(decode_conf_change(entry.data).context)
        return 0 if context is None else context.request
    return decode_request(entry.data)[0] if entry.data else 0

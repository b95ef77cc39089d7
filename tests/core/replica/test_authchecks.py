"""No write is made that was allowed by users and roles as they were before (see `authchecks`)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from kvraft.core.auth.authversion import BY_GUEST, BY_SWITCH, basis, by_user
from kvraft.core.auth.model import GUEST, SWITCH, User, role_record, user_record
from kvraft.core.raft.core import Role
from kvraft.core.replica.forwarder import Forward
from kvraft.core.replica.outcomes import ChangeKind, MemberChange
from kvraft.core.store.event import Event
from kvraft.core.store.request import Op, Request, decode_request, encode_request, op_of
from kvraft.server.frames import FRAME_NUMBERS, OLD_FIELD_COUNTS, frame_from_wire
from kvraft.server.transport.codec import FrameDecoder, FrameEncoder
from tests.core.replica.replicas import Cluster, Told, led_by_one

GUEST_ROLE = role_record(GUEST)


class Judge:
    """Allows everything while `open`, and notes what it was asked again."""

    def __init__(self, judged_by: int = BY_SWITCH) -> None:
        self.judged_by = judged_by
        self.open = True
        self.asked: list[Request | None] = []
        self.later: list[Callable[[], None]] | None = None

    def judge_again(self, request: Request | None, go_on: Callable[[], None]) -> None:
        self.asked.append(request)
        if self.later is not None:
            self.later.append(go_on)
        elif self.open:
            go_on()

    def judge_read_again(self, path: object, params: object, go_on: Callable[[], None]) -> None:
        raise AssertionError


def put_record(cluster: Cluster, name: bytes, value: bytes = b"true") -> None:
    """Change a record at member 1, and have it committed."""
    told = Told()
    cluster[1].propose(Request(Op.PUT_RECORD, name, value), told)
    cluster.settle()
    assert isinstance(told.outcome, Event)


def write(cluster: Cluster, number: int, judge: Judge, path: bytes = b"/a") -> Told:
    told = Told()
    cluster[number].propose(Request(Op.SET, path, b"v"), told, judge)
    return told


@pytest.mark.parametrize("asked", [1, 2])
def test_a_write_that_was_judged_by_the_newest_records_is_made_at_once(asked: int) -> None:
    cluster = led_by_one()
    put_record(cluster, SWITCH)
    cluster.tick()
    judge = Judge()
    told = write(cluster, asked, judge)
    cluster.tick()
    assert isinstance(told.outcome, Event)
    assert judge.asked == []


def test_a_member_that_was_cut_off_writes_nothing_by_old_records() -> None:
    cluster = led_by_one()
    cluster.isolate(3)
    put_record(cluster, SWITCH)
    judge = Judge()
    told = write(cluster, 3, judge)
    judge.open = False
    cluster.heal()
    cluster.tick(5)
    assert judge.asked == [Request(Op.SET, b"/a", b"v")]
    assert cluster[3].store.get_record(SWITCH) == b"true", "it is asked when it can know better"
    assert told.outcomes == [], "the judge has answered"
    assert [cluster.value(number, b"/a") for number in (1, 2, 3)] == [None] * 3
    assert len(cluster[3].proposals) == 0


def test_the_leaders_own_clients_are_judged_alike(cluster: Cluster) -> None:
    """Its log holds a change that is not committed yet."""
    cluster.isolate(1)
    changed = Told()
    cluster[1].propose(Request(Op.PUT_RECORD, SWITCH, b"true"), changed)
    judge = Judge()
    judge.open = False
    told = write(cluster, 1, judge)
    cluster.settle()
    assert judge.asked == []
    cluster.heal()
    cluster.tick(2)
    assert isinstance(changed.outcome, Event)
    assert len(judge.asked) == 1
    assert told.outcomes == []
    assert cluster.value(1, b"/a") is None


def test_a_judgement_waits_for_the_change_however_slow_the_disks_are(cluster: Cluster) -> None:
    """A judge is not asked again while the records are still the old ones."""
    cluster.slow = {2, 3}
    changed = Told()
    cluster[1].propose(Request(Op.PUT_RECORD, SWITCH, b"true"), changed)
    cluster.settle()
    judge = Judge()
    told = write(cluster, 2, judge)
    cluster.tick(5)
    assert judge.asked == []
    cluster.slow = set()
    for number in (2, 3):
        cluster.write(number)
    cluster.tick(2)
    assert len(judge.asked) == 1
    assert isinstance(changed.outcome, Event)
    assert isinstance(told.outcome, Event)


def test_a_new_leader_trusts_no_judgement_from_before_its_time() -> None:
    """Its inherited log may hold a change that the asking member has not seen."""
    cluster = led_by_one()
    cluster.drop = lambda frame: 3 in frame[:2]
    put_record(cluster, SWITCH)
    judge = Judge()
    told = write(cluster, 3, judge)
    cluster[1].core.transfer_leadership(2)
    cluster.settle()
    assert cluster[2].core.role is Role.LEADER
    judge.open = False
    cluster.heal()
    cluster.tick(5)
    assert len(judge.asked) == 1
    assert told.outcomes == []


@pytest.mark.parametrize(
    ("judged_by", "record", "outdated"),
    [
        (BY_SWITCH, SWITCH, True),
        (BY_SWITCH, GUEST_ROLE, False),
        (BY_GUEST, GUEST_ROLE, True),
        (BY_GUEST, user_record("web"), False),
        (by_user(User("web", roles=("app",))), user_record("web"), True),
        (by_user(User("web", roles=("app",))), role_record("app"), True),
        (by_user(User("web", roles=("app",))), role_record("other"), False),
        (BY_SWITCH, b"/0/version", False),
    ],
)
def test_only_what_was_looked_at_counts(judged_by: int, record: bytes, outdated: bool) -> None:
    cluster = led_by_one()
    cluster.isolate(3)
    put_record(cluster, record)
    judge = Judge(judged_by)
    told = write(cluster, 3, judge)
    cluster.heal()
    cluster.tick(5)
    assert isinstance(told.outcome, Event)
    assert [cluster.value(number, b"/a") for number in (1, 2, 3)] == [b"v"] * 3
    assert len(judge.asked) == outdated


def test_a_change_of_auth_is_the_last_of_its_batch(cluster: Cluster) -> None:
    changed = Told()
    cluster[2].propose(Request(Op.PUT_RECORD, SWITCH, b"true"), changed)
    judge = Judge()
    judge.open = False
    told = write(cluster, 2, judge)
    cluster.tick(5)
    assert isinstance(changed.outcome, Event)
    assert len(judge.asked) == 1
    assert told.outcomes == []


def test_the_programs_own_writes_need_no_judge(cluster: Cluster) -> None:
    cluster.isolate(3)
    put_record(cluster, SWITCH)
    told = cluster.put(3, b"/a")
    cluster.heal()
    cluster.tick(5)
    assert isinstance(told.outcome, Event)


def test_members_are_changed_by_the_newest_records_only(cluster: Cluster) -> None:
    cluster.isolate(3)
    put_record(cluster, SWITCH)
    judge, told = Judge(), Told()
    addition = MemberChange(ChangeKind.ADD, 0, ("http://127.0.0.1:1",))
    cluster[3].change_membership(addition, told, judge)
    judge.open = False
    cluster.heal()
    cluster.tick(5)
    assert judge.asked == [None]
    assert told.outcomes == []
    assert len(cluster[1].members) == 3
    judge.open = True
    cluster.isolate(3)
    put_record(cluster, SWITCH, b"false")
    cluster[3].change_membership(addition, told, judge)
    cluster.heal()
    cluster.tick(5)
    assert judge.asked == [None, None]
    assert told.outcome.peer_urls == ("http://127.0.0.1:1",)


def test_a_write_keeps_its_deadline_while_it_is_judged_again(cluster: Cluster) -> None:
    cluster.isolate(3)
    put_record(cluster, SWITCH)
    judge = Judge()
    judge.later = []
    told = write(cluster, 3, judge)
    cluster.heal()
    cluster.tick(5)
    cluster.isolate(3)
    cluster.tick(60)
    judge.later[0]()
    assert told.outcomes == []
    cluster.tick(10)
    assert told.refusal.definite
    assert len(cluster[3].proposals) == 0


def test_the_first_release_is_sent_what_it_can_read() -> None:
    frame = Forward(1, 2, 3, 4, 5, False, (b"payload",), 6, 7)
    encoder = FrameEncoder(FRAME_NUMBERS, OLD_FIELD_COUNTS)
    (whole,) = FrameDecoder(frame_from_wire).feed(encoder.encode([frame]))
    assert whole == frame
    (old,) = FrameDecoder(lambda _, fields: fields).feed(encoder.encode([frame], whole=False))
    assert old == frame[:7]
    (read,) = FrameDecoder(frame_from_wire).feed(encoder.encode([frame], whole=False))
    assert read == frame._replace(judged_at=0, judged_by=0)


@pytest.mark.parametrize("number", [0, 1, 127, 128, 255, 256, 2**16, 2**32 - 1, 2**32, 2**64 - 1])
def test_the_op_of_a_payload_is_found_without_reading_it(number: int) -> None:
    for op in Op:
        payload = encode_request(number, Request(op, b"/a", b"value"))
        assert op_of(payload) == decode_request(payload)[1].op
    assert op_of(b"") == op_of(b"x") == op_of(b"\x99\xcf") == 0


def test_each_record_has_one_bit_and_the_switch_its_own() -> None:
    bits = {basis(user_record(f"u{number}")) for number in range(2000)}
    assert len(bits) == 63
    assert basis(SWITCH) == BY_SWITCH
    assert BY_SWITCH not in bits
    assert all(bit.bit_count() == 1 and bit < 2**64 for bit in bits)

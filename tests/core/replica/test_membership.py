"""Member records, the validation of changes, and when a removed member may stop."""

import pytest

from kvraft.core.raft.entry import ConfChange, ConfChangeKind
from kvraft.core.replica import membership
from kvraft.core.replica.membership import (
    ELECTIONS_BEFORE_LEAVING,
    TICKS_BEFORE_LEAVING,
    ChangeContext,
    MembershipStatus,
    Removals,
)
from kvraft.core.replica.outcomes import ChangeKind, ChangeRejection, MemberChange, MemberInfo
from kvraft.core.store.store import Store
from tests.core.replica.replicas import ELECTION_TICKS, Cluster, led_by_one

ONE = MemberInfo(0xABC, "one", ("http://a:1", "http://b:2"), ("http://c:3",))
TWO = MemberInfo(0x12, "two", ("http://d:4",), ())


def joined(*members: MemberInfo) -> Store:
    store = Store()
    for member in members:
        apply(store, ConfChangeKind.ADD_VOTER, member)
    return store


def apply(store: Store, kind: ConfChangeKind, member: MemberInfo) -> None:
    context = ChangeContext(member.peer_urls, member.name)
    for write in membership.record_writes(
        ConfChange(kind, member.id, b""), context, store.get_record
    ):
        store.apply(write)


def read(store: Store) -> dict[int, MemberInfo]:
    return membership.members_from_records(store.records())


def test_an_empty_store_has_no_members() -> None:
    assert read(Store()) == {}


def test_members_are_sorted_by_id_and_initially_have_no_client_urls() -> None:
    members = read(joined(ONE, TWO))
    assert list(members.items()) == [(TWO.id, TWO), (ONE.id, ONE._replace(client_urls=()))]


def test_only_a_members_own_record_counts_as_published() -> None:
    store = joined(ONE, TWO)
    store.apply(membership.presumed_v3_record(ONE.id))
    assert not membership.has_published(ONE.id, store.get_record)
    store.apply(membership.publish_record(ONE._replace(name="", client_urls=())))
    assert membership.has_published(ONE.id, store.get_record)
    assert not membership.has_published(TWO.id, store.get_record)


def test_publishing_sets_name_and_client_urls() -> None:
    store = joined(ONE, TWO)
    store.apply(membership.publish_record(ONE))
    assert read(store)[ONE.id] == ONE
    store.apply(membership.publish_record(ONE._replace(name="renamed", client_urls=())))
    assert read(store)[ONE.id] == ONE._replace(name="renamed", client_urls=())


def test_names_need_not_be_ascii() -> None:
    odd = ONE._replace(name='Zoë "the" member\n')
    store = joined(odd)
    store.apply(membership.publish_record(odd))
    assert read(store) == {odd.id: odd}


def test_membership_lookups_are_counted_in_the_get_statistics() -> None:
    store = Store()

    def counted() -> tuple[int, int]:
        membership.count_lookup(store.stats, store.records())
        return store.stats.gets_success, store.stats.gets_fail

    assert counted() == (0, 1)
    apply(store, ConfChangeKind.ADD_VOTER, ONE)
    assert counted() == (1, 2)
    apply(store, ConfChangeKind.ADD_VOTER, TWO)
    assert counted() == (2, 3)
    apply(store, ConfChangeKind.REMOVE, TWO)
    assert counted() == (4, 3)


def test_other_records_are_not_parsed_as_members() -> None:
    store = joined(ONE)
    store.apply(membership.version_record("2.3.0"))
    assert store.get_record(membership.VERSION_RECORD) == b"2.3.0"
    assert list(read(store)) == [ONE.id]


def test_each_record_advances_the_index_without_creating_a_key() -> None:
    store = joined(ONE, TWO)
    store.apply(membership.publish_record(ONE))
    assert store.index == 3
    assert b'"nodes"' not in bytes(store.get_body(b"/", True, True, 0))


def test_removal_deletes_member_records_and_leaves_a_tombstone() -> None:
    store = joined(ONE, TWO)
    store.apply(membership.publish_record(ONE))
    before = store.index
    apply(store, ConfChangeKind.REMOVE, ONE)
    assert store.index == before + 2
    assert list(read(store)) == [TWO.id]
    names = [name for name in store.records() if b"abc" in name]
    assert names == [b"/0/removed_members/abc"] == [membership.removal_record(ONE.id)]


def test_update_advances_the_index_once_and_keeps_the_name() -> None:
    store = joined(ONE)
    moved = ONE._replace(peer_urls=("http://z:1",), client_urls=())
    apply(store, ConfChangeKind.UPDATE, moved._replace(name=""))
    assert (store.index, read(store)) == (2, {ONE.id: moved})


def test_promotion_does_not_advance_the_store_index() -> None:
    store = joined(ONE)
    apply(store, ConfChangeKind.PROMOTE, ONE)
    assert store.index == 1


# --- contexts ----------------------------------------------------------------------------


def test_change_context_round_trips() -> None:
    for context in (
        ChangeContext(),
        ChangeContext(("http://a:1",), "Zoë", 2**63),
        ChangeContext((), "", 7),
    ):
        assert membership.decode_context(membership.encode_context(context)) == context
    assert membership.decode_context(b"") == ChangeContext()


@pytest.mark.parametrize(
    "data",
    [
        b"\xff",
        b"[]",
        b'{"peerURLs":1}',
        b'{"peerURLs":[1]}',
        b'{"name":1}',
        b'{"request":"1"}',
        b'{"request":true}',
        b"[" * 100_000,
    ],
)
def test_invalid_change_context_decodes_to_none(data: bytes) -> None:
    assert membership.decode_context(data) is None


# --- validation --------------------------------------------------------------------------

MEMBERS = {member.id: member for member in (ONE, TWO)}
GONE = 0xDEAD


def validation_error(kind: ConfChangeKind, member: int, *urls: str) -> ChangeRejection | None:
    change = ConfChange(kind, member, b"")
    found = membership.validation_error(
        MEMBERS, lambda one: one == GONE, change, ChangeContext(urls)
    )
    return None if found is None else found.reason


@pytest.mark.parametrize(
    ("kind", "member", "urls", "reason"),
    [
        (ConfChangeKind.ADD_LEARNER, 5, ("http://new:1",), None),
        (ConfChangeKind.ADD_LEARNER, GONE, ("http://new:1",), ChangeRejection.REMOVED_MEMBER),
        (ConfChangeKind.ADD_LEARNER, ONE.id, ("http://a:1",), ChangeRejection.ID_EXISTS),
        (ConfChangeKind.ADD_LEARNER, 5, ("http://new:1", "http://b:2"), ChangeRejection.URL_EXISTS),
        (ConfChangeKind.UPDATE, ONE.id, ("http://a:1",), None),
        (ConfChangeKind.UPDATE, ONE.id, ("http://d:4",), ChangeRejection.URL_EXISTS),
        (ConfChangeKind.UPDATE, GONE, ("http://d:4",), ChangeRejection.REMOVED_MEMBER),
        (ConfChangeKind.UPDATE, 5, ("http://d:4",), ChangeRejection.UNKNOWN_MEMBER),
        (ConfChangeKind.REMOVE, ONE.id, (), None),
        (ConfChangeKind.REMOVE, GONE, (), ChangeRejection.REMOVED_MEMBER),
        (ConfChangeKind.REMOVE, 5, (), ChangeRejection.UNKNOWN_MEMBER),
    ],
)
def test_invalid_membership_change_gets_its_rejection_reason(
    kind: ConfChangeKind, member: int, urls: tuple[str, ...], reason: ChangeRejection | None
) -> None:
    assert validation_error(kind, member, *urls) == reason


# --- safety ------------------------------------------------------------------------------


def quorum_risk(
    kind: ConfChangeKind, names: str, target: int = 0, *, unreachable: str = "", learners: str = ""
) -> str | None:
    """Each letter is a member; uppercase members have not started."""
    members = {
        ord(name): MemberInfo(ord(name), "" if name.isupper() else name, (), ()) for name in names
    }
    voters = tuple(ord(name) for name in names if name not in learners)
    status = MembershipStatus(members, voters, lambda member: chr(member) not in unreachable)
    return membership.quorum_risk(status, ConfChange(kind, target, b""))


@pytest.mark.parametrize(
    ("names", "unreachable", "safe"),
    [
        ("a", "", True),
        ("ab", "", True),
        ("aB", "", False),
        ("abc", "", True),
        ("abcD", "", True),
        ("abcDE", "", False),  # three started, adds 4 and 5 pass, 6 fails
        ("abc", "c", False),
        ("abcd", "d", True),
        ("abcd", "cd", False),
    ],
)
def test_addition_is_safe_only_if_it_keeps_the_quorum(
    names: str, unreachable: str, safe: bool
) -> None:
    assert (quorum_risk(ConfChangeKind.ADD_LEARNER, names, unreachable=unreachable) is None) is safe


@pytest.mark.parametrize(
    ("names", "target", "unreachable", "learners", "safe"),
    [
        ("a", "a", "", "", False),
        ("ab", "b", "", "", True),
        ("aB", "B", "", "B", True),
        ("aB", "a", "", "B", False),
        ("abcDE", "a", "", "", False),
        ("abcDE", "D", "", "", True),
        ("abc", "c", "c", "", True),
        ("abc", "a", "c", "", False),
        ("abcde", "e", "de", "", True),
        ("abcd", "a", "b", "d", False),  # two of three are reachable, but only one of them votes
        ("abcd", "d", "b", "d", True),
    ],
)
def test_removal_is_safe_only_if_it_keeps_the_quorum(
    names: str, target: str, unreachable: str, learners: str, safe: bool
) -> None:
    found = quorum_risk(
        ConfChangeKind.REMOVE, names, ord(target), unreachable=unreachable, learners=learners
    )
    assert (found is None) is safe


def test_quorum_risk_message_includes_the_member_counts() -> None:
    assert quorum_risk(ConfChangeKind.ADD_LEARNER, "abcDE") == (
        "Reject add member request: the number of started member (3) will be less than the quorum "
        "number of the cluster (4)"
    )


def test_url_update_is_never_a_quorum_risk() -> None:
    assert quorum_risk(ConfChangeKind.UPDATE, "aBCD", ord("a"), unreachable="a") is None


OWN, TICK, ELECTION = 1, 10, 100


def removals() -> Removals:
    return Removals(OWN, ELECTION, TICK)


def test_member_may_not_leave_unless_it_was_removed() -> None:
    assert not removals().may_leave((2, 3), 10**9)


def test_a_removal_is_reported_once_it_is_on_the_disk() -> None:
    found = removals()
    assert found.may_report(5)
    found.applied(5, 20, 0)
    found.commit_saved(19)
    assert not found.may_report(5)
    assert not found.rejected
    found.commit_saved(20)
    assert found.may_report(5)
    assert found.rejected == {5}


def test_removed_member_stays_until_every_majority_knows_of_the_removal() -> None:
    found = removals()
    found.applied(OWN, 20, 0)
    assert not found.may_leave((2, 3, 4), 10**9), "no member has reported it"
    found.reported_by(2, 1000)
    found.reported_by(2, 1000)
    found.reported_by(9, 1000)
    soon = 1000 + TICKS_BEFORE_LEAVING * TICK
    assert not found.may_leave((2, 3, 4), soon)
    found.reported_by(3, 1000)
    assert not found.may_leave((2, 3, 4), soon - 1)
    assert found.may_leave((2, 3, 4), soon)


def test_removed_member_leaves_after_one_of_two_voters_reports() -> None:
    found = removals()
    found.applied(OWN, 20, 0)
    found.reported_by(2, 1000)
    assert found.may_leave((2, 3), 1000 + TICKS_BEFORE_LEAVING * TICK)


def test_removed_member_stays_until_the_only_remaining_voter_reports() -> None:
    """After a power loss, the voter may have lost the commit index and need its vote."""
    found = removals()
    found.applied(OWN, 20, 0)
    found.reported_by(9, 1000)  # not a voter
    assert not found.may_leave((2,), 10**9)
    found.reported_by(2, 10**9)
    assert found.may_leave((2,), 10**9)


def test_removed_member_without_enough_reports_leaves_after_a_timeout() -> None:
    found = removals()
    found.reported_by(2, 1000)
    late = 1000 + ELECTIONS_BEFORE_LEAVING * ELECTION
    assert not found.may_leave((2, 3, 4), late - 1)
    assert found.may_leave((2, 3, 4), late)


def test_last_member_leaves_after_one_election_timeout() -> None:
    found = removals()
    found.own_removal_found(1000)
    found.own_removal_found(1050)
    assert not found.may_leave((), 1000 + ELECTION - 1)
    assert found.may_leave((), 1000 + ELECTION)


def cluster_without_member_3() -> Cluster:
    cluster = led_by_one()
    done = cluster.remove(1, 3)
    cluster.settle()
    assert done.outcome is None
    cluster.tick()
    return cluster


def test_a_removal_is_made_durable_at_once() -> None:
    cluster = cluster_without_member_3()
    for number in (1, 2):
        assert cluster[number].may_report_removal(3)
        assert cluster[number].removals.rejected == {3}
        assert not cluster[number].may_report_removal(2)


def test_removed_member_rejects_client_requests() -> None:
    cluster = cluster_without_member_3()
    third = cluster[3]
    assert third.removals.own_removal_ns is not None, "the commit came with the last append"
    write, read, change = cluster.put(3, b"/a"), cluster.read(3), cluster.add(3, "http://a:1")
    for done in (write, read, change):
        assert done.unavailable.definite
    assert not third.may_leave()
    for by in (1, 2):
        third.removal_reported(by)
    cluster.tick(TICKS_BEFORE_LEAVING)
    assert third.may_leave()


def test_removal_reported_by_a_peer_rejects_client_requests(cluster: Cluster) -> None:
    cluster.isolate(3)
    waiting = cluster.put(3, b"/a")
    cluster.tick(2 * ELECTION_TICKS)
    cluster[3].removal_reported(1)
    assert not waiting.unavailable.definite or waiting.unavailable.cause
    assert cluster.put(3, b"/b").unavailable.definite


@pytest.mark.parametrize(("target", "is_safe"), [(4, True), (2, False)])
def test_only_the_removal_of_a_voter_can_be_unsafe(target, is_safe):
    """Members 4 and 5 were added with mistyped URLs, and the voter 3 has died."""
    members = {n: MemberInfo(n, f"m{n}" if n < 4 else "", (), ()) for n in range(1, 6)}
    status = membership.MembershipStatus(members, (1, 2, 3), (1, 2).__contains__)
    v2 = membership.quorum_risk(status, ConfChange(ConfChangeKind.REMOVE, target, b""))
    v3 = membership.v3_quorum_risk(status, MemberChange(ChangeKind.REMOVE, target))
    assert (v2 is None, v3 is None) == (is_safe, is_safe)

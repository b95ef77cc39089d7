"""How kvraftctl's watches resume: after a restart, beside a frozen member, and after a burst.

The members' sockets are fakes that respond or time out at once, so no test depends on timing.
"""

from contextlib import closing
from http.client import HTTPConnection
from itertools import count

import pytest

from kvraft.client.codec import INDEX_HEADER
from kvraft.core.store.limits import HISTORY_EVENTS
from kvraft.lib.cli.errors import ApiError, BadResponse, ClusterUnavailable
from kvraft.lib.cli.http import Transport
from kvraft.lib.http.blocking import Connection
from kvraft.lib.limits import REVISION_BUMP
from kvraft_cli import polling
from kvraft_cli.polling import Poller
from tests.support.kvraftctl import session
from tests.support.scripted import head, http_response

FROZEN = b""
DOWN = None
NO_LEADER = http_response(500, "no leader")
CLEARED = http_response(400, {"errorCode": 401, "message": "m", "cause": "c", "index": 5000})


def event(index, key="/k"):
    node = {"key": key, "value": "v", "modifiedIndex": index}
    return http_response(200, {"action": "set", "node": node})


def silent(index, replay=0, **headers):
    """The headers of an accepted poll; etcd names no past event, which is `replay=None`."""
    if replay is not None:
        headers["X_Kvraft_Replay_Index"] = replay
    return head(200, X_Etcd_Index=index, **headers)


def cut_off(index, replay=0, **headers):
    return silent(index, replay, Connection="close", **headers)


def at(index, node=None, **headers):
    document = {"action": "get", "node": node or {}}
    return http_response(200, document, X_Etcd_Index=index, **headers)


AT_START = at(7)


class Socket:
    """A connection to a `Member`, whose response is None to close the connection."""

    def __init__(self, member):
        self._member = member

    def settimeout(self, timeout_s):
        self._timeout_s = timeout_s

    def sendall(self, request):
        response = self._member.respond(request.split()[1].decode())
        self._unread = response or b""
        self._ends = response is None or b"Connection: close" in response

    def recv(self, _size):
        data, self._unread = self._unread, b""
        if data or self._ends:
            return data
        self._member.silent_s += self._timeout_s
        raise TimeoutError

    def close(self):
        pass


class Member:
    """Has a list of responses for its polls, and one for its checks. The last ones repeat."""

    def __init__(self, *polls, checks=(AT_START,), read=AT_START):
        self._polls, self._checks, self._read = list(polls), list(checks), read
        self.wait_indices = []
        self.silent_s = 0.0  # the sum of the timeouts that have expired here

    def respond(self, target):
        if "wait=true" in target:
            self.wait_indices.append(int(target.partition("waitIndex=")[2]))
            responses = self._polls
        elif "quorum=true" in target:
            responses = self._checks
        else:
            return self._read
        return responses.pop(0) if len(responses) > 1 else responses[0]


def first_event(*members, key="/k", recursive=False, wait_index=0):
    by_port = dict(enumerate(members, 1))
    api = session(*(f"http://127.0.0.1:{port}" for port in by_port))
    with pytest.MonkeyPatch.context() as patch, closing(api.transport):
        patch.setattr(polling, "PAUSE_S", 0)
        patch.setattr(Transport, "now_s", lambda _: 0.0)
        patch.setattr(
            Transport, "_dial", lambda _, url, _end: Connection(Socket(by_port[url.address[1]]))
        )
        patch.setattr(Connection, "is_stale", lambda _: False)
        return next(iter(Poller(api, key, recursive=recursive, wait_index=wait_index))).node


# --- restarts ---------------------------------------------------------------------------


def test_watch_outlasts_a_restart_of_each_member():
    members = Member(cut_off(10), event(31)), Member(cut_off(20)), Member(cut_off(30))
    assert first_event(*members).modified_index == 31
    assert [member.wait_indices for member in members] == [[8, 31], [11], [21]]


def test_watch_fails_once_all_members_are_down():
    with pytest.raises(ClusterUnavailable) as raised:
        first_event(Member(cut_off(7), DOWN), Member(DOWN))
    assert len(raised.value.attempts) == 2


@pytest.mark.parametrize("poll", [cut_off(90, replay=50), cut_off(90, replay=None), cut_off(3)])
def test_position_stays_if_past_events_may_be_missing_or_the_member_lags(poll):
    other = Member(event(50))
    first_event(Member(poll), other)
    assert other.wait_indices == [8]


def test_watch_begins_at_its_first_poll_if_the_index_cannot_be_read():
    member = Member(cut_off(90, replay=None), event(91), read=DOWN)
    first_event(member)
    assert member.wait_indices == [0, 91]


def test_history_shows_no_key_that_a_live_watch_hides():
    member = Member(event(8, "/k/a/_lock"), event(9, "/key"), event(10, "/k/a"))
    assert first_event(member, key="k//", recursive=True).key == "/k/a"
    assert member.wait_indices == [8, 9, 10]


def test_server_that_ignores_the_wait_index_is_an_error():
    with pytest.raises(BadResponse, match="not a new change"):
        first_event(Member(event(7)))


def test_key_that_is_not_utf8_matches_its_events():
    assert first_event(Member(event(8, "/\ufffd")), key="/\udcff").modified_index == 8


# --- busy neighbors ---------------------------------------------------------------------


@pytest.mark.parametrize("replay", [0, None])
def test_silent_poll_advances_past_other_changes(replay):
    member = Member(silent(7, replay), silent(300, replay), event(599), checks=(at(300), at(600)))
    assert first_event(member).modified_index == 599
    assert member.wait_indices[:3] == [8, 8, 301]


def test_stalled_poll_is_replaced_once_a_renewal_finds_a_past_event():
    member = Member(silent(7), silent(300, replay=9), event(9), checks=(at(300),))
    assert first_event(member).modified_index == 9
    assert member.wait_indices == [8, 8, 8]


def test_failed_renewal_leaves_the_poll_open():
    member = Member(silent(7), CLEARED, silent(300, replay=299), event(299), checks=(at(300),))
    assert first_event(member).modified_index == 299


@pytest.mark.parametrize(
    ("check", "cause"),
    [
        (at(3), "the store's index went back from 7 to 3"),
        (at(9, X_Etcd_Cluster_Id="b"), "the cluster id changed from a to b"),
    ],
)
def test_replaced_store_ends_the_watch(check, cause):
    with pytest.raises(ApiError, match=f"^401: .*{cause}"):
        first_event(Member(silent(7, X_Etcd_Cluster_Id="a"), checks=(check,)))


def test_index_in_the_future_is_not_a_replaced_store():
    member = Member(silent(7), event(500), checks=(at(7), at(7), at(800)))
    assert first_event(member, wait_index=500).modified_index == 500


# --- frozen members ---------------------------------------------------------------------


@pytest.mark.parametrize("poll", [silent(7), silent(7, None), silent(7) + b"9\r\n{", FROZEN])
def test_watch_leaves_a_frozen_member_within_20_seconds(poll):
    members = Member(poll, checks=(FROZEN,)), Member(FROZEN, checks=(FROZEN,)), Member(event(8))
    assert first_event(*members).modified_index == 8
    assert [member.wait_indices for member in members] == [[8], [], [8]]
    assert 0 < sum(member.silent_s for member in members) < 20


@pytest.mark.parametrize("others", [(), (NO_LEADER,), (at(7),)])
def test_watch_stays_during_an_outage_or_an_election(others):
    """The last check ends the test, by reporting a replaced store."""
    member = Member(silent(7), checks=(NO_LEADER, at(7), NO_LEADER, at(7), at(3)))
    rest = [Member(event(8), checks=(check,)) for check in others]
    with pytest.raises(ApiError, match="went back"):
        first_event(member, *rest)
    assert member.wait_indices == [8]


# --- a cleared history ------------------------------------------------------------------


def across_a_gap(member, key, recursive, change):
    """Cut a watch off, make the change, and clear the history. The next event is then `key`'s."""
    polls = count()

    def respond(target):
        if "wait=true" in target:
            match next(polls):
                case 0:
                    index = member.client.get("/").etcd_index
                    change(member.client)
                    for _ in range(HISTORY_EVENTS):
                        member.client.set("/other", "x")
                    return cut_off(index)
                case 2:
                    member.client.set(f"{key}/last" if recursive else key, "last")
        with closing(HTTPConnection(member.url.removeprefix("http://"))) as connection:
            connection.request("GET", target)
            response = connection.getresponse()
            index = response.getheader(INDEX_HEADER, "")
            return http_response(response.status, response.read(), X_Etcd_Index=index)

    relay = Member()
    relay.respond = respond
    return first_event(relay, key=key, recursive=recursive)


def create_and_delete(client):
    client.set("/app/new", "x")
    client.delete("/app/new")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("key", "recursive", "change"),
    [
        ("/app/name", False, lambda client: client.delete("/lock")),
        ("/app/new", False, lambda client: client.set("/lock", "x")),
        ("/app", True, lambda client: client.set("/app/_hidden", "x")),
        ("/session", True, lambda client: client.update_dir("/session", ttl=600)),
    ],
)
def test_watch_continues_if_the_state_proves_that_it_missed_nothing(source, key, recursive, change):
    assert across_a_gap(source, key, recursive, change).value == "last"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("key", "recursive", "change"),
    [
        ("/app/name", False, lambda client: client.set("/app/name", "web")),
        ("/app/name", False, lambda client: client.delete("/app", recursive=True)),
        ("/app/new", False, create_and_delete),
        ("/app", True, lambda client: client.set("/app/deep/er", "x")),
        ("/app", True, lambda client: client.delete("/app/name")),
        ("/app", True, create_and_delete),
    ],
)
def test_watch_fails_instead_of_skipping_a_change(source, key, recursive, change):
    with pytest.raises(ApiError, match=r"^401: "):
        across_a_gap(source, key, recursive, change)


def test_state_proves_nothing_after_a_recovery():
    older = at(REVISION_BUMP + 5, {"key": "/k", "value": "old", "modifiedIndex": 4})
    with pytest.raises(ApiError, match=r"^401: "):
        first_event(Member(cut_off(7), CLEARED, event(REVISION_BUMP + 6), read=older), wait_index=8)


def test_given_index_that_has_left_the_history_is_an_error():
    unchanged = at(5000, {"key": "/k", "value": "v", "modifiedIndex": 4})
    with pytest.raises(ApiError, match=r"^401: "):
        first_event(Member(CLEARED, event(5001), read=unchanged), wait_index=8)

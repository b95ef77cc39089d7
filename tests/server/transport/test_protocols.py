"""Both ends of a connection choose a protocol, or refuse each other."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft import __version__
from kvraft.core.raft.entry import ConfChangeKind
from kvraft.core.replica.changes import ChangeRequest
from kvraft.server.transport import listener
from kvraft.server.transport.handshake import (
    OBSERVE_PATH,
    SNAPSHOT_PATH,
    STREAM_PATH,
    UPGRADE_RESPONSE,
    HandshakeError,
    HandshakeParser,
    upgrade_request,
    with_marks,
)
from kvraft.server.transport.protocols import PROTOCOL_LINE, peer_protocols, refusal
from tests.core.store.histories import marks_at
from tests.server.transport.members import (
    HELLO,
    PEER,
    SELF,
    FakeMember,
    calling,
    listening,
    running_peer,
)
from tests.support.loops import until

NEXT = f"the release after {__version__}"
MARKS = marks_at(5, {})
URLS = ("http://10.0.0.2:2380",)


def speaking(numbers, head):
    """The head of a request or response with other protocol numbers, or with none."""
    line = f"X-Raft-Protocol: {numbers}\r\n" if numbers else ""
    return head.replace(f"{PROTOCOL_LINE}\r\n".encode(), line.encode())


@pytest.mark.parametrize(
    ("header", "theirs"), [(None, (1,)), (b"1", (1,)), (b"2, 1", (2, 1)), (b"3,2", (3, 2))]
)
def test_a_peer_with_a_common_protocol_is_accepted(header, theirs):
    assert peer_protocols(header, lacks_marks=False) == theirs
    assert refusal(theirs) == ""


@pytest.mark.parametrize(
    ("header", "advice"),
    [
        (None, "speaks 0; upgrade the older one to 0.17.0 first"),
        (b"0", "speaks 0; upgrade the older one to 0.17.0 first"),
        (b"3", f"speaks 3; upgrade the older one to {NEXT} first"),
        (b"4, 3", f"speaks 4 and 3; upgrade the older one to {NEXT} first"),
    ],
)
def test_a_refusal_names_the_numbers_and_the_release_to_install(header, advice):
    reason = refusal(peer_protocols(header, lacks_marks=True))
    assert reason.endswith(f"speaks peer protocol 2 and 1, but its peer {advice}")


@given(st.binary(max_size=30) | st.from_regex(rb"[0-9, ]{0,30}", fullmatch=True))
def test_any_header_lists_a_common_protocol_or_gets_a_short_refusal(header):
    reason = refusal(peer_protocols(header, lacks_marks=False))
    assert len(reason) < 200
    assert reason or b"1" in header or b"2" in header


@pytest.mark.asyncio
@pytest.mark.parametrize("path", [STREAM_PATH, SNAPSHOT_PATH])
@pytest.mark.parametrize(
    ("numbers", "marks", "urls", "status"),
    [
        pytest.param("", MARKS, URLS, 101, id="member of 0.17.0"),
        pytest.param("", None, (), 101, id="probe of 0.17.0"),
        pytest.param("", None, URLS, 412, id="older member"),
        pytest.param("3, 2", MARKS, URLS, 101, id="next release"),
        pytest.param("4, 3", MARKS, URLS, 412, id="later release"),
    ],
)
async def test_a_member_admits_only_its_neighboring_releases(path, numbers, marks, urls, status):
    hello = HELLO._replace(marks=marks, peer_urls=urls)
    async with listening(FakeMember()) as port, calling(port) as caller:
        caller.send(speaking(numbers, upgrade_request(path, "127.0.0.1", hello)))
        assert (await caller.head()).startswith(f"HTTP/1.1 {status} ")
        assert len(port.member.callers) == (status == 101)


@pytest.mark.asyncio
async def test_a_source_refuses_an_observer_of_a_later_release():
    request = upgrade_request(
        OBSERVE_PATH, "127.0.0.1", HELLO, "X-Raft-Position: 0-0", "X-Raft-Verify: 0-0"
    )
    async with listening(FakeMember()) as port, calling(port) as caller:
        caller.send(speaking("4, 3", request))
        with pytest.raises(HandshakeError, match="its peer speaks 4 and 3"):
            HandshakeParser().feed(await caller.reader.read())


def test_only_an_observer_accepts_a_response_without_number_and_marks():
    response = speaking("", UPGRADE_RESPONSE)
    assert HandshakeParser(expects_marks=False).feed(response) == b""
    assert HandshakeParser().feed(with_marks(response, MARKS)) == b""
    with pytest.raises(HandshakeError, match="its peer speaks 0"):
        HandshakeParser().feed(response)
    with pytest.raises(HandshakeError, match="its peer speaks 4 and 3"):
        HandshakeParser(expects_marks=False).feed(speaking("4, 3", UPGRADE_RESPONSE))


@pytest.mark.asyncio
async def test_each_connection_sends_a_promotion_as_its_recipient_reads_it(monkeypatch):
    promotion = ChangeRequest(SELF, PEER, 1, 1, int(ConfChangeKind.PROMOTE), 9, b"")
    member = FakeMember()
    member.marks = MARKS
    async with listening(member) as port, running_peer(port.url) as sender:
        # The recipient is rolled back, and then upgraded again.
        for numbers, kind in (("", ConfChangeKind.ADD_LEARNER), ("2, 1", ConfChangeKind.PROMOTE)):
            await until(lambda: sender.peer.connected)
            monkeypatch.setattr(listener, "UPGRADE_RESPONSE", speaking(numbers, UPGRADE_RESPONSE))
            sender.states.clear()
            port.cut()
            await until(lambda: (True, port.url) in sender.states)
            sender.peer.send([promotion])
            await until(lambda: member.frames)
            assert member.frames.pop() == promotion._replace(kind=kind)

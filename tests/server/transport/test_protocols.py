"""Both ends of a connection choose a protocol, or refuse each other."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft import __version__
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
from kvraft.server.transport.protocols import PROTOCOL_LINE, refusal
from tests.core.store.histories import marks_at
from tests.server.transport.members import HELLO, FakeMember, calling, listening

NEXT = f"the release after {__version__}"
MARKS = marks_at(5, {})
URLS = ("http://10.0.0.2:2380",)
REFUSED = [("", "1"), ("4, 3", "4 and 3")]


def speaking(numbers, head):
    """The head of a request or response with other protocol numbers, or with none."""
    line = f"X-Raft-Protocol: {numbers}\r\n" if numbers else ""
    return head.replace(f"{PROTOCOL_LINE}\r\n".encode(), line.encode())


@pytest.mark.parametrize("header", [b"2", b"2, 1", b"3,2"])
def test_a_peer_with_a_common_protocol_is_accepted(header):
    assert refusal(header) == ""


@pytest.mark.parametrize(
    ("header", "advice"),
    [
        (None, "speaks 1; upgrade the older one to 0.18.0 first"),
        (b"1", "speaks 1; upgrade the older one to 0.18.0 first"),
        (b"3", f"speaks 3; upgrade the older one to {NEXT} first"),
        (b"4, 3", f"speaks 4 and 3; upgrade the older one to {NEXT} first"),
    ],
)
def test_a_refusal_names_the_numbers_and_the_release_to_install(header, advice):
    assert refusal(header).endswith(f"speaks peer protocol 2, but its peer {advice}")


@given(st.binary(max_size=30) | st.from_regex(rb"[0-9, ]{0,30}", fullmatch=True))
def test_any_header_lists_a_common_protocol_or_gets_a_short_refusal(header):
    reason = refusal(header)
    assert len(reason) < 200
    assert reason or b"2" in header


@pytest.mark.asyncio
@pytest.mark.parametrize("path", [STREAM_PATH, SNAPSHOT_PATH])
@pytest.mark.parametrize(
    ("numbers", "marks", "urls", "status"),
    [
        pytest.param("", MARKS, URLS, 412, id="older member"),
        pytest.param("", None, (), 412, id="older probe"),
        pytest.param("2, 1", MARKS, URLS, 101, id="previous release"),
        pytest.param("2, 1", None, (), 101, id="probe of the previous release"),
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
@pytest.mark.parametrize(("numbers", "named"), REFUSED)
async def test_a_source_refuses_an_observer_without_a_common_protocol(numbers, named):
    request = upgrade_request(
        OBSERVE_PATH, "127.0.0.1", HELLO, "X-Raft-Position: 0-0", "X-Raft-Verify: 0-0"
    )
    async with listening(FakeMember()) as port, calling(port) as caller:
        caller.send(speaking(numbers, request))
        with pytest.raises(HandshakeError, match=f"its peer speaks {named};"):
            HandshakeParser().feed(await caller.reader.read())


@pytest.mark.parametrize("marks", [None, MARKS])
@pytest.mark.parametrize(("numbers", "named"), REFUSED)
def test_a_caller_refuses_a_response_without_a_common_protocol(numbers, named, marks):
    response = with_marks(UPGRADE_RESPONSE, marks)
    assert HandshakeParser().feed(speaking("2, 1", response)) == b""
    with pytest.raises(HandshakeError, match=f"its peer speaks {named};"):
        HandshakeParser().feed(speaking(numbers, response))

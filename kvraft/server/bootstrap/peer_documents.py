"""Fetches documents from the peer port of a member, and parses the member list.

Anything may listen at a mistyped address, so all input is limited and validated. No HTTP client is
used: importing one takes as long as importing the rest of a member.
"""

import json
from typing import Final, NamedTuple

from kvraft.core.replica.outcomes import MemberInfo
from kvraft.errors import drop_tracebacks
from kvraft.lib.http.message import ResponseParser, header_value
from kvraft.lib.net.addresses import server_address
from kvraft.lib.net.sockets import connect_streams
from kvraft.lib.net.urls import normalize_urls
from kvraft.server.bootstrap import limits
from kvraft.server.transport.peer import context_for
lazy from kvraft.server.transport.tls import ContextSource

# A response may exceed the limit of its body by this much, to allow for headers. Our responses have
# about 200 bytes of headers.
MAX_HEADER_BYTES: Final = 1 << 16

CALLERS_PATH: Final = "/raft/callers"
"""The members that have connected since this one started, or have ever published themselves."""
LEADER_PATH: Final = "/raft/leader"
"""The leader that a member follows, and the end of its log."""
REPORT_PATH: Final = "/raft/report"
"""A member's status and shared settings, for the others and their web UI."""
# This limits a member's report, so that parsing takes about 3 ms. A real report has about 1 KB.
MAX_REPORT_BYTES: Final = 256 << 10


class NotServed(ValueError):
    """The peer has no such document."""


class PeerDocument(NamedTuple):
    """A peer's response; `cluster_id` is the raw header value, or empty."""

    cluster_id: str
    body: bytes


async def fetch(url: str, path: str, context: ContextSource | None, max_bytes: int) -> PeerDocument:
    """Fetch a document from a peer; the caller sets the timeout.

    Raises OSError, HandshakeError if there is no `context` for an https URL, NotServed for any
    status but 200, and ValueError for a malformed or oversized response.
    """
    address = server_address(url)
    reader, writer = await connect_streams(
        address, limits.JOIN_TIMEOUT_S, context_for(url, context)
    )
    response = ResponseParser()
    try:
        request = f"GET {path} HTTP/1.1\r\nHost: {address.header}\r\nConnection: close\r\n\r\n"
        writer.write(request.encode("ascii"))
        left = max_bytes + MAX_HEADER_BYTES
        while not response.complete:
            data = await reader.read(left)
            left -= len(data)
            if data:
                response.feed(data)
            elif not (left and response.end()):
                raise ValueError("the response is truncated or too long")
        if response.status != 200:
            raise NotServed(f"status {response.status}")
        cluster_id = header_value(response.fields, b"x-etcd-cluster-id") or b""
        return PeerDocument(cluster_id.decode("latin-1"), response.take_body())
    except OSError as error:
        drop_tracebacks(error)
        raise
    finally:
        response.close()
        writer.close()


def read_members(body: bytes) -> tuple[MemberInfo, ...]:
    """Parse the `/members` document into members sorted by ID. Raises ValueError."""
    try:
        document = json.loads(body)
    except RecursionError:
        raise ValueError("invalid JSON") from None
    if not isinstance(document, list):
        raise ValueError("the response is not a list of members")
    members = []
    for item in document:
        if not isinstance(item, dict) or type(item.get("id")) is not int:
            raise ValueError("a member has no ID")
        name = item.get("name", "")
        if not 0 < item["id"] < 1 << 64 or not isinstance(name, str):
            raise ValueError("a member has an invalid ID or name")
        peer_urls = _parse_url_list(item.get("peerURLs"))
        client_urls = _parse_url_list(item.get("clientURLs"))
        awaits_promotion = item.get("isLearner") is True
        members.append(MemberInfo(item["id"], name, peer_urls, client_urls, awaits_promotion))
    return tuple(sorted(members))


def _parse_url_list(value: object) -> tuple[str, ...]:
    if value in (None, []):
        return ()
    if not isinstance(value, list) or not all(isinstance(url, str) for url in value):
        raise ValueError("the URLs are not a list of strings")
    return normalize_urls(value)

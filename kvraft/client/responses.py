"""Turns a response into a result, a rejection, or a failure of that endpoint. Pure.

A response may come from a member, or from an intermediary that is unaware of etcd. So `classify` is
conservative: a change counts as not applied only if a member, or a kvraft proxy, reports that with
a message that it uses for nothing else. `kvraftctl` resends a write by the same rule.

    | Response to a change | Outcome |
    |---|---|
    | 2xx | applied |
    | 400, 403, 404, 409, 412 and other 4xx; any error code below 300, 400 and 401 | rejected |
    | 300 `too many requests`, `no space left ...`, `too many passwords ...` | not applied |
    | 503 `too many connections ...`, `proxy: zero endpoints ...`; 429; 501 | not applied |
    | 300 `server stopped` | unknown: reported both before and after forwarding to the leader |
    | 300 `request timed out...`, `request cancelled`; 301; any other text | unknown |
    | 408, 500, 502, 503, 504 without such a text | unknown |
    | 2xx that cannot be parsed | unknown |

After any of these failures a read goes to another endpoint. (etcd-2.3.8.md, sections 11 and 12.)
"""

import json
from collections.abc import Mapping
from enum import Enum
from typing import Any, Final, NamedTuple

from kvraft.client import codec
from kvraft.client.codec import INDEX_HEADER, header_number
from kvraft.client.errors import (
    EXCERPT_BYTES,
    AuthError,
    ClientError,
    EtcdError,
    MembershipError,
    OutcomeUnknown,
    ReadFailed,
    Unauthorized,
    etcd_error,
)
from kvraft.client.model import KeyNode, MemberRecord, Result, WatchEvent

_RAFT_INDEX: Final = "X-Raft-Index"
_RAFT_TERM: Final = "X-Raft-Term"

_REQUEST_TIMEOUT: Final = 408
# Too Many Requests, and the Not Implemented of a read-only proxy
_NOT_APPLIED_STATUSES: Final = (429, 501)
_RAFT_CODES: Final = range(300, 400)

# Sent only before the request was forwarded to the leader, or to any member at all.
_NOT_APPLIED_MESSAGES: Final = frozenset(
    (
        "etcdserver: too many requests",
        "etcdserver: no space left on the device of the data directory",
        "too many passwords are being checked or changed; try again",
        "503 Service Unavailable: too many connections or unfinished requests",
        "proxy: zero endpoints currently available",
    )
)


class ApiResponse(NamedTuple):
    """A complete response and the endpoint that sent it. Header names are case-insensitive."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    endpoint: str = ""

    def etcd_index(self) -> int:
        """Return the store's index at the time of the response; 0 if the header is missing."""
        return header_number(self.headers, INDEX_HEADER)


class Disposition(Enum):
    """What a response implies about its request."""

    FINAL = "final"
    """A success or a rejection: another endpoint would return the same."""
    NOT_APPLIED = "not applied"
    """This endpoint cannot serve the request now, and has certainly not applied it."""
    UNKNOWN = "unknown"
    """This endpoint failed; it may have forwarded the request."""


class InvalidResponse(ClientError):
    """A response does not have the format of the API."""


class parsing:
    """Converts `InvalidResponse` to OutcomeUnknown for a write, and to ReadFailed for a read."""

    def __init__(self, response: ApiResponse, changes: bool = False) -> None:
        self._endpoint = response.endpoint
        self._kind = OutcomeUnknown if changes else ReadFailed

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, InvalidResponse):
            raise self._kind(f"invalid response from {self._endpoint}: {error}") from error


# --- failures ---------------------------------------------------------------------------


def classify(
    status: int, body: bytes, expected: frozenset[int] = frozenset()
) -> tuple[Disposition, str]:
    """Return a response's disposition, and the message of a failure; `expected`: see `Request`."""
    if 200 <= status < 300 or status in expected:
        return Disposition.FINAL, ""
    code, text = _code_and_message(status, body)
    if text in _NOT_APPLIED_MESSAGES or status in _NOT_APPLIED_STATUSES:
        return Disposition.NOT_APPLIED, text
    if code in _RAFT_CODES:
        return Disposition.UNKNOWN, text
    if code and code < 500:
        return Disposition.FINAL, text
    if 400 <= status < 500 and status != _REQUEST_TIMEOUT:
        return Disposition.FINAL, text
    return Disposition.UNKNOWN, text


def unavailable_reason(status: int, body: bytes) -> str:
    """Return the reason why a member currently accepts no requests; empty for other responses."""
    text = _code_and_message(status, body)[1]
    return text if text in _NOT_APPLIED_MESSAGES else ""


def _code_and_message(status: int, body: bytes) -> tuple[int, str]:
    """Return a response's error code (0 if there is none) and its most specific message."""
    (code, message, cause, _), _ = codec.parse_error(body)
    text = cause if code in _RAFT_CODES else ""
    if not (text or message) and (line := _first_line(body)) in _NOT_APPLIED_MESSAGES:
        text = line
    return code, text or message or f"status {status}{_detail(body)}"


def _detail(body: bytes) -> str:
    text = _first_line(body)
    return "" if not text or text.startswith("<") else f": {text}"  # omit HTML pages


def _first_line(body: bytes) -> str:
    lines = body[:EXCERPT_BYTES].decode("utf-8", "replace").strip().splitlines()
    return lines[0] if lines else ""


def error_of(response: ApiResponse, route: str = "") -> EtcdError:
    """Build the exception for an error response; `route` is "auth", "members" or empty."""
    error, _ = codec.parse_error(response.body)
    if error.code:
        return etcd_error(*error)
    message = error.message
    if response.status == 401:
        return Unauthorized(110, message or "The request requires user authentication")
    if not message:
        message = f"status {response.status}{_detail(response.body)}"
        if response.status == 404 and response.body.startswith(b"404 page not found"):
            message += " (is the v2 API served there? etcd 3.4 needs --enable-v2)"
        elif response.status == 404:
            message += " (check the endpoint's URL, including its path)"
    if route == "auth":
        return AuthError(0, message)
    if route == "members":
        return MembershipError(0, message)
    return EtcdError(0, message)


# --- keys -------------------------------------------------------------------------------


def result_of(response: ApiResponse) -> Result:
    """Parse the response to a key operation. Raises EtcdError or InvalidResponse."""
    check_accepted(response)
    headers = response.headers
    return Result(
        *_parse(response.body, "a response of the keys API"),
        header_number(headers, INDEX_HEADER),
        header_number(headers, _RAFT_INDEX),
        header_number(headers, _RAFT_TERM),
        response.status == 201,
    )


def event_of(line: bytes) -> WatchEvent:
    """Parse one event of a watch. Raises InvalidResponse."""
    action, node, previous = _parse(line, "an event")
    return WatchEvent(action, node, previous, node.modified_index)


def _parse(body: bytes, what: str) -> tuple[str, KeyNode, KeyNode | None]:
    try:
        parsed = _KEY_NODES.parse(body)
    except (ValueError, RecursionError) as error:
        raise InvalidResponse(f"{type(error).__name__} in {_excerpt(body)}") from error
    if parsed is None or parsed[0] is None:
        raise InvalidResponse(f"not {what}: {_excerpt(body)}")
    return parsed[0], parsed[1], parsed[2]


def _key_node(*fields: Any) -> KeyNode:
    key, value, is_dir, created, modified, ttl, expiration, nodes = fields
    key = "/" if key is None else key  # the root has no key
    nodes = tuple(nodes) if nodes else ()
    return KeyNode(
        key, value, is_dir or False, created or 0, modified or 0, ttl, expiration or None, nodes
    )


_KEY_NODES: Final = codec.NodeParser(KeyNode, _key_node)


def _excerpt(text: bytes) -> str:
    return repr(text[:EXCERPT_BYTES].decode("utf-8", "replace"))


# --- other APIs -------------------------------------------------------------------------


def document_of(response: ApiResponse, route: str = "") -> dict[str, Any]:
    """Parse the JSON object of a response. Raises EtcdError or InvalidResponse."""
    check_accepted(response, route)
    try:
        document = json.loads(response.body)
    except (ValueError, RecursionError) as error:
        raise InvalidResponse(f"not JSON: {_excerpt(response.body)}") from error
    if not isinstance(document, dict):
        raise InvalidResponse(f"not an object: {_excerpt(response.body)}")
    return document


def check_accepted(response: ApiResponse, route: str = "") -> None:
    """Raise EtcdError unless the response is a success."""
    if not 200 <= response.status < 300:
        raise error_of(response, route)


def member_of(document: object) -> MemberRecord:
    """Convert a member's JSON object to a record. Raises InvalidResponse."""
    if not isinstance(document, dict):
        raise InvalidResponse(f"not a member: {document!r}")
    return codec.member_of(document)


def members_of(document: Mapping[str, Any]) -> list[MemberRecord]:
    """Convert the response of `/v2/members` to records. Raises InvalidResponse."""
    members = document.get("members")
    if not isinstance(members, list):
        raise InvalidResponse("no list of members")
    return [member_of(member) for member in members]


def is_healthy(response: ApiResponse) -> bool:
    return response.status == 200 and codec.is_healthy(codec.object_of(response.body))

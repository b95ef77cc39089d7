"""The routes `/v2/members`, which lists and changes the membership, and `/v2/machines`.

Checks come in this order: the root role, id, content type, JSON, URLs, the cluster's decision. The
service validates the URLs, since flags follow the same rules (etcd-2.3.8.md, sections 17 and 19).
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvraft.core.replica.outcomes import (
    ChangeKind,
    ChangeOutcome,
    ChangeRejection,
    MemberChange,
    MemberChangeError,
    MemberInfo,
    Unavailable,
)
from kvraft.core.replica.staleness import MISMATCHES
from kvraft.lib.go.json_encoding import go_json
from kvraft.server.api.errors import failure_text
from kvraft.server.api.limits import MAX_CHANGE_BYTES
from kvraft.server.api.member_connection import MemberConnection
from kvraft.server.api.service import Service
from kvraft.server.http.response import JSON, PLAIN_ERROR, message
from kvraft.server.http.router import METHOD_NOT_ALLOWED, Router, respond_plain_text
lazy from kvraft.lib.go import gojson

PATH: Final = b"/v2/members"
METHODS: Final = (b"GET", b"POST", b"DELETE", b"PUT")
_JSON_CONTENT_TYPE: Final = b"application/json"
_PEER_URLS_FIELD: Final = "peerurls"
# Ignoring this field of the v3 API would give the new member a vote.
_LEARNER_FIELDS: Final = ("islearner", "is_learner", "learner")
# An ID needs only 16 hex digits, but may have leading zeros. This limit keeps parsing cheap.
_MAX_ID_DIGITS: Final = 1000
_HEX_DIGITS: Final = frozenset("0123456789abcdefABCDEF")


class BadBody(Exception):
    """A request body is not the JSON document that was expected; the text is for the client."""


def member_json(member: MemberInfo) -> bytes:
    return go_json(
        {
            "id": f"{member.id:x}",
            "name": member.name,
            "peerURLs": member.peer_urls,
            "clientURLs": member.client_urls,
        }
    )


def parse_member_id(text: str) -> int | None:
    """Parse a member id in a path; None if it is malformed."""
    if not text or len(text) > _MAX_ID_DIGITS or not _HEX_DIGITS.issuperset(text):
        return None
    number = int(text, 16)
    return None if number >> 64 else number


def parse_peer_urls(body: bytes) -> tuple[str, ...]:
    """Parse the peer URLs in a request body, without validating them. Raises BadBody.

    As in Go, keys match in any case, the last one wins, others are ignored, and null is empty.
    """
    if len(body) > MAX_CHANGE_BYTES:
        raise BadBody("http: request body too large")
    try:
        document = gojson.load(body.decode("utf-8", "replace"))
    except gojson.JsonError as error:
        raise BadBody(str(error)) from None
    if document is None:
        return ()
    if not isinstance(document, dict):
        raise BadBody(f"json: cannot unmarshal {gojson.kind(document)} into a member")
    urls: list[str] = []
    for name, value in document.items():
        if value is True and name.lower() in _LEARNER_FIELDS:
            raise BadBody("the v2 API cannot add a learner; use `etcdctl member add --learner`")
        if name.lower() != _PEER_URLS_FIELD:
            continue
        if value is not None and not isinstance(value, list):
            raise BadBody(f"json: cannot unmarshal {gojson.kind(value)} into peerURLs of a member")
        urls = []
        for url in value or ():
            if url is not None and not isinstance(url, str):
                raise BadBody(f"json: cannot unmarshal {gojson.kind(url)} into a peer URL")
            urls.append(_replace_lone_surrogates(url or ""))
    return tuple(urls)


def _replace_lone_surrogates(text: str) -> str:
    """Replace lone surrogates, which JSON can spell but a response cannot carry, by U+FFFD."""
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


class MembersRoute:
    """Serves `/v2/members` and everything below it."""

    __slots__ = ("_service",)

    def __init__(self, service: Service) -> None:
        self._service = service

    def __call__(self, exchange: MemberConnection) -> None:
        """Serve one request, whose method has been checked."""
        if exchange.method != b"GET":
            exchange.client_port.access.require_root(exchange, lambda: self._change(exchange))
        elif exchange.path in (PATH, PATH + b"/"):
            self._list(exchange)
        elif exchange.path == PATH + b"/leader":
            self._show_leader(exchange)
        else:
            self._respond(exchange, 404, message("Not found"))

    def machines(self, exchange: MemberConnection) -> None:
        """Serve `/v2/machines`: all client URLs."""
        urls = sorted(url for member in self._service.members() for url in member.client_urls)
        respond_plain_text(exchange, ", ".join(urls).encode())

    def _list(self, exchange: MemberConnection) -> None:
        members = sorted(self._service.members())
        body = b'{"members":[%b]}\n' % b",".join(member_json(member) for member in members)
        self._respond(exchange, 200, body)

    def _show_leader(self, exchange: MemberConnection) -> None:
        leader = self._service.leader()
        if leader is None:
            self._respond(exchange, 503, message("During election"))
        else:
            self._respond(exchange, 200, member_json(leader) + b"\n")

    def _respond(self, exchange: MemberConnection, status: int, body: bytes) -> None:
        exchange.respond(status, JSON + exchange.client_port.cluster_header, body)

    # --- changes -------------------------------------------------------------------------

    def _change(self, exchange: MemberConnection) -> None:
        member_id = 0
        if exchange.method != b"POST":
            text = exchange.path[len(PATH) :].removeprefix(b"/").decode("utf-8", "surrogateescape")
            if not text:
                headers = PLAIN_ERROR + exchange.client_port.cluster_header
                exchange.respond(405, headers, METHOD_NOT_ALLOWED)
                return
            parsed = parse_member_id(text)
            if parsed is None:
                self._respond(exchange, 404, message(f"No such member: {text}"))
                return
            member_id = parsed
        if exchange.method == b"DELETE":
            self._submit(exchange, MemberChange(ChangeKind.REMOVE, member_id))
            return
        given = (exchange.content_type or b"").rstrip(b" \t")  # the parser leaves blanks at the end
        media_type, has_parameters, _ = given.partition(b";")
        if has_parameters:
            # etcd 3 ignores the case of the media type only if parameters follow the type.
            media_type = media_type.rstrip(b" \t").lower()
        if media_type != _JSON_CONTENT_TYPE:
            reason = (
                f"Bad Content-Type {given.decode('latin-1')}, accept {_JSON_CONTENT_TYPE.decode()}"
            )
            self._respond(exchange, 415, message(reason))
            return
        try:
            if exchange.body_too_large:
                raise BadBody("http: request body too large")
            urls = parse_peer_urls(exchange.body)
        except BadBody as error:
            self._respond(exchange, 400, message(str(error)))
            return
        kind = ChangeKind.ADD if exchange.method == b"POST" else ChangeKind.UPDATE
        self._submit(exchange, MemberChange(kind, member_id, urls))

    def _submit(self, exchange: MemberConnection, change: MemberChange) -> None:
        done = partial(self._respond_to_change, exchange, change)
        self._service.change_membership(change, done, exchange)

    def _respond_to_change(
        self, exchange: MemberConnection, change: MemberChange, outcome: ChangeOutcome
    ) -> None:
        if isinstance(outcome, MemberChangeError):
            self._respond(exchange, *_rejection_response(change, outcome))
        elif isinstance(outcome, Unavailable):
            self._respond(exchange, 500, message(failure_text(outcome)))
        elif change.kind is ChangeKind.ADD and outcome is not None:
            self._respond(exchange, 201, member_json(outcome) + b"\n")
        else:
            exchange.respond(204, exchange.client_port.cluster_header, b"")


_INTERNAL_ERROR: Final = (500, message("Internal Server Error"))


def _rejection_response(change: MemberChange, error: MemberChangeError) -> tuple[int, bytes]:
    reason = error.reason
    if reason is ChangeRejection.BAD_URLS:
        return 400, message(error.text)
    if reason is ChangeRejection.ID_EXISTS:
        return 409, message("etcdserver: ID exists")
    if reason is ChangeRejection.URL_EXISTS:
        return 409, message("etcdserver: peerURL exists")
    if reason is ChangeRejection.UNKNOWN_MEMBER:
        return 404, message(f"No such member: {change.member_id:x}")
    if reason is ChangeRejection.REMOVED_MEMBER:
        return 410, message(f"Member permanently removed: {change.member_id:x}")
    return _INTERNAL_ERROR


def add_member_routes(router: Router[MemberConnection], service: Service) -> None:
    def serve(handler: Callable[[MemberConnection], None], exchange: MemberConnection) -> None:
        # Clients would replace their endpoints by this member's list, which is not the cluster's.
        is_apart = service.write_rejection_reason in MISMATCHES
        if exchange.method == b"GET" and is_apart:
            exchange.send_away()
            exchange.abort_response()
        else:
            handler(exchange)

    route = MembersRoute(service)
    router.add(PATH, METHODS, partial(serve, route))
    router.add(PATH + b"/", METHODS, partial(serve, route))
    router.add(b"/v2/machines", (b"GET", b"HEAD"), partial(serve, route.machines))

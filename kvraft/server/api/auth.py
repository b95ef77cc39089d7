"""The routes under `/v2/auth`: users, roles, and enabling auth.

Each request is checked in this order: whether the cluster supports auth yet, the path, the method,
the client's root role, the body (etcd-2.3.8.md, sections 22.1, 22.3, 22.4 and 22.5).
"""

import logging
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain
from typing import Final

from kvraft.core.auth import model
from kvraft.core.auth.listing import END, Listing
from kvraft.core.auth.model import AuthError, Role, User
from kvraft.core.replica.outcomes import Unavailable
from kvraft.server.api.access import BUSY, AccessControl
from kvraft.server.api.auth_store import MAX_AUTH_BYTES, Busy, Problem, size_bytes
from kvraft.server.api.errors import failure_text
from kvraft.server.api.limits import LISTING_COST_US
from kvraft.server.api.member_connection import MemberConnection
from kvraft.server.api.service import Service
from kvraft.server.api.streams import SlicedResponse
from kvraft.server.http.buffers import Reservation
from kvraft.server.http.response import JSON
from kvraft.server.http.router import Router, reject_method

# This limits the body of a request for a user or role. Parsing that much takes about 2 ms.
MAX_AUTH_BODY_BYTES: Final = 256 << 10

PATH: Final = b"/v2/auth"
NOT_CAPABLE: Final = "Not capable of accessing auth feature during rolling upgrades."
_LIST_METHODS: Final = (b"GET",)
_ITEM_METHODS: Final = (b"GET", b"PUT", b"DELETE")
_log: Final = logging.getLogger("kvraft.etcdhttp")

type Serve = Callable[[MemberConnection], None]
type ServeOne = Callable[[MemberConnection, str], None]


class AuthRoutes:
    """Serves `/v2/auth/enable`, `/v2/auth/users` and `/v2/auth/roles`."""

    __slots__ = ("_access", "_auth", "_service")

    def __init__(self, service: Service, access: AccessControl) -> None:
        self._service = service
        self._access = access
        self._auth = access.auth

    # --- the order of checks ------------------------------------------------------------

    def when_capable(self, serve: Serve, exchange: MemberConnection) -> None:
        """Call `serve` if the cluster has agreed on a version; every version supports auth.

        A member that has just started may not know the cluster version yet.
        """

        def serve_if_capable() -> None:
            if self._service.cluster_version is None:
                exchange.respond_message(500, NOT_CAPABLE)
            else:
                serve(exchange)

        if self._service.cluster_version is None:
            self._access.when_ready(exchange, serve_if_capable)
        else:
            serve(exchange)

    def enable(self, exchange: MemberConnection) -> None:
        """Serve `/v2/auth/enable`."""
        method = exchange.method
        if method not in _ITEM_METHODS:
            reject_method(exchange, _ITEM_METHODS)
        elif method == b"GET":
            self._access.when_ready(exchange, lambda: self._show_enabled(exchange))
        else:
            change = self._auth.enable if method == b"PUT" else self._auth.disable
            done = partial(self._respond_to_change, exchange)
            self._access.require_root(exchange, lambda: change(done, exchange))

    def users(self, exchange: MemberConnection) -> None:
        """Serve `/v2/auth/users` and everything below it."""
        get, put, delete = self._get_user, self._put_user, self._delete_user
        self._serve(exchange, b"/users", self._list_users, get, put, delete)

    def roles(self, exchange: MemberConnection) -> None:
        """Serve `/v2/auth/roles` and everything below it."""
        get, put, delete = self._get_role, self._put_role, self._delete_role
        self._serve(exchange, b"/roles", self._list_roles, get, put, delete)

    def _serve(
        self,
        exchange: MemberConnection,
        collection: bytes,
        show_all: Serve,
        get: ServeOne,
        put: ServeOne,
        delete: ServeOne,
    ) -> None:
        path = exchange.path[len(PATH) + len(collection) :].strip(b"/")
        if b"/" in path:
            exchange.respond_message(400, "Invalid path")
            return
        methods = _ITEM_METHODS if path else _LIST_METHODS
        method = exchange.method
        if method not in methods:
            reject_method(exchange, methods)
            return
        name = path.decode("utf-8", "surrogateescape")
        if not name:
            run = partial(show_all, exchange)
        elif method == b"GET":
            run = partial(get, exchange, name)
        else:
            run = partial(put if method == b"PUT" else delete, exchange, name)
        self._access.require_root(exchange, run)

    # --- reading ------------------------------------------------------------------------

    def _show_enabled(self, exchange: MemberConnection) -> None:
        document = b'{"enabled":true}\n' if self._auth.enabled else b'{"enabled":false}\n'
        self._respond(exchange, 200, document)

    def _list_users(self, exchange: MemberConnection) -> None:
        records = self._auth.records()
        self._respond_in_slices(exchange, Listing(records).users(), records)

    def _list_roles(self, exchange: MemberConnection) -> None:
        records = self._auth.records()
        self._respond_in_slices(exchange, Listing(records).roles(), records)

    def _get_user(self, exchange: MemberConnection, name: str) -> None:
        user = self._auth.user(name)
        if user is None:
            self._reject(exchange, 404, f"auth: User {name} does not exist.")
            return
        records: dict[bytes, bytes] = {}
        for role in user.roles or ():
            record = model.role_record(role)
            if value := self._service.store.get_record(record):
                records[record] = value
            elif role != model.ROOT:
                self._reject_missing_role(exchange, role)
                return
        self._respond_in_slices(exchange, Listing(records).user(user), records)

    def _get_role(self, exchange: MemberConnection, name: str) -> None:
        role = self._auth.role(name)
        if role is None:
            self._reject_missing_role(exchange, name)
        else:
            self._respond(exchange, 200, model.role_json(role) + b"\n")

    def _reject_missing_role(self, exchange: MemberConnection, name: str) -> None:
        self._reject(exchange, 404, f"auth: Role {name} does not exist.")

    # --- changing -----------------------------------------------------------------------

    def _put_user(self, exchange: MemberConnection, name: str) -> None:
        def put(problem: Problem, user: User | None, created: bool) -> None:
            if user is None:
                self._respond_with_error(exchange, problem)
                return
            # As in etcd, a new user created with roles gets 200, not 201.
            status = 201 if created and not request.roles else 200
            self._respond(exchange, status, model.changed_user_json(user) + b"\n")

        try:
            request = model.requested_user(_limited_body(exchange), name)
        except AuthError as error:
            self._respond_with_error(exchange, error)
        else:
            creates_only = _creates_only(exchange)
            self._auth.put_user(request, put, exchange, new_only=creates_only)

    def _put_role(self, exchange: MemberConnection, name: str) -> None:
        def put(problem: Problem, role: Role | None, created: bool) -> None:
            if role is None:
                self._respond_with_error(exchange, problem)
            else:
                self._respond(exchange, 201 if created else 200, model.role_json(role) + b"\n")

        try:
            request = model.requested_role(_limited_body(exchange), name)
        except AuthError as error:
            self._respond_with_error(exchange, error)
        else:
            self._auth.put_role(request, put, exchange)

    def _delete_user(self, exchange: MemberConnection, name: str) -> None:
        self._auth.delete_user(name, partial(self._respond_to_change, exchange), exchange)

    def _delete_role(self, exchange: MemberConnection, name: str) -> None:
        self._auth.delete_role(name, partial(self._respond_to_change, exchange), exchange)

    # --- responses ----------------------------------------------------------------------

    def _respond_to_change(self, exchange: MemberConnection, problem: Problem) -> None:
        if problem is None:
            self._respond(exchange, 200, b"")
        else:
            self._respond_with_error(exchange, problem)

    def _respond_with_error(self, exchange: MemberConnection, problem: Problem) -> None:
        if isinstance(problem, AuthError):
            self._reject(exchange, problem.status, problem.text)
        elif isinstance(problem, Busy):
            self._reject(exchange, 503, BUSY)
        else:
            assert isinstance(problem, Unavailable)
            _log.error("%s", problem.cause)
            self._reject(exchange, 500, failure_text(problem))

    def _reject(self, exchange: MemberConnection, status: int, text: str) -> None:
        exchange.respond_message(status, text, exchange.client_port.cluster_header)

    def _respond(self, exchange: MemberConnection, status: int, body: bytes) -> None:
        exchange.respond(status, JSON + exchange.client_port.cluster_header, body)

    def _respond_in_slices(
        self, exchange: MemberConnection, slices: Iterator[bytes], records: Mapping[bytes, bytes]
    ) -> None:
        """A document of one slice is an ordinary response, which may have a Content-Length."""
        first = next(slices)
        if first.endswith(END):
            self._respond(exchange, 200, first)
            return
        exchange.port.budget.spend(LISTING_COST_US)
        # The response keeps its records alive if they change. Those beyond the limit do not count,
        # or a small member could not list them to a slow client.
        memory = Reservation(exchange.port.response_buffers)
        memory.add(min(size_bytes(records), MAX_AUTH_BYTES))
        stream = SlicedResponse(exchange, 200, chain((first,), slices), memory.close)
        exchange.respond_with_stream(JSON + exchange.client_port.cluster_header, stream)


def _creates_only(exchange: MemberConnection) -> bool:
    """Whether a PUT must not change an existing user: `If-None-Match: *`.

    Without it, a PUT of name and password creates a user or replaces a password, as in etcd, and a
    client cannot rule out the latter by reading first.
    """
    return any(
        name.lower() == b"if-none-match" and value.rstrip(b" \t") == b"*"
        for name, value in exchange.fields
    )


def _limited_body(exchange: MemberConnection) -> bytes:
    if exchange.body_too_large or len(exchange.body) > MAX_AUTH_BODY_BYTES:
        raise AuthError(413, f"The request body exceeds {MAX_AUTH_BODY_BYTES} bytes")
    try:
        exchange.body.decode()
    except UnicodeDecodeError:
        # Otherwise a password or a pattern would be stored with other bytes.
        raise AuthError(400, "The request body is not UTF-8") from None
    return exchange.body


def add_auth_routes(
    router: Router[MemberConnection], service: Service, access: AccessControl
) -> None:
    routes = AuthRoutes(service, access)
    enable, users, roles = (
        partial(routes.when_capable, serve) for serve in (routes.enable, routes.users, routes.roles)
    )
    router.add(PATH + b"/enable", (), enable)
    for collection, serve in ((b"/users", users), (b"/roles", roles)):
        router.add(PATH + collection, (), serve)
        router.add(PATH + collection + b"/", (), serve)

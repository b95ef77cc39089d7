"""What `--enable-v2=false` does at a client port: it closes the v2 keys, unless there are some.

A store can get v2 keys at any time: from a snapshot, or through a member without the flag. So the
store is examined for each request, once it has caught up. Members, users and statistics stay
available, since `--join`, `kvraftctl` and backups need them. So do the hidden keys with which
`--join` reserves a name, but only to administrators.

Invariant: an open gate stays open until the process exits, because a client must be able to create
a key again after the last one has expired.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kvraft.lib.program.logs import logger
from kvraft.server.api.keys_route import PREFIX
from kvraft.server.http.response import message

if TYPE_CHECKING:
    from kvraft.core.store.store import Store
    from kvraft.server.api.client_port import ClientPort

CLOSED: Final = "the v2 keys are disabled by --enable-v2=false; use the v3 API"
HAS_KEYS: Final = (
    "the v2 keys are served despite --enable-v2=false, because the store has some; if you need "
    "them, remove the flag and run `kvraftctl auth setup`, or else delete them and restart all "
    "members"
)
RESERVATION_PREFIX: Final = "/_kvraft-joining-"  # then a member's name in hexadecimal
_is_reservation: Final = re.compile(RESERVATION_PREFIX.encode() + rb"[0-9a-f]*").fullmatch


def has_keys(store: Store) -> bool:
    """Whether the store has v2 keys or directories, other than those of `--join`."""
    return not all(_is_reservation(b"/" + name) for name in store.root.children)


class V2Gate:
    """Decides whether one member or observer serves the v2 keys."""

    def __init__(self, port: ClientPort, *, is_open: bool) -> None:
        self._port = port
        self.is_open = is_open

    def is_closed(self) -> bool:
        """Open the gate if the store has keys; return whether it is still closed."""
        service = self._port.service
        if not self.is_open and service.accepting() and has_keys(service.store):
            self.is_open = True
            logger("etcdserver").warning("%s", HAS_KEYS)
        return not self.is_open

    def serve(self, serve: Callable[[Any], None], exchange: Any) -> None:
        """Pass a request to `serve`, unless it is about the keys and the gate is closed."""
        port = self._port
        if not (exchange.path + b"/").startswith(PREFIX + b"/") or not self.is_closed():
            serve(exchange)
        elif not port.service.accepting():
            port.startup.hold(partial(self.serve, serve, exchange), exchange)
        elif _is_reservation(exchange.path[len(PREFIX) :]):
            port.access.require_root(exchange, partial(serve, exchange))
        else:
            # etcd also responds with 404. `kvraftctl top` reads the indices in the headers.
            exchange.respond(404, port.success_headers(port.service.store.index), message(CLOSED))

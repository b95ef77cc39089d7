"""Makes the error name its cause when a test confuses the v2 and v3 APIs."""

from typing import Final

from kvraft.lib.go.json_encoding import go_json
from kvraft.lib.grpc_codes import Code
from kvraft.server.http.response import JSON, NO_GRPC, PLAIN_ERROR, V3_PREFIXES
from kvraft.server.http.router import NOT_FOUND
lazy from kvraft.client.client import Client
lazy from kvraft.embedded.node import Node
lazy from kvraft.server.api.member_connection import MemberConnection

_OLDEST_V3_PREFIX: Final = b"/v3alpha/"  # etcd3gw chooses it when `/version` reports 2.3
_NO_V3: Final = f"{NO_GRPC} (in tests: use the fixture kvraft_v3_server, or enable_v3=True)"
_V2_CLIENT: Final = (
    "this client uses the v2 API, which does not see v3 keys; read those with a v3 client such as "
    "aetcd or etcd3gw"
)


def explain_v3_keys(client: Client) -> None:
    """Make the client's KeyNotFound say that it cannot see v3 keys."""
    client._not_found_hint = _V2_CLIENT


def explain_missing_v3(node: Node) -> None:
    """Make a running member without v3 tell JSON clients how a test enables it."""
    for prefix in (*V3_PREFIXES, _OLDEST_V3_PREFIX):
        node.running_member.client_port.router.add(prefix, (), _reject_v3)


def _reject_v3(exchange: MemberConnection) -> None:
    if exchange.method != b"POST":
        exchange.respond(404, PLAIN_ERROR, NOT_FOUND)
        return
    document = {"error": _NO_V3, "message": _NO_V3, "code": int(Code.UNIMPLEMENTED)}
    # Also as the reason phrase, which is all that etcd3gw and urllib show of a response.
    exchange.respond(404, JSON, go_json(document), reason=_NO_V3.encode())

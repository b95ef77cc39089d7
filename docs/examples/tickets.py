"""A replicated service that gives each customer a ticket number, and never gives one out twice.

    PUT /tickets/CUSTOMER    returns the customer's number; a new customer gets the next one
    GET /tickets             returns all numbers

Each process is one member of the cluster, and any of them serves both requests.
docs/guide/embedding.md shows how to create the certificates and start the processes.
"""

import argparse
import asyncio
import json
import ssl
from collections.abc import Iterable

from aiohttp import web

import kvraft


class Tickets:
    """The replicated state. A command is the name of a customer."""

    def __init__(self) -> None:
        self.numbers: dict[str, int] = {}

    def apply(self, command: bytes, index: int) -> int:
        # A repeated command changes nothing, so a client may retry after any failure.
        return self.numbers.setdefault(command.decode(), len(self.numbers) + 1)

    def snapshot(self) -> list[bytes]:
        return [json.dumps(self.numbers).encode()]

    def restore(self, parts: Iterable[bytes]) -> None:
        self.numbers = json.loads(b"".join(parts))


def create_node(args: argparse.Namespace, tickets: Tickets) -> kvraft.Node:
    """Configure the member. Both of its ports accept only the certificates of other members."""
    return kvraft.Node(
        f"{args.name}.data",
        name=args.name,
        state_machine=tickets,
        initial_cluster=args.initial_cluster,
        join=args.join,
        # The members replicate the log through this port.
        peer_url=f"https://{args.host}:{args.peer_port}",
        peer_cert_file=f"{args.name}.pem",
        peer_key_file=f"{args.name}.key",
        peer_trusted_ca_file="members-ca.pem",
        peer_client_cert_auth=True,
        # New members ask to join through this one.
        client_url=f"https://{args.host}:{args.client_port}",
        cert_file=f"{args.name}.pem",
        key_file=f"{args.name}.key",
        trusted_ca_file="members-ca.pem",
        client_cert_auth=True,
    )


def create_app(node: kvraft.Node, tickets: Tickets) -> web.Application:
    """Build the service's own API."""

    async def take_ticket(request: web.Request) -> web.Response:
        try:
            number = await node.submit(request.match_info["customer"].encode())
        except (kvraft.DidNotHappen, kvraft.OutcomeUnknown) as error:
            raise web.HTTPServiceUnavailable(text=f"{error}\n") from error
        return web.Response(text=f"{number}\n")

    async def list_tickets(request: web.Request) -> web.Response:
        try:
            await node.read_barrier()  # without it, the newest tickets could be missing
        except kvraft.ClientError as error:
            raise web.HTTPServiceUnavailable(text=f"{error}\n") from error
        return web.Response(text=json.dumps(tickets.numbers) + "\n")

    app = web.Application()
    app.router.add_put("/tickets/{customer}", take_ticket)
    app.router.add_get("/tickets", list_tickets)
    return app


async def serve(args: argparse.Namespace) -> None:
    """Run the member and the service until the member fails or is removed."""
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile="clients-ca.pem")
    tls.load_cert_chain(f"{args.name}.pem", f"{args.name}.key")
    tls.verify_mode = ssl.CERT_REQUIRED

    tickets = Tickets()
    async with create_node(args, tickets) as node:
        await node.wait_ready()
        runner = web.AppRunner(create_app(node, tickets))
        await runner.setup()
        try:
            await web.TCPSite(runner, args.host, args.service_port, ssl_context=tls).start()
            print(f"{args.name} is ready", flush=True)
            while node.running:  # noqa: ASYNC110
                await asyncio.sleep(1)
        finally:
            await runner.cleanup()
    raise SystemExit(f"{args.name} has stopped: {node.failed}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Run one member of the ticket service.")
    parser.add_argument("name", help="the member's name; it uses NAME.pem, NAME.key and NAME.data")
    parser.add_argument("service_port", type=int)
    parser.add_argument("client_port", type=int)
    parser.add_argument("peer_port", type=int)
    parser.add_argument("--host", default="127.0.0.1", help="the address of this machine")
    cluster = parser.add_mutually_exclusive_group(required=True)
    cluster.add_argument("--initial-cluster", help="NAME=PEER-URL,... of the first members")
    cluster.add_argument("--join", help="the client URL of a running member")
    asyncio.run(serve(parser.parse_args()))

"""A member with v3 whose clients have fake transports, and which must release all they used."""

import contextlib
import gc

from kvraft.server.api.member_connection import MemberConnection
from kvraft.server.http.http2 import Http2Connection, Stream
from kvraft.server.v3.gateway import GatewayCall
from kvraft.server.v3.grpc import GrpcCall
from tests.server.v3.services import serving
from tests.support.loops import until

PER_CLIENT = {MemberConnection, Http2Connection, Stream, GrpcCall, GatewayCall}


def _instances():
    return [each for each in gc.get_objects() if type(each) in PER_CLIENT]


class Server:
    def __init__(self, member):
        self.member = member
        self.backend = member.running.v3.backend
        self.port = self.backend.port
        self.transports = []

    def connect(self, transport_class):
        self.transports.append(transport_class(self.port))
        return self.transports[-1]

    async def released(self):
        port = self.port
        await until(
            lambda: not (self.backend.call_count or port.buffered_bytes or port.unsent_bytes)
        )


@contextlib.asynccontextmanager
async def without_leaks(directory, size=1, **config):
    """The garbage collector is off, as for old objects in a server: reference cycles remain."""
    async with serving(directory, size, **config) as clients:
        server, earlier = Server(clients[0].member), _instances()
        gc.disable()
        try:
            yield server
            for transport in server.transports:
                transport.hang_up()
            await server.released()
            await until(lambda: len(_instances()) == len(earlier))
        finally:
            gc.enable()

"""A gRPC connection to one server at a time: grpcio, with the codec of kvraft."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

import grpc  # type: ignore[import-untyped]

from jepsen_like.cluster.connection import CONNECT_TIMEOUT_S, NotSentError
from jepsen_like.cluster.deadline import end_tasks
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.workloads.clients import REFUSED_PAUSE_S
from kvraft.core.mvcc.errors import RpcError
from kvraft.lib import protobuf

MAX_FIELDS: Final = 1 << 24  # far more than any response of a test run has
OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),  # each recorded operation is sent at most once
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # each channel has its own connection
)


class V3Client:
    def __init__(self, name: str, cluster: ProcessCluster, rng: random.Random) -> None:
        self._name, self._cluster, self._rng = name, cluster, rng
        self._channel: Any = None
        self._server = cluster.pick_server(rng)

    def describe(self) -> str:
        return f"{self._name} at m{self._server + 1}"

    async def change_server(self, server: int | None = None) -> None:
        """Disconnect. The next call goes to this server, or to a random one."""
        channel, self._channel = self._channel, None
        self._server = self._cluster.pick_server(self._rng) if server is None else server
        if channel is not None:
            await channel.close()

    async def stream[M: protobuf.Message](
        self,
        name: str,
        send: Callable[[Any], Coroutine[Any, Any, None]],
        response: type[M],
        receive: Callable[[M], None],
        seconds: float,
    ) -> None:
        """Run a bidirectional call until it fails or the time is up. Raises NotSentError."""
        channel = await self._connected()
        call = channel.stream_stream(f"/etcdserverpb.{name}", protobuf.encode)(timeout=seconds)
        sender = asyncio.create_task(send(call))
        try:
            with suppress(grpc.RpcError):
                async for data in call:
                    receive(protobuf.decode(response, data, MAX_FIELDS))
        finally:
            call.cancel()
            await end_tasks([sender])

    async def call[M: protobuf.Message](
        self, name: str, request: tuple[Any, ...], response: type[M], timeout_s: float
    ) -> M:
        """Send one message and receive one. Raises NotSentError or RpcError."""
        channel = await self._connected()
        method = channel.unary_unary(f"/etcdserverpb.{name}")
        try:
            data = await method(protobuf.encode(request), timeout=timeout_s)
        except grpc.RpcError as error:
            raise RpcError(error.code().value[0], error.details()) from None
        return protobuf.decode(response, data, MAX_FIELDS)

    async def _connected(self) -> Any:
        ready, failed = grpc.ChannelConnectivity.READY, grpc.ChannelConnectivity.TRANSIENT_FAILURE
        if self._channel is None:
            host, port = self._cluster.address(self._server)
            self._channel = grpc.aio.insecure_channel(f"ipv4:{host}:{port}", OPTIONS)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                while (state := self._channel.get_state(True)) not in (ready, failed):
                    await self._channel.wait_for_state_change(state)
        except TimeoutError:
            state = failed
        if state is failed:
            await self.change_server()
            await asyncio.sleep(REFUSED_PAUSE_S)
            raise NotSentError("cannot connect")
        return self._channel

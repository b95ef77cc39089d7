"""A scripted server, and a cluster with it as the only member."""

import contextlib
import json
import random
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

from jepsen_like.cluster.members import LOCALHOST
from jepsen_like.cluster.process_cluster import ProcessCluster
from tests.support import scripted

type Responder = Callable[[str], bytes | None]
"""Method and target of a request -> what is sent back; None to hang up."""


class OneMember:
    """The part of a cluster that clients use."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.starts = 0

    def pick_server(self, rng: random.Random) -> int:
        del rng
        return 0

    def servers(self) -> list[int]:
        return [0]

    def incarnation(self, number: int) -> int:
        return number + self.starts

    def address(self, number: int) -> tuple[str, int]:
        assert number == 0
        return LOCALHOST, self.port

    def as_cluster(self) -> ProcessCluster:
        return cast(ProcessCluster, self)


def response(status: int, document: object, index: int = 9) -> bytes:
    """A complete response with a JSON document, or with these bytes."""
    return scripted.http_response(status, document, X_Etcd_Index=index)


def stream(*documents: Any, index: int = 9) -> bytes:
    lines = [json.dumps(document).encode() + b"\n" for document in documents]
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(line), line) for line in lines)
    return scripted.head(200, X_Etcd_Index=index) + chunks + b"0\r\n\r\n"


@contextlib.asynccontextmanager
async def server(responder: Responder) -> AsyncIterator[OneMember]:
    async with scripted.Scripted(scripted.sends(lambda seen: responder(str(seen)))) as member:
        yield OneMember(member.port)


def document(index: int, value: str = "") -> dict[str, Any]:
    node = {"key": "/c/k", "value": value or str(index), "modifiedIndex": index}
    return {"action": "set", "node": node}


def chunk(index: int, value: str = "") -> bytes:
    line = json.dumps(document(index, value)).encode() + b"\n"
    return b"%x\r\n%b\r\n" % (len(line), line)

"""The workload `register`, with a real `kvraftctl` process for each write.

The command fails over by itself. If it applied a write twice, or again after its own exit, a key's
history would have no linearization, and the log would have one value twice.
"""

import asyncio
import json
import re
import sys
from asyncio.subprocess import PIPE
from typing import Any, Final

from jepsen_like.check.history import Operation, Outcome
from jepsen_like.cluster.connection import Response
from jepsen_like.workloads.clients import Client, read_response
from jepsen_like.workloads.register import Register
from jepsen_like.workloads.workload import Context
from kvraft.core.store.request import Request
from kvraft.lib.cli.errors import BAD_CONNECTION

PROGRAM: Final = (sys.executable, "-P", "-m", "kvraft_cli.main")
# Most faults last longer than the first timeout, so the command has time to try other members.
TIMEOUTS: Final = ("--timeout=300ms", "--total-timeout=3s")
_API_ERROR: Final = re.compile(rb"Error:  (\d+): .* \[(\d+)\]\n")


class CommandClient(Client):
    """Sets and swaps keys with `kvraftctl`, which gets the URLs of all members."""

    async def write(self, request: Request) -> Operation:
        operation = self._recorder.begin(self.number)
        operation.request, operation.node_path = request, request.path
        operation.tag = request.value
        operation.member = -1 - operation.number  # unknown, so it equals no other
        condition = ("--swap-with-value", request.prev_value) if request.prev_value else ()
        process = await asyncio.create_subprocess_exec(
            *(*PROGRAM, *TIMEOUTS, "--endpoints", ",".join(self._cluster.client_urls())),
            *("-o", "json", "set", *condition, request.path, request.value),
            stdout=PIPE,
            stderr=PIPE,
        )
        out, err = await process.communicate()
        self._recorder.end(operation, _read_output(operation, await process.wait(), out, err))
        return operation


def _read_output(operation: Operation, code: int, out: bytes, err: bytes) -> Outcome:
    if code == 0:
        return read_response(operation, Response(200, {}, out), json.loads(out))
    found = _API_ERROR.fullmatch(err)
    error: dict[str, Any] = {"errorCode": int(found[1]), "index": int(found[2])} if found else {}
    outcome = read_response(operation, Response(400, {}, err), error)
    return Outcome.FAILED if code == BAD_CONNECTION else outcome


def command_registers(context: Context) -> Register:
    return Register(context, CommandClient)

"""Both ends of the control socket of a harnessed member.

Each call is one connection. The member's end has its own threads, so it responds while the event
loop is blocked. A request is one line of JSON with the name of the `call` and its named arguments.
The response has `result` or `error`:

    {"call": "arm", "point": "before log sync", "do": "power", "after": 3, "seconds": 0,
     "mode": "torn"}
"""

import asyncio
import contextlib
import json
import os
import socketserver
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

type Calls = Mapping[str, Callable[..., Any]]


class Control:
    """The client end. Calls raise ConnectionError if the member is down or rejects them."""

    def __init__(self, path: str | Path) -> None:
        self.path = str(path)

    async def arm(
        self, point: str, do: str, after: int = 1, seconds: float = 0.0, mode: str = ""
    ) -> None:
        """Arm a failpoint for its `after`-th hit from now.

        The actions are "kill", "power" (a power cut in `mode`), "sleep" (for `seconds`) and
        "error".
        """
        await self._call("arm", point=point, do=do, after=after, seconds=seconds, mode=mode)

    async def disarm(self) -> None:
        await self._call("disarm")

    async def block(self, seconds: float) -> None:
        """Block the event loop for `seconds`; returns at once."""
        await self._call("block", seconds=seconds)

    async def power_cut(self, mode: str = "nothing", seed: int = 0) -> None:
        """Cut the power; the process has exited when this returns.

        `mode` decides how much unsynced data survives: "nothing", "everything", "some" or "torn".
        """
        with contextlib.suppress(
            ConnectionResetError, BrokenPipeError, asyncio.IncompleteReadError
        ):
            await self._call("power_cut", mode=mode, seed=seed)

    async def disk(self, **how: float) -> None:
        """Set fields of `lossy_files.Faults`; the others stay as they are."""
        await self._call("disk", **how)

    async def passed(self) -> dict[str, int]:
        """How often this process has hit each failpoint."""
        counts: dict[str, int] = await self._call("passed")
        return counts

    async def _call(self, name: str, **arguments: Any) -> Any:
        reader, writer = await asyncio.open_unix_connection(self.path)
        try:
            writer.write(json.dumps({"call": name, **arguments}).encode() + b"\n")
            line = await reader.readuntil()
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()
        handle_call = json.loads(line)
        if "error" in handle_call:
            raise ConnectionError(f"{name}: {handle_call['error']}")
        return handle_call["result"]


class _Server(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True

    def __init__(self, path: str, calls: Calls) -> None:
        self.calls = calls
        super().__init__(path, _Handler)


class _Handler(socketserver.StreamRequestHandler):
    server: _Server

    def handle(self) -> None:
        for line in self.rfile:
            self.wfile.write(json.dumps(handle_call(self.server.calls, line)).encode() + b"\n")


def handle_call(calls: Calls, line: bytes) -> dict[str, Any]:
    try:
        arguments = json.loads(line)
        call = calls[arguments.pop("call")]
        return {"result": call(**arguments)}
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        return {"error": f"{type(error).__name__}: {error}"}


def serve(path: str, calls: Calls) -> None:
    """Listen at `path` for as long as the process lives. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)  # left by an earlier process
    server = _Server(path, calls)
    threading.Thread(target=server.serve_forever, name="control", daemon=True).start()

"""`GET /healthz`, a liveness probe.

Its status is 200 even without the store: a restart would not help, and would interrupt the traffic
of the udp backend. The body reports an outage, or rejected credentials.
"""

import socket
from collections.abc import Callable
from typing import Final

from aiohttp import web

from kvraft.errors import CallerError
from kvraft.lib.http.aiohttp_guard import GuardedApplication
from kvraft.lib.http.guards import Guards, RejectionTexts
from kvraft.lib.program.logs import logger

REJECTION_TEXTS: Final = RejectionTexts(
    host=b"The host name %b is not one of this machine's; use the machine's IP address\n",
    origin=b"There is nothing to change here\n",
)
_log = logger("flannel")


async def serve(host: str, port: int, store_problem: Callable[[], str] = str) -> GuardedApplication:
    """Start the health server; `cleanup` of the result stops it. Raises CallerError."""

    async def healthy(_request: web.Request) -> web.Response:
        problem = f", but {text}" if (text := store_problem()) else ""
        return web.Response(text=f"flanneld is running{problem}")

    application = web.Application()
    application.router.add_get("/healthz", healthy)
    runner = web.AppRunner(application)
    await runner.setup()
    front = GuardedApplication(runner, Guards({socket.gethostname()}, texts=REJECTION_TEXTS), _log)
    try:
        await front.open(host=host, port=port)
    except OSError as error:
        await front.cleanup()
        raise CallerError(f"-healthz-ip, -healthz-port: {error.strerror or error}") from None
    return front

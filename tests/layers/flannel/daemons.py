"""Run several flannel daemons in one process: `python -m tests.layers.flannel.daemons`.

Reads one command line of `kvraft-flanneld` from each line of standard input.
"""

import asyncio
import sys

from kvraft.layers.flannel import settings
from kvraft.layers.flannel.main import FlannelServer
from kvraft.layers.flannel.settings import FlannelSettings
from kvraft.lib.program import logs
from kvraft.lib.program.daemon import Shutdown


async def main(lines):
    logs.configure()
    shutdown = Shutdown()
    parsed = [settings.parse(line.split(), {}) for line in lines]
    hosts = [FlannelServer(each, shutdown) for each in parsed if isinstance(each, FlannelSettings)]
    await shutdown.future
    for host in hosts:
        await host.stop()


if __name__ == "__main__":
    asyncio.run(main(sys.stdin.readlines()))

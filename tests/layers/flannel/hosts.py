"""Helpers that run a flannel daemon on a fake kernel."""

import asyncio
import contextlib
import random
from ipaddress import IPv4Interface
from typing import Final

from kvraft.layers.flannel import settings
from kvraft.layers.flannel.daemon import Daemon
from kvraft.layers.flannel.interface import Interface
from kvraft.layers.flannel.settings import FlannelSettings
from tests.support.loops import until

SUBNETS: Final = "/coreos.com/network/subnets"


def make_settings(directory, *args, number=1):
    parsed = settings.parse(["-subnet-file", str(directory / f"{number}.env"), *args], {})
    assert isinstance(parsed, FlannelSettings), parsed
    return parsed


@contextlib.asynccontextmanager
async def running(store, kernel, options, seed=1):
    """Run a daemon; enter the block once the daemon is ready."""
    daemon = Daemon(options, store, kernel, random.Random(seed))
    task = asyncio.create_task(daemon.run())
    try:
        await until(lambda: daemon.ready.is_set() or task.done())
        if task.done():
            task.result()
        yield task
    finally:
        task.cancel()
        await asyncio.wait((task,))


def interface(name, *addresses, mtu=1500):
    return Interface(name, mtu, tuple(map(IPv4Interface, addresses)))

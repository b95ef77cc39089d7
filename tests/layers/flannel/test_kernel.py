"""Errors of the kernel and of pyroute2; `test_network.py` changes a real kernel."""

from __future__ import annotations

import errno
import os
import socket
import sys
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from kvraft.layers.flannel.kernel import MAX_DUMP_ATTEMPTS, Kernel, KernelError
from kvraft.layers.flannel.routes import FdbEntry, Tunnel

pytestmark = pytest.mark.asyncio

HOST = IPv4Address("192.168.77.1")


class NetlinkError(Exception):
    def __init__(self, code):
        super().__init__(code)
        self.code = code


class Interrupted(NetlinkError):
    """Something has changed while a list was read."""


class Handle:
    """In place of a handle of pyroute2."""

    async def __aenter__(self):
        return self

    async def __aexit__(self, *error):
        pass


class Busy(Handle):
    """A host whose interfaces come and go.

    As with a real handle, the rest of an interrupted list is in the way of the next one.
    """

    opened = 0

    def __init__(self):
        Busy.opened += 1
        self._used = False

    async def get_default_routes(self, family):
        return self._listed()

    async def _listed(self):
        if self._used:
            raise NetlinkError(errno.EBUSY)
        self._used = True
        yield {}
        if Busy.opened < 5:
            raise Interrupted(-1)
        yield {"oif": 1}


class Failing(Handle):
    """The kernel refuses every change with this error."""

    def __init__(self, code):
        self._code = code

    async def link(self, command, **options):
        raise NetlinkError(self._code)

    fdb = link


def use(monkeypatch, make):
    """Put something in place of pyroute2 that makes such handles."""
    module = SimpleNamespace(
        NetlinkError=NetlinkError, NetlinkDumpInterrupted=Interrupted, AsyncIPRoute=make
    )
    monkeypatch.setitem(sys.modules, "pyroute2", module)


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (errno.EOPNOTSUPP, "operation not supported; run `modprobe vxlan`, or use the"),
        (errno.EPERM, "operation not permitted; run as root or with CAP_NET_ADMIN; only the"),
        (errno.ENETUNREACH, "network is unreachable"),
    ],
)
async def test_a_kernel_error_names_the_remedy(monkeypatch, code, text):
    use(monkeypatch, lambda: Failing(code))
    async with Kernel() as kernel:
        with pytest.raises(KernelError) as refusal:
            await kernel.make_tunnel(Tunnel("flannel.1", 1, 0, False, "eth0", HOST))
        assert f"Error creating the vxlan device flannel.1: {text}" in str(refusal.value)


async def test_removing_what_is_gone_is_no_failure(monkeypatch):
    use(monkeypatch, lambda: Failing(errno.ENOENT))
    entry = FdbEntry("0a:00:00:00:00:01", HOST, "flannel.1")
    async with Kernel() as kernel:
        await kernel.remove(entry)
        with pytest.raises(KernelError, match=r"^Error adding 0a:00:00:00:00:01 dev flannel"):
            await kernel.put(entry)


async def test_an_interrupted_list_is_read_again(monkeypatch):
    monkeypatch.setattr(Busy, "opened", 0)
    use(monkeypatch, Busy)
    async with Kernel() as kernel:
        assert await kernel.default_device() == socket.if_indextoname(1)
    monkeypatch.setattr(Busy, "opened", -MAX_DUMP_ATTEMPTS)
    async with Kernel() as kernel:
        with pytest.raises(KernelError, match="keeps changing"):
            await kernel.default_device()


async def test_a_missing_library_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "pyroute2", None)
    with pytest.raises(KernelError, match=r"-m pip install pyroute2"):
        async with Kernel():
            pass


async def test_a_device_has_one_daemon(monkeypatch):
    use(monkeypatch, lambda: Failing(0))
    device = f"test{os.getpid()}"
    async with Kernel() as second:
        async with Kernel() as first:
            first.claim(device)
            with pytest.raises(KernelError, match=f"another kvraft-flanneld is using {device}"):
                second.claim(device)
        second.claim(device)

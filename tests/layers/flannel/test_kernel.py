"""Errors of the kernel and of pyroute2; `test_network.py` changes a real kernel."""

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
    """The kernel state changed during a netlink dump."""


class Handle:
    """A fake pyroute2 handle."""

    async def __aenter__(self):
        return self

    async def __aexit__(self, *error):
        pass


class Busy(Handle):
    """A host whose interfaces keep changing.

    As with a real handle, the unread part of an interrupted dump blocks the next dump.
    """

    opened = 0

    def __init__(self):
        Busy.opened += 1
        self._used = False

    async def get_routes(self, family, match):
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
    """The kernel rejects every change with this error."""

    def __init__(self, code):
        self._code = code

    async def link(self, command, **options):
        raise NetlinkError(self._code)

    fdb = link


def patch_pyroute2(monkeypatch, make):
    """Replace pyroute2 with a fake whose handles are created by `make`."""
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
async def test_kernel_error_message_suggests_a_fix(monkeypatch, code, text):
    patch_pyroute2(monkeypatch, lambda: Failing(code))
    async with Kernel() as kernel:
        with pytest.raises(KernelError) as caught:
            await kernel.make_tunnel(Tunnel("flannel.1", 1, 0, False, "eth0", HOST))
        assert f"Error creating the vxlan device flannel.1: {text}" in str(caught.value)


async def test_removing_a_missing_entry_succeeds(monkeypatch):
    patch_pyroute2(monkeypatch, lambda: Failing(errno.ENOENT))
    entry = FdbEntry("0a:00:00:00:00:01", HOST, "flannel.1")
    async with Kernel() as kernel:
        await kernel.remove(entry)
        with pytest.raises(KernelError, match=r"^Error adding 0a:00:00:00:00:01 dev flannel"):
            await kernel.put(entry)


async def test_interrupted_netlink_dump_is_retried(monkeypatch):
    monkeypatch.setattr(Busy, "opened", 0)
    patch_pyroute2(monkeypatch, Busy)
    async with Kernel() as kernel:
        assert await kernel.default_devices() == [socket.if_indextoname(1)]
    monkeypatch.setattr(Busy, "opened", -MAX_DUMP_ATTEMPTS)
    async with Kernel() as kernel:
        with pytest.raises(KernelError, match="keeps changing"):
            await kernel.default_devices()


async def test_missing_pyroute2_error_gives_install_command(monkeypatch):
    monkeypatch.setitem(sys.modules, "pyroute2", None)
    with pytest.raises(KernelError, match=r"-m pip install pyroute2"):
        async with Kernel():
            pass


async def test_device_can_be_claimed_by_only_one_daemon(monkeypatch):
    patch_pyroute2(monkeypatch, lambda: Failing(0))
    device = f"test{os.getpid()}"
    async with Kernel() as second:
        async with Kernel() as first:
            first.claim(device)
            with pytest.raises(KernelError, match=f"another kvraft-flanneld is using {device}"):
                second.claim(device)
        second.claim(device)


@pytest.mark.parametrize(
    ("tables", "devices"),
    [([100, 254], ["eth2", "eth1"]), ([100], ["eth1"]), ([254, 254, 100], ["eth1"]), ([], [])],
)
async def test_default_route_of_the_main_table_comes_first(monkeypatch, tables, devices):
    class Routed(Busy):
        async def _listed(self):
            for device, table in enumerate(tables, 1):
                yield {"oif": device, "table": table}

    patch_pyroute2(monkeypatch, Routed)
    monkeypatch.setattr(socket, "if_indextoname", "eth{}".format)
    async with Kernel() as kernel:
        assert await kernel.default_devices() == devices

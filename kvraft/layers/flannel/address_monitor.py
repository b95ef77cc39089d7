"""Notices when the interface that carries the network loses its address, as with DHCP.

Only another address of the same interface can replace it. While DHCP has no address, the default
route may lead into a network that the other hosts cannot reach.
"""

from __future__ import annotations

import logging
from ipaddress import IPv4Interface

from kvraft.layers.flannel.interface import Interface, NoInterface, choose_interface, public_address
from kvraft.layers.flannel.kernel import Kernel, KernelError
from kvraft.layers.flannel.network_config import Backend
from kvraft.layers.flannel.routes import nat_problem
from kvraft.layers.flannel.settings import FlannelSettings
from kvraft.lib.program.logs import DedupLogger, logger

_log = logger("flannel")


class AddressMonitor:
    """Compares an interface with its state at the daemon's start."""

    def __init__(
        self, kernel: Kernel, settings: FlannelSettings, backend: Backend, interface: Interface
    ) -> None:
        self._kernel = kernel
        self._settings = settings
        self._backend = backend
        self._interface = interface
        self._problems = DedupLogger(_log, logging.ERROR)

    async def replacement(self, address: IPv4Interface) -> IPv4Interface | None:
        """Return the address that has replaced this one; log changes that cannot be followed."""
        name, mtu = self._interface.name, self._interface.mtu
        try:
            now = await self._kernel.interface(name)
        except KernelError as error:
            self._problems.update(str(error))
            return None
        if now is None or address.ip not in (each.ip for each in now.addresses):
            if now is not None and (moved := self._usable_address(now)):
                _log.warning("the address of %s changed from %s to %s", name, address.ip, moved.ip)
                return moved
            self._problems.update(
                f"{name} no longer has the address {address.ip}, so other hosts cannot reach this "
                "one; restore the address, or correct -iface and -public-ip and restart"
            )
        elif now.mtu < mtu:
            self._problems.update(
                f"the MTU of {name} fell from {mtu} to {now.mtu}; restart kvraft-flanneld, then "
                "the containers"
            )
        else:
            self._problems.update()
        return None

    def _usable_address(self, interface: Interface) -> IPv4Interface | None:
        """Return the address that the flags select on the interface, if the backend can use it."""
        settings = self._settings
        try:
            _, address = choose_interface(
                [interface],
                interface.name,
                settings.iface,
                settings.iface_regex,
                settings.public_ip,
            )
        except NoInterface:
            return None
        public_ip = public_address(settings.public_ip, address)
        if address.is_link_local or nat_problem(self._backend, address, public_ip):
            return None
        return address

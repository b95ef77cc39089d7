"""Notices when the interface that carries the network loses its address, as with DHCP.

Only another address of the same interface can replace it. While DHCP has no address, the default
route may lead into a network that the other hosts cannot reach.

An address that the interface had beside the chosen one, or a floating one, is only a *fallback*:
the daemon leaves it as soon as the lost address returns, or a new one appears.
"""

import logging
from dataclasses import replace
from ipaddress import IPv4Interface
from typing import Final, NamedTuple

from kvraft.client.refresher import Clock
from kvraft.layers.flannel.interface import Interface, NoInterface, choose_interface, public_address
from kvraft.layers.flannel.kernel import Kernel, KernelError
from kvraft.layers.flannel.network_config import Backend
from kvraft.layers.flannel.routes import nat_problem
from kvraft.layers.flannel.settings import FlannelSettings
from kvraft.lib.program.logs import DedupLogger, logger

# Before a fallback in another network is used, to which other hosts may have no route. A DHCP
# client retries about once a minute.
FALLBACK_GRACE_S: Final = 300.0
# The monitor ranks addresses by when the daemon first used them, and remembers only this many.
# A host rarely uses more than a few.
MAX_USED_ADDRESSES: Final = 100

_log = logger("flannel")


class _Rank(NamedTuple):
    """Orders addresses: the lowest is preferred."""

    # A floating address is a /32, such as keepalived and load balancers add. No address counts as
    # floating if the daemon started with a /32.
    is_floating: bool
    # A skipped address existed when the daemon started, but was not chosen.
    was_skipped: bool
    first_use: int


class AddressMonitor:
    """Compares an interface with its state at the daemon's start."""

    def __init__(
        self,
        kernel: Kernel,
        settings: FlannelSettings,
        backend: Backend,
        interface: Interface,
        address: IPv4Interface,
        clock: Clock,
    ) -> None:
        self._kernel = kernel
        self._settings = settings
        self._backend = backend
        self._interface = interface
        self._clock = clock
        self._first = address
        self._used = [address.ip]
        self._lost_s: float | None = None
        self._problems = DedupLogger(_log, logging.ERROR)

    async def replacement(self, address: IPv4Interface) -> IPv4Interface | None:
        """Return the address to use instead of this one; log changes that cannot be followed."""
        name, mtu = self._interface.name, self._interface.mtu
        try:
            now = await self._kernel.interface(name)
        except KernelError as error:
            self._problems.update(str(error))
            return None
        is_lost = now is None or address.ip not in (each.ip for each in now.addresses)
        if not is_lost:
            self._lost_s = None
        elif self._lost_s is None:
            self._lost_s = self._clock()
        if now is not None and (best := self._usable_address(now)) and self._is_due(address, best):
            _log.warning("the address of %s changed from %s to %s", name, address.ip, best.ip)
            self._used = [*dict.fromkeys([*self._used, best.ip])][-MAX_USED_ADDRESSES:]
            self._lost_s = None
            return best
        if now is None or is_lost:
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

    def _is_due(self, address: IPv4Interface, best: IPv4Interface) -> bool:
        """Decide whether to move from the address in use to the best one."""
        if self._lost_s is None:
            return self._rank(best) < self._rank(address)
        rank = self._rank(best)
        if (rank.is_floating or rank.was_skipped) and best.network != address.network:
            return self._clock() >= self._lost_s + FALLBACK_GRACE_S
        return True

    def _rank(self, address: IPv4Interface) -> _Rank:
        start = (each.ip for each in self._interface.addresses if each.ip != self._first.ip)
        return _Rank(
            address.network.num_addresses == 1 < self._first.network.num_addresses,
            address.ip in start,
            [*self._used, address.ip].index(address.ip),
        )

    def _usable_address(self, interface: Interface) -> IPv4Interface | None:
        """Return the best address that the flags select on the interface, if the backend allows."""
        settings = self._settings
        try:
            _, address = choose_interface(
                [replace(interface, addresses=tuple(sorted(interface.addresses, key=self._rank)))],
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

"""This machine's id and address, and its key in the registry.

The key has a TTL: when it expires, the machine's units are started elsewhere. So the daemon writes
it at startup, overwriting what a previous daemon left, refreshes it three times per TTL, and
rewrites it if it is lost.
"""

import asyncio
import logging
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvraft.client.errors import ClientError
from kvraft.client.lease import Lease
from kvraft.client.operations import KeyOperations
from kvraft.client.refresher import Clock, boot_time
from kvraft.errors import KvraftError
from kvraft.layers.fleet.model import Machine
from kvraft.layers.fleet.records import encode_machine
from kvraft.layers.fleet.registry_cache import RETRY_S
from kvraft.lib.net.interfaces import interface_address
from kvraft.lib.program.logs import DedupLogger, logger
from kvraft.lib.quoting import quote

# The machine's address is looked up at this interval, as in fleet.
ADDRESS_INTERVAL_S: Final = 60.0
# The machine's key is checked for an overdue refresh this many times per TTL. That is often enough
# for `Registration.uptime_s` to detect any outage that could expire a key.
CHECKS_PER_TTL: Final = 12
ID_FILE: Final = "/etc/machine-id"
# A machine ID becomes part of keys and URLs, so its characters are restricted.
_ID_PATTERN: Final = re.compile(r"[0-9a-zA-Z_.-]{1,64}")
_MISSING_ID_ADVICE: Final = "run systemd-machine-id-setup, or set FLEET_MACHINE_ID"
_ROUTE_TABLE_FILE: Final = "/proc/net/route"
_RTF_UP: Final = 1  # from linux/route.h

_log = logger("fleet")


class NoMachineId(KvraftError):
    """The id of this machine cannot be determined."""


def local_machine_id(given: str = "") -> str:
    """Return the `given` id, or else that of this machine. Raises NoMachineId."""
    text, source = given.strip(), "FLEET_MACHINE_ID"
    if not text:
        source = ID_FILE
        try:
            with open(ID_FILE, encoding="utf-8") as file:
                text = file.read().strip()
        except (OSError, ValueError) as error:
            raise NoMachineId(
                f"unable to determine local machine ID: {error}; {_MISSING_ID_ADVICE}"
            ) from None
    if not _ID_PATTERN.fullmatch(text):
        what = f"{quote(text)} in {source} is not a valid ID" if text else f"{source} is empty"
        raise NoMachineId(f"unable to determine local machine ID: {what}; {_MISSING_ID_ADVICE}")
    return text


def default_device(routes: str) -> str:
    """Return the default route's interface in the kernel's route table; "" for none."""
    rows = [line.split() for line in routes.splitlines()[1:]]
    found = [
        (int(metric), name)
        for name, destination, _gateway, flags, _uses, _users, metric, mask, *_ in rows
        if int(destination, 16) == int(mask, 16) == 0 and int(flags, 16) & _RTF_UP
    ]
    return min(found)[1] if found else ""


def local_address() -> str:
    """Return the default interface's IPv4 address if others can reach it; "" otherwise."""
    try:
        with open(_ROUTE_TABLE_FILE, encoding="ascii") as file:
            address = interface_address(default_device(file.read()))
    except OSError:
        return ""
    if address is None:
        return ""
    unusable = address.is_loopback or address.is_link_local or address.is_multicast
    return "" if unusable else str(address)


class Registration:
    """Maintains this machine's key. `describe` returns its value, and is called periodically."""

    def __init__(
        self,
        store: KeyOperations,
        key: str,
        ttl: int,
        describe: Callable[[], Machine],
        *,
        clock: Clock = boot_time,
    ) -> None:
        self._store = store
        self._lease = Lease(store, ttl, clock=clock)
        self._describe = describe
        self._key = key
        self._written_value = ""
        self._clock = clock
        self._last_overdue_s = clock()  # when the key was last overdue

    @property
    def registered(self) -> bool:
        """True if the key exists, as far as is known."""
        return self._key in self._lease.keys

    def uptime_s(self) -> float:
        """Return the seconds for which the key was refreshed in time, up to the last refresh.

        If this machine could not reach the store, however briefly, other machines may not have
        either. The time since the last refresh does not count: the store may be down now.
        """
        refreshed_s = self._clock() + self._lease.remaining_s(self._key) - self._lease.ttl
        return refreshed_s - self._last_overdue_s

    async def run(self) -> None:
        """Maintain the key until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_refreshes())
            group.create_task(self._maintain_key())

    async def _watch_refreshes(self) -> None:
        while True:
            # A refresh is due every third of the TTL; an outage that expires a key spans two.
            if self._lease.remaining_s(self._key) < self._lease.ttl / 2:
                self._last_overdue_s = self._clock()
            await asyncio.sleep(self._lease.ttl / CHECKS_PER_TTL)

    async def _maintain_key(self) -> None:
        while True:
            if self._written_value and not self.registered:
                await self._warn_of_duplicate_id()
            value = encode_machine(self._describe())
            if value != self._written_value or not self.registered:
                await self._write(value)
            with suppress(TimeoutError):
                async with asyncio.timeout(ADDRESS_INTERVAL_S):
                    await self._lease.lost.wait()

    async def _warn_of_duplicate_id(self) -> None:
        """Log an error if another machine writes this key, as happens with cloned disks."""
        with suppress(ClientError):
            stored_value = (await self._store.get(self._key, quorum=True)).value
            if stored_value != self._written_value:
                advice = (
                    "each machine needs a unique ID: run systemd-machine-id-setup, or set "
                    "machine_id"
                )
                _log.error(
                    "another machine has the same ID, and is registered as %s; %s",
                    stored_value,
                    advice,
                )

    async def _write(self, value: str) -> None:
        failures = DedupLogger(_log, logging.ERROR)
        while True:
            try:
                await self._lease.set(self._key, value)
            except ClientError as error:
                failures.update(f"cannot register this machine (will retry): {error}")
                await asyncio.sleep(RETRY_S)
            else:
                self._written_value = value
                _log.info("registered as %s", value)
                return

    async def renew(self) -> bool:
        """Write the key now; return False if the write failed, so that the key may expire."""
        try:
            await self._lease.set(self._key, encode_machine(self._describe()))
        except ClientError:
            return False
        return True

    async def leave(self) -> None:
        """Delete this machine's key."""
        try:
            await self._lease.revoke()
        except ClientError as error:
            _log.warning(
                "cannot deregister this machine, so it stays listed until its TTL expires: %s",
                error,
            )

    def close(self) -> None:
        """Leave the key to the next daemon, or to its TTL."""
        for key in self._lease.keys:
            self._lease.detach(key)

"""The driver that accesses the registry in the store directly, without a fleetd.

Each call reads everything at once, so the result is consistent. Changes that a fleetd would reject
must be rejected here, too.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Final

from kvraft.client.client import Client
from kvraft.client.errors import KeyNotFound, OutcomeUnknown, Unauthorized
from kvraft.client.loopthread import Portal
from kvraft.client.model import Resync
from kvraft.errors import KvraftError
from kvraft.layers.fleet import names as unit_names
from kvraft.layers.fleet.ctl.driver import LATE_CHANGE_ADVICE, DriverError, UnitStatus, Write
from kvraft.layers.fleet.model import DesiredState, Fleet
from kvraft.layers.fleet.records import KeyLayout
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_view import RegistryView
from kvraft.layers.fleet.unit_file import UnitFile
from kvraft.lib.quoting import quote
from kvraft.lib.versions import FLEET_VERSION
lazy from kvraft.layers.fleet.ctl.tunnel import Tunnel

_VERSION: Final = re.compile(r"v?([0-9]+)\.([0-9]+)\.([0-9]+)")
_BANNER_RULE: Final = "#" * 68


class StoreDriver:
    """A `Driver` on the store. `warn` is called if machines run a newer version."""

    def __init__(
        self,
        client: Client,
        keys: KeyLayout,
        warn: Callable[[str], None],
        tunnel: Tunnel | None = None,
    ) -> None:
        self._client = client
        self._tunnel = tunnel
        self._keys = keys
        self._registry = Registry(client, keys)
        self._portal = Portal()
        self._warn: Callable[[str], None] | None = warn

    def fleet(self, *_parts: str, names: Collection[str] | None = None) -> Fleet:
        """Read the whole fleet, whatever is requested: it is a single read."""
        fleet = self._call(self._read)
        if self._warn is not None:
            if newer := newer_version([machine.version for machine in fleet.machines.values()]):
                self._warn(version_warning(newer))
            self._warn = None
        return fleet

    def create(self, name: str, file: UnitFile, desired: DesiredState) -> None:
        if not file.options:
            raise DriverError("the unit has no options")
        _check_not_template(name, desired)
        self._call(self._registry.submit, name, file, desired)

    def set_desired_state(self, name: str, desired: DesiredState) -> None:
        _check_not_template(name, desired)
        self._call(self._registry.set_desired_state, name, desired)

    def launch_once(self, name: str) -> None:
        self._call(self._registry.launch_once, name)

    def destroy(self, name: str) -> None:
        self._call(self._registry.destroy, name)

    def set_metadata(self, machine: str, name: str, value: str | None) -> None:
        self._call(self._registry.set_metadata, machine, name, value)

    def tail(self, name: str) -> str | None:
        return self._call(self._registry.tail, name)

    def local_status(self, name: str) -> UnitStatus | None:
        """Return None, since the store runs no units."""
        return None

    def local_journal(self, name: str, query: Mapping[str, str], write: Write) -> None:
        """Never called, as `local_status` knows no units."""

    def close(self) -> None:
        self._portal.call(self._client.close)
        self._portal.close()
        if self._tunnel is not None:
            self._tunnel.close()

    async def _read(self) -> Fleet:
        try:
            result = await self._client.get(self._keys.root, recursive=True, quorum=True)
        except KeyNotFound:
            return Fleet()  # nothing has been written yet
        view = RegistryView(self._keys)
        view.apply(Resync(result.node, result.etcd_index, "read"))
        return view.fleet()

    def _call[**P, T](
        self, function: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        try:
            return self._portal.call(function, *args, **kwargs)
        except Unauthorized as error:
            advice = f"pass --etcd-username and --etcd-password with access to {self._keys.root}"
            raise DriverError(f"{error}; {advice}") from None
        except OutcomeUnknown as error:
            raise DriverError(f"{error}; {LATE_CHANGE_ADVICE}") from None
        except KvraftError as error:
            raise DriverError(str(error)) from None


def _check_not_template(name: str, desired: DesiredState) -> None:
    if desired is not DesiredState.INACTIVE and unit_names.split(name).is_template:
        raise DriverError(f"cannot activate template {quote(name)}")


def newer_version(versions: Iterable[str]) -> str:
    """Return the highest of the versions if it is newer than this program; "" otherwise."""
    found = [(_parse_version(version), version) for version in versions if _parse_version(version)]
    highest, text = max(found, default=((), ""))
    return text if highest > _parse_version(FLEET_VERSION) else ""


def _parse_version(version: str) -> tuple[int, ...]:
    """Parse a version into comparable numbers; () if it is malformed."""
    found = _VERSION.match(version)
    return tuple(map(int, found.groups())) if found else ()


def version_warning(newer: str) -> str:
    """Return the original fleetctl's warning that machines run a newer version."""
    return (
        f"{_BANNER_RULE}\n"
        f"WARNING: fleetctl ({FLEET_VERSION}) is older than the latest registered\n"
        f"version of fleet found in the cluster ({newer}). You are strongly\n"
        "recommended to upgrade fleetctl to prevent incompatibility issues.\n"
        f"{_BANNER_RULE}"
    )

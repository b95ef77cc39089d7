"""Calls systemd's manager over D-Bus.

Connects on demand, and again after systemd or the bus has restarted. Must not know what a fleet is.
Invariant: every failed call raises SystemdError, and every call has a timeout.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any, Final

from kvraft.layers.fleet.backend import BackendError

CONNECT_TIMEOUT_S: Final = 10.0  # a healthy bus responds within milliseconds
# Reloading thousands of units is slow, so a call gets as long as systemd's default start timeout.
CALL_TIMEOUT_S: Final = 90.0
_SERVICE: Final = "org.freedesktop.systemd1"
_OBJECT: Final = "/org/freedesktop/systemd1"
_MANAGER: Final = f"{_SERVICE}.Manager"
_PROPERTIES: Final = "org.freedesktop.DBus.Properties"
_JOB_REMOVED: Final = "JobRemoved"
_SYSTEM_BUS: Final = "unix:path=/run/dbus/system_bus_socket"
_NOT_PERMITTED: Final = frozenset(
    (
        "org.freedesktop.DBus.Error.AccessDenied",
        "org.freedesktop.DBus.Error.InteractiveAuthorizationRequired",
    )
)

NO_SUCH_UNIT: Final = f"{_SERVICE}.NoSuchUnit"


class SystemdError(BackendError):
    """A call failed; `code` is the name of systemd's error, "" if there was no response."""

    def __init__(self, reason: str, code: str = "") -> None:
        super().__init__(reason)
        self.code = code


class Manager:
    """The manager of the whole machine, or with `user` that of the user of this process.

    `on_job_removed` receives the object path, the unit and the result of each job that has ended.
    Raises ImportError where dbus-fast is not installed.
    """

    def __init__(
        self, user: bool, on_job_removed: Callable[[str, str, str], None] = lambda *_: None
    ) -> None:
        import_module("dbus_fast.aio")
        self._dbus_fast: Any = import_module("dbus_fast")
        self._user = user
        self._on_job_removed = on_job_removed
        self._connect_lock = asyncio.Lock()
        self._bus: Any = None
        self._disconnect_task: asyncio.Task[None] | None = None

    async def get(self, name: str) -> Any:
        """Return a property of the manager. Raises SystemdError."""
        [variant] = await self.call("Get", "ss", _MANAGER, name, interface=_PROPERTIES)
        return variant.value

    async def call(
        self, method: str, signature: str = "", *values: object, interface: str = _MANAGER
    ) -> list[Any]:
        """Call a method of the manager. Raises SystemdError."""
        bus = await self._ensure_connected()
        message = self._dbus_fast.Message(
            destination=_SERVICE,
            path=_OBJECT,
            interface=interface,
            member=method,
            signature=signature,
            body=list(values),
        )
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                reply = await bus.call(message)
        except TimeoutError:
            reason = f"systemd did not respond to {method} within {CALL_TIMEOUT_S:.0f} s"
            raise SystemdError(reason) from None
        except (OSError, EOFError) as error:
            raise SystemdError(f"the connection to systemd broke during {method}") from error
        if reply.message_type is self._dbus_fast.MessageType.ERROR:
            raise _call_error(reply.error_name, reply.body)
        body: list[Any] = reply.body
        return body

    async def close(self) -> None:
        """Disconnect; a later call reconnects."""
        if self._disconnect_task is not None:
            self._bus.disconnect()
            await self._disconnect_task

    async def _ensure_connected(self) -> Any:
        async with self._connect_lock:
            if self._bus is None or not self._bus.connected:
                self._bus = await self._connect()
                self._disconnect_task = asyncio.create_task(_wait_for_disconnect(self._bus))
            return self._bus

    async def _connect(self) -> Any:
        address = bus_address(self._user, os.environ)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                bus = await self._dbus_fast.aio.MessageBus(bus_address=address).connect()
                await self._listen_for_jobs(bus)
                return bus
        except (OSError, EOFError, self._dbus_fast.DBusFastError) as error:
            reason = str(error) or "no response"
            raise SystemdError(f"cannot reach systemd at {address}: {reason}") from error

    async def _listen_for_jobs(self, bus: Any) -> None:
        """systemd announces the jobs of this connection even without its method Subscribe."""
        bus.add_message_handler(self._on_message)
        await bus.send(
            self._dbus_fast.Message(
                destination="org.freedesktop.DBus",
                path="/org/freedesktop/DBus",
                interface="org.freedesktop.DBus",
                member="AddMatch",
                signature="s",
                body=[f"type='signal',sender='{_SERVICE}',member='{_JOB_REMOVED}'"],
            )
        )

    def _on_message(self, message: Any) -> None:
        # Any user can address a signal to this connection, but only systemd's broadcasts match.
        if message.member == _JOB_REMOVED and not message.destination:
            self._on_job_removed(*message.body[1:])


async def _wait_for_disconnect(bus: Any) -> None:
    """Wait for the disconnect, so that asyncio does not log its cause as unretrieved."""
    with contextlib.suppress(OSError, EOFError):
        await bus.wait_for_disconnect()


def bus_address(user: bool, environ: Mapping[str, str]) -> str:
    """Return the address of the system bus, or of the user's bus. Raises SystemdError."""
    if not user:
        return environ.get("DBUS_SYSTEM_BUS_ADDRESS") or _SYSTEM_BUS
    if address := environ.get("DBUS_SESSION_BUS_ADDRESS"):
        return address
    if directory := environ.get("XDG_RUNTIME_DIR"):
        return f"unix:path={directory}/bus"
    raise SystemdError("cannot find this user's D-Bus session; set DBUS_SESSION_BUS_ADDRESS")


def _call_error(code: str, body: list[Any]) -> SystemdError:
    reason = str(body[0]) if body else code
    if code in _NOT_PERMITTED:
        reason += " Run as root, or set -systemd-user to run units as this user."
    return SystemdError(reason, code)

"""The driver for the HTTP API of a fleetd, kvraft's or the original.

Error messages are those of the original fleetctl, which scripts and users rely on.
"""

import errno
import json
import os
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from kvraft.client.codec import JSON
from kvraft.layers.fleet import requirements
from kvraft.layers.fleet.ctl.driver import (
    LATE_CHANGE_ADVICE,
    DriverError,
    NoFleetd,
    UnitStatus,
    Write,
)
from kvraft.layers.fleet.model import (
    DESIRED_STATES,
    OUTCOME_UNKNOWN,
    DesiredState,
    Fleet,
    Machine,
    Unit,
    UnitState,
)
from kvraft.layers.fleet.records import text_field
from kvraft.layers.fleet.start_job import StartJob
from kvraft.layers.fleet.unit_file import Option, UnitFile
from kvraft.lib.cli.errors import RequestError, TransportError
from kvraft.lib.cli.url import Url, encode_form
lazy from kvraft.layers.fleet.ctl.tunnel import Tunnel
lazy from kvraft.lib.cli.http import Transport
lazy from kvraft.lib.http.message import Response

ROOT: Final = "/fleet/v1"
KVRAFT_ROOT: Final = "/kvraft/v1"  # kvraft's extensions
PARTS: Final = ("units", "machines", "states")
BAD_REQUEST: Final = 400
NOT_FOUND: Final = 404
# Only kvraft-fleetd sends these two headers.
EXIT_STATUS_HEADER: Final = "x-exit-status"
MACHINE_ID_HEADER: Final = "x-machine-id"
# `systemctl status` exits with this code for an unknown unit.
UNKNOWN_UNIT: Final = 4
PERMISSION_DENIED: Final = os.strerror(errno.EACCES).lower()


class ApiError(DriverError):
    """A fleetd rejected a request; `status` is the HTTP status."""

    def __init__(self, text: str, status: int) -> None:
        super().__init__(text)
        self.status = status


class ApiDriver:
    """A `Driver` that sends requests to one fleetd; `endpoint` names it in error messages."""

    def __init__(
        self,
        transport: Transport,
        server: Url,
        endpoint: str,
        timeout_s: float,
        tunnel: Tunnel | None = None,
    ) -> None:
        self._endpoint = endpoint
        self._tunnel = tunnel
        self._transport = transport
        self._server = server
        self._timeout_s = timeout_s

    def fleet(self, *parts: str, names: Collection[str] | None = None) -> Fleet:
        found = None if parts or names is not None else self._get_fleet()
        if found is None:
            found = {part: list(self._list(part, names)) for part in parts or PARTS}
        return Fleet(
            {unit.name: unit for unit in map(_decode_unit, found.get("units", ()))},
            {machine.id: machine for machine in map(_decode_machine, found.get("machines", ()))},
            {state[:2]: state for state in map(_decode_state, found.get("states", ()))},
            text_field(found, "leader"),
        )

    def create(self, name: str, file: UnitFile, desired: DesiredState) -> None:
        options = [
            {"section": option.section, "name": option.name, "value": option.value}
            for option in file.options
        ]
        self._request(
            "PUT",
            _unit_path(name),
            body={"name": name, "desiredState": desired, "options": options},
        )

    def set_desired_state(self, name: str, desired: DesiredState) -> None:
        self._request("PUT", _unit_path(name), body={"name": name, "desiredState": desired})

    def launch_once(self, name: str) -> None:
        _raise_for_status(self._exchange("PUT", f"{KVRAFT_ROOT}{_unit_path(name)}/once"))

    def destroy(self, name: str) -> None:
        self._request("DELETE", _unit_path(name))

    def set_metadata(self, machine: str, name: str, value: str | None) -> None:
        change: dict[str, object] = {"op": "remove", "path": f"/{machine}/metadata/{name}"}
        if value is not None:
            change |= {"op": "add", "value": {"value": value}}
        self._request("PATCH", "/machines", body=[change])

    def tail(self, name: str) -> str | None:
        """Fetch the stored log lines; the original responds as if there were none."""
        response = self._exchange("GET", f"{KVRAFT_ROOT}{_unit_path(name)}/tail")
        if response.status == NOT_FOUND:
            return None
        _raise_for_status(response)
        return response.body.decode("utf-8", "replace")

    def local_status(self, name: str) -> UnitStatus | None:
        """Fetch the status from kvraft-fleetd; the original has no such route."""
        response = self._exchange("GET", f"{KVRAFT_ROOT}{_unit_path(name)}/status")
        code = response.headers.get(EXIT_STATUS_HEADER, "")
        if response.status >= BAD_REQUEST or not code.isdecimal() or int(code) == UNKNOWN_UNIT:
            return None
        text = response.body.decode("utf-8", "replace")
        return UnitStatus(text, int(code), response.headers.get(MACHINE_ID_HEADER, ""))

    def local_journal(self, name: str, query: Mapping[str, str], write: Write) -> None:
        """Stream the journal to `write`."""
        path = f"{KVRAFT_ROOT}{_unit_path(name)}/journal"
        _raise_for_status(
            self._exchange("GET", path, encode_form(list(query.items())), write=write)
        )

    def close(self) -> None:
        self._transport.close()
        if self._tunnel is not None:
            self._tunnel.close()

    def _get_fleet(self) -> dict[str, Any] | None:
        """Fetch the whole fleet in one request; None from the original, which lacks the route."""
        response = self._exchange("GET", f"{KVRAFT_ROOT}/fleet")
        # on any error, the requests of the original API report the cause
        return None if response.status >= BAD_REQUEST else _decode_response(response)

    def _list(self, part: str, names: Collection[str] | None) -> Iterator[Mapping[str, Any]]:
        path = "state" if part == "states" else part
        if names is None or part == "machines":
            yield from self._pages(path, part)
            return
        for name in names:
            if part == "states":
                yield from self._pages(path, part, ("unitName", name))
                continue
            try:
                yield self._request("GET", _unit_path(name))
            except ApiError as error:
                if error.status != NOT_FOUND:
                    raise

    def _pages(self, path: str, field: str, *query: tuple[str, str]) -> Iterator[Mapping[str, Any]]:
        """Yield all items of a paginated list."""
        token = ""
        while True:
            pages = [("nextPageToken", token)] if token else []
            page = self._request("GET", f"/{path}", *pages, *query)
            yield from page.get(field) or ()
            if not (token := page.get("nextPageToken", "")):
                return

    def _request(
        self, method: str, path: str, *query: tuple[str, str], body: object = None
    ) -> dict[str, Any]:
        form = encode_form([("alt", "json"), *query])
        return _decode_response(self._exchange(method, ROOT + path, form, body))

    def _exchange(
        self,
        method: str,
        path: str,
        query: str = "",
        body: object = None,
        write: Write | None = None,
    ) -> Response:
        url = self._server.with_path(self._server.path.rstrip("/") + path, query)
        data = None if body is None else json.dumps(body).encode()
        deadline = None if write else self._transport.now_s() + self._timeout_s
        headers = [("Content-Type", JSON)] if data else []
        try:
            return self._transport.exchange(
                method, url, headers=headers, body=data, deadline=deadline, receive=write
            )
        except RequestError as error:
            if isinstance(error, TransportError) and error.dialing:
                raise NoFleetd(
                    f"cannot connect to kvraft-fleetd: {error.text}; {_connection_advice(error)}"
                ) from None
            text = f"no response from kvraft-fleetd at {self._endpoint}: {error.text}"
            if method != "GET":
                text += f"; {OUTCOME_UNKNOWN}; {LATE_CHANGE_ADVICE}"
            raise DriverError(text) from None


def _connection_advice(error: TransportError) -> str:
    if PERMISSION_DENIED in error.text:
        return "run as root, or as the owner of the socket"
    return "start the daemon with --api-listen, or set --endpoint to its address"


def _decode_response(response: Response) -> dict[str, Any]:
    """Parse the JSON object of a response. Raises DriverError."""
    _raise_for_status(response)
    if not response.body:
        return {}
    try:
        found = json.loads(response.body)
    except ValueError, RecursionError:
        found = None
    if not isinstance(found, dict):
        raise DriverError("the response is not a JSON object; check that --endpoint is a fleetd")
    return found


def _raise_for_status(response: Response) -> None:
    """Raise ApiError for an error response, worded as in the original."""
    if response.status < BAD_REQUEST:
        return
    text = response.body.decode("utf-8", "replace")
    try:
        message = json.loads(text)["error"]["message"]
    except ValueError, RecursionError, LookupError, TypeError:
        raise ApiError(
            f"googleapi: got HTTP response code {response.status} with body: {text}",
            response.status,
        ) from None
    if str(message).endswith(OUTCOME_UNKNOWN):
        message = f"{message}; {LATE_CHANGE_ADVICE}"
    raise ApiError(f"googleapi: Error {response.status}: {message}", response.status)


def _unit_path(name: str) -> str:
    return f"/units/{name}"


def _decode_machine(document: Mapping[str, Any]) -> Machine:
    return Machine(
        text_field(document, "id"),
        text_field(document, "primaryIP"),
        document.get("metadata") or {},
        document.get("capabilities") or {},
        api_url=text_field(document, "apiURL"),
    )


def _decode_unit(document: Mapping[str, Any]) -> Unit:
    name, target = text_field(document, "name"), text_field(document, "machineID")
    options = document.get("options") or ()
    file = UnitFile.of(
        tuple(
            Option(*(text_field(option, field) for field in Option._fields)) for option in options
        )
    )
    launched = text_field(document, "currentState") == DesiredState.LAUNCHED
    return Unit(
        name,
        file,
        requirements.read(file, name),
        DESIRED_STATES.get(text_field(document, "desiredState")),
        target,
        target if launched else "",
        once if isinstance(once := document.get("once"), int) else 0,
    )


def _decode_state(document: Mapping[str, Any]) -> UnitState:
    return UnitState(
        text_field(document, "name"),
        text_field(document, "machineID"),
        text_field(document, "systemdLoadState"),
        text_field(document, "systemdActiveState"),
        text_field(document, "systemdSubState"),
        text_field(document, "hash"),
        StartJob.parse(text_field(document, "startJob")),
    )

"""The original API as a pure function from a request to a response and registry changes.

    response = handle(fleet, request, token_limit)

`application` applies the changes before it sends the response; if that fails, it sends an error
instead. Invariant: a rejected request changes nothing.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

from kvraft.errors import CallerError
from kvraft.layers.fleet import names, requirements, unit_file
from kvraft.layers.fleet.api import discovery, documents
from kvraft.layers.fleet.model import DesiredState, Fleet, Unit, UnitState
from kvraft.layers.fleet.records import encode_json
from kvraft.layers.fleet.unit_file import UnitFile
from kvraft.lib.quoting import quote

ROOTS: Final = ("/fleet/v1", "/v1-alpha")
JSON: Final = "application/json"
# The machine ID and the metadata name become components of a key, so neither may be `.` or `..`.
_METADATA_PATH: Final = re.compile(r"/(?!\.\.?/)([^/]+)/metadata/(?!\.\.?$)([A-Za-z0-9_.-]+)")


class ApiRequest(NamedTuple):
    """A request: its decoded path, and all values of the relevant parameters and headers."""

    method: str
    path: str
    query: Mapping[str, Sequence[str]] = frozendict()
    content_types: Sequence[str] = ()
    body: bytes = b""


class Submit(NamedTuple):
    """Create a unit, or replace its content."""

    name: str
    file: UnitFile
    desired: DesiredState


class SetDesiredState(NamedTuple):
    """Change the desired state of a unit."""

    name: str
    desired: DesiredState


class Destroy(NamedTuple):
    """Remove a unit."""

    name: str


class SetMetadata(NamedTuple):
    """Set one metadata key of a machine; None removes it."""

    machine: str
    name: str
    value: str | None


type Change = Submit | SetDesiredState | Destroy | SetMetadata


class ApiResponse(NamedTuple):
    """A response, and the changes to apply before it is sent."""

    status: int
    body: str = ""
    changes: tuple[Change, ...] = ()


class RequestRejected(CallerError):
    """A rejection with its HTTP status; any other CallerError is a 400."""

    def __init__(self, status: int, message: str = "") -> None:
        super().__init__(message)
        self.status = status


def handle(fleet: Fleet, request: ApiRequest, token_limit: int) -> ApiResponse:
    try:
        return _route(fleet, request, token_limit)
    except CallerError as error:
        return error_response(error)


def error_response(error: CallerError) -> ApiResponse:
    status = error.status if isinstance(error, RequestRejected) else HTTPStatus.BAD_REQUEST
    return ApiResponse(status, encode_json({"error": {"code": status, "message": str(error)}}))


def fleet_document(fleet: Fleet) -> str:
    """Return the whole fleet consistently; the original's pages may not match each other."""
    found = {
        "leader": fleet.leader,
        "machines": [
            {
                "apiURL": each.api_url,
                "capabilities": dict(each.capabilities),
                **documents.machine_document(each),
            }
            for each in _sorted_values(fleet.machines)
        ],
        "states": [
            documents.state_document(state)
            | ({"startJob": state.start_job} if state.start_job else {})
            for state in _matching_states(fleet, {})
        ],
        "units": [
            {"hash": unit.file.hash, "once": unit.once, **documents.unit_document(fleet, unit)}
            for unit in _sorted_values(fleet.units)
        ],
    }
    return encode_json(found)


def _route(fleet: Fleet, request: ApiRequest, token_limit: int) -> ApiResponse:
    page = partial(_page_response, request.query, token_limit)
    match _split_path(request.path):
        case []:
            raise RequestRejected(HTTPStatus.METHOD_NOT_ALLOWED)
        case ["discovery"]:
            if request.method != "GET":
                raise CallerError("only HTTP GET supported against this resource")
            return ApiResponse(HTTPStatus.OK, discovery.document())
        case ["machines"]:
            _require_method(request, "GET", "PATCH")
            if request.method == "PATCH":
                changes = documents.decode_metadata_changes(request.body)
                return ApiResponse(
                    HTTPStatus.NO_CONTENT, changes=tuple(map(_metadata_change, changes))
                )
            return page("machines", _sorted_values(fleet.machines), documents.machine_document)
        case ["units"]:
            _require_method(request, "GET")
            return page(
                "units", _sorted_values(fleet.units), partial(documents.unit_document, fleet)
            )
        case ["units", name] if name:
            _require_method(request, "GET", "PUT", "DELETE")
            return _handle_unit(fleet, request, name)
        case ["state"]:
            _require_method(request, "GET")
            return page("states", _matching_states(fleet, request.query), documents.state_document)
        case ["state", name] if name:
            _require_method(request, "GET")
            found = _matching_states(fleet, {"unitName": [name]})
            if not found:
                raise RequestRejected(HTTPStatus.NOT_FOUND, "unit state does not exist")
            return ApiResponse(HTTPStatus.OK, encode_json(documents.state_document(found[0])))
    raise RequestRejected(HTTPStatus.NOT_FOUND)


def _split_path(path: str) -> list[str]:
    """Split a path below its API root. Raises RequestRejected if it has no root."""
    if path == "/":
        return []
    for root in ROOTS:
        if path == root or path.startswith(f"{root}/"):
            return path[len(root) :].split("/")[1:]
    raise RequestRejected(HTTPStatus.NOT_FOUND)


def _require_method(request: ApiRequest, *methods: str) -> None:
    if request.method not in methods:
        *others, last = methods
        allowed = f"{', '.join(others)} and {last}" if others else last
        message = f"only {allowed} supported against this resource"
        raise RequestRejected(HTTPStatus.METHOD_NOT_ALLOWED, message)


def _page_response[T](
    query: Mapping[str, Sequence[str]],
    limit: int,
    name: str,
    entries: Sequence[T],
    write: Callable[[T], documents.Document],
) -> ApiResponse:
    page = documents.decode_page_token(query.get("nextPageToken", ()), limit)
    found, token = documents.paginate(entries, page, limit)
    return ApiResponse(
        HTTPStatus.OK, encode_json(documents.listing(name, map(write, found), token))
    )


def _sorted_values[T](entries: Mapping[str, T]) -> list[T]:
    return [entries[name] for name in sorted(entries)]


def _matching_states(fleet: Fleet, query: Mapping[str, Sequence[str]]) -> list[UnitState]:
    """Return the states that match the query, sorted by unit and machine."""
    unit, machine = (query.get(name, ("",))[0] for name in ("unitName", "machineID"))
    found = (key for key in fleet.states if unit in ("", key[0]) and machine in ("", key[1]))
    return [fleet.states[key] for key in sorted(found)]


def _metadata_change(change: documents.MetadataChange) -> SetMetadata:
    if change.operation not in ("add", "replace", "remove"):
        raise CallerError("invalid op: expect add, remove, or replace")
    place = _METADATA_PATH.fullmatch(change.path)
    if place is None:
        raise CallerError("machine metadata path invalid")
    if change.operation == "remove":
        return SetMetadata(place[1], place[2], None)
    if not change.value:
        raise CallerError("invalid value: add and replace require a value")
    return SetMetadata(place[1], place[2], change.value)


def _handle_unit(fleet: Fleet, request: ApiRequest, name: str) -> ApiResponse:
    unit = fleet.units.get(name)
    if request.method == "PUT":
        _check_content_type(request.content_types)
        try:
            body = documents.decode_unit(request.body)
        except documents.InvalidDocument as error:
            raise CallerError(f"unable to decode body: {error}") from None
        return _put_unit(unit, name, body)
    if unit is None:
        raise RequestRejected(HTTPStatus.NOT_FOUND, "unit does not exist")
    if request.method == "DELETE":
        return ApiResponse(HTTPStatus.NO_CONTENT, changes=(Destroy(name),))
    return ApiResponse(HTTPStatus.OK, encode_json(documents.unit_document(fleet, unit)))


def _check_content_type(given: Sequence[str]) -> None:
    if len(given) != 1:
        problem = f"expected 1 Content-Type, got {len(given)}"
    elif given[0].partition(";")[0].strip().lower() != JSON:
        problem = f"only acceptable Content-Type is {JSON}"
    else:
        return
    raise RequestRejected(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, problem)


def _put_unit(unit: Unit | None, name: str, body: documents.UnitBody) -> ApiResponse:
    """Create or replace a unit, or set its desired state; validates in the original's order."""
    if body.name not in ("", name):
        raise CallerError(
            f"name in URL {quote(name)} differs from unit name in request body {quote(body.name)}"
        )
    names.check(name)
    if unit is None and not body.options:
        raise RequestRejected(HTTPStatus.CONFLICT, "unit does not exist and options field empty")
    file = UnitFile.of(body.options)
    unit_file.check(file)
    requirements.check(file)
    if body.desired not in ("", *DesiredState):
        raise CallerError(f"invalid value {quote(body.desired)} for JobState")
    desired = DesiredState(body.desired or DesiredState.INACTIVE)
    if unit is None or (body.options and file != unit.file):
        return ApiResponse(HTTPStatus.CREATED, changes=(Submit(name, file, desired),))
    if not body.desired:
        message = "must provide DesiredState to update existing unit"
        raise RequestRejected(HTTPStatus.CONFLICT, message)
    if names.split(name).is_template and desired is not DesiredState.INACTIVE:
        raise CallerError(f"cannot activate template {quote(name)}")
    return ApiResponse(HTTPStatus.NO_CONTENT, changes=(SetDesiredState(name, desired),))

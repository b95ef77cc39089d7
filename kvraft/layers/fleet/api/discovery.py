"""The discovery document that client generators read, byte for byte the original's. Pure."""

import json
from typing import Any, Final, NamedTuple

from kvraft.layers.fleet.model import DesiredState

_STRING: Final = {"type": "string"}
_STATE: Final = {"type": "string", "enum": [str(desired) for desired in DesiredState]}
_MAP: Final = {"type": "object", "properties": {}, "additionalProperties": _STRING}


def _ref(schema: str) -> dict[str, str]:
    return {"$ref": schema}


def _array_of(schema: str) -> dict[str, object]:
    return {"type": "array", "items": _ref(schema)}


def _string_properties(*names: str) -> dict[str, Any]:
    return dict.fromkeys(names, _STRING)


_SCHEMAS: Final[dict[str, dict[str, Any]]] = {
    "Machine": {**_string_properties("id", "primaryIP"), "metadata": _MAP},
    "MachinePage": {"machines": _array_of("Machine"), "nextPageToken": _STRING},
    "UnitOption": _string_properties("section", "name", "value"),
    "Unit": {
        "name": _STRING,
        "options": _array_of("UnitOption"),
        "desiredState": _STATE,
        "currentState": _STATE,
        "machineID": {"type": "string", "required": True},
    },
    "UnitPage": {"units": _array_of("Unit"), "nextPageToken": _STRING},
    "UnitState": _string_properties(
        "name", "hash", "machineID", "systemdLoadState", "systemdActiveState", "systemdSubState"
    ),
    "UnitStatePage": {"states": _array_of("UnitState"), "nextPageToken": _STRING},
}


class _Method(NamedTuple):
    """One API method; names in braces in its path are parameters, too."""

    name: str
    request: str
    description: str
    response: str = ""
    query: tuple[str, ...] = ()
    body: str = ""


_PAGE: Final = ("nextPageToken",)
_RESOURCES: Final = {
    "Machines": (
        _Method(
            "Machine.List",
            "GET machines",
            "Retrieve a page of Machine objects.",
            "MachinePage",
            _PAGE,
        ),
    ),
    "Units": (
        _Method("Unit.List", "GET units", "Retrieve a page of Unit objects.", "UnitPage", _PAGE),
        _Method("Unit.Get", "GET units/{unitName}", "Retrieve a single Unit object.", "Unit"),
        _Method("Unit.Delete", "DELETE units/{unitName}", "Delete the referenced Unit object."),
        _Method("Unit.Set", "PUT units/{unitName}", "Create or update a Unit.", body="Unit"),
    ),
    "UnitState": (
        _Method(
            "UnitState.Get",
            "GET state/{unitName}",
            "Retrieve a page of a single UnitState object.",
            "UnitState",
        ),
        _Method(
            "UnitState.List",
            "GET state",
            "Retrieve a page of UnitState objects.",
            "UnitStatePage",
            (*_PAGE, "unitName", "machineID"),
        ),
    ),
}


def document() -> str:
    found = {
        "kind": "discovery#restDescription",
        "discoveryVersion": "v1",
        "id": "fleet:v1",
        "name": "schema",
        "version": "v1",
        "title": "fleet API",
        "description": "",
        "documentationLink": "http://github.com/coreos/fleet",
        "protocol": "rest",
        "icons": {"x16": "", "x32": ""},
        "labels": [],
        "baseUrl": "$ENDPOINT/fleet/v1/",
        "basePath": "/fleet/v1/",
        "rootUrl": "$ENDPOINT/",
        "servicePath": "fleet/v1/",
        "batchPath": "batch",
        "parameters": {},
        "auth": {},
        "schemas": {
            name: {"id": name, "type": "object", "properties": properties}
            for name, properties in _SCHEMAS.items()
        },
        "resources": {
            name: {"methods": {each.name.partition(".")[2]: _describe(each) for each in methods}}
            for name, methods in _RESOURCES.items()
        },
    }
    return json.dumps(found, indent=2) + "\n"


def _describe(method: _Method) -> dict[str, Any]:
    verb, _, path = method.request.partition(" ")
    found: dict[str, Any] = {
        "id": f"fleet.{method.name}",
        "description": method.description,
        "httpMethod": verb,
        "path": path,
        "parameters": {name: {**_STRING, "location": "query"} for name in method.query},
    }
    if "{unitName}" in path:
        found["parameters"] = {"unitName": {**_STRING, "location": "path", "required": True}}
        found["parameterOrder"] = ["unitName"]
    if method.body:
        found["request"] = _ref(method.body)
    if method.response:
        found["response"] = _ref(method.response)
    return found

"""The registry's keys and values, in the format of every fleet implementation. Pure.

    machines/<id>/object, machines/<id>/metadata/<key>    a machine; the first has a TTL
    unit/<hash>                                           the content of a unit
    job/<name>/object, target-state, target, job-state    a unit; the last has a TTL
    state/<name>, states/<name>/<machine id>              its state; both have a TTL
    lease/engine-leader, engine/version                   the leading engine
    job/<name>/once                                       kvraft: see `Registry.launch_once`
    tail/<name>                                           kvraft: last log lines of a failed unit
    registry/id, replaces, inventory/<machine id>         kvraft: see `trusted_registry`

Readers accept fields in any order and ignore unknown ones. A malformed value raises InvalidRecord,
which must not crash any caller.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from kvraft.errors import CallerError
from kvraft.layers.fleet.model import Inventory, Machine, UnitState
from kvraft.layers.fleet.start_job import StartJob
from kvraft.layers.fleet.unit_file import UnitFile, parse

DEFAULT_KEY_PREFIX: Final = "/_coreos.com/fleet"
ENGINE_VERSION: Final = 1
_HASH_BYTES: Final = 20
# Go escapes these so that no browser takes JSON for HTML; its decoder accepts both forms.
_GO_JSON_ESCAPES: Final = str.maketrans(
    {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
)


class InvalidRecord(CallerError):
    """A value in the registry is malformed."""


class KeyLayout:
    """Builds the names of the registry's keys below a prefix."""

    def __init__(self, prefix: str = DEFAULT_KEY_PREFIX) -> None:
        self.root = "/" + prefix.strip("/")
        self.lease = f"{self.root}/lease/engine-leader"
        self.engine_version = f"{self.root}/engine/version"
        self.registry = f"{self.root}/registry/id"
        self.replaces = f"{self.root}/registry/replaces"

    def machine(self, machine: str) -> str:
        return f"{self.root}/machines/{machine}/object"

    def metadata(self, machine: str, name: str) -> str:
        """Return the key of one metadata entry that was set at run time."""
        return f"{self.root}/machines/{machine}/metadata/{name}"

    def inventory(self, machine: str) -> str:
        return f"{self.root}/registry/inventory/{machine}"

    def content(self, file_hash: str) -> str:
        return f"{self.root}/unit/{file_hash}"

    def job(self, unit: str, part: str = "") -> str:
        """Return a unit's directory, or one of its keys, such as `object`."""
        return f"{self.root}/job/{unit}" + (f"/{part}" if part else "")

    def state(self, unit: str, machine: str) -> str:
        return f"{self.root}/states/{unit}/{machine}"

    def last_state(self, unit: str) -> str:
        """Return the state key for old readers, which assume one machine per unit."""
        return f"{self.root}/state/{unit}"

    def tail(self, unit: str) -> str:
        """Return the key with the last log lines of a failed unit."""
        return f"{self.root}/tail/{unit}"


def encode_json(value: Mapping[str, object]) -> str:
    """Encode an object as Go does: without spaces, with the fields in order."""
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return text.translate(_GO_JSON_ESCAPES)


def encode_machine(machine: Machine) -> str:
    """Encode a machine; `API` is a kvraft extension, omitted if empty."""
    api = {"API": machine.api_url} if machine.api_url else {}
    return encode_json(
        {
            "ID": machine.id,
            "PublicIP": machine.public_ip,
            "Metadata": dict(machine.metadata),
            "Capabilities": dict(machine.capabilities),
            "Version": machine.version,
            **api,
        }
    )


def decode_machine(text: str) -> Machine:
    """Decode a machine, without the metadata changes made at run time."""
    fields = _decode_object(text)
    return Machine(
        text_field(fields, "ID"),
        text_field(fields, "PublicIP"),
        {key: value for key, value in _object_items(fields, "Metadata") if isinstance(value, str)},
        {
            key: value
            for key, value in _object_items(fields, "Capabilities")
            if isinstance(value, bool)
        },
        text_field(fields, "Version"),
        text_field(fields, "API"),
    )


def encode_job(name: str, file_hash: str) -> str:
    return encode_json({"Name": name, "UnitHash": list(bytes.fromhex(file_hash))})


def decode_job_hash(text: str) -> str:
    numbers = _decode_object(text).get("UnitHash")
    try:
        found = bytes(numbers) if isinstance(numbers, list) else b""
    except TypeError, ValueError:
        found = b""
    if len(found) != _HASH_BYTES:
        raise InvalidRecord("its UnitHash is not a list of 20 bytes")
    return found.hex()


def encode_content(file: UnitFile) -> str:
    return encode_json({"Raw": file.text})


def decode_content(text: str) -> UnitFile:
    """Decode the unit file of a content record. Also raises UnitFileError."""
    return parse(text_field(_decode_object(text), "Raw"))


def encode_state(state: UnitState) -> str:
    machine = {
        "ID": state.machine,
        "PublicIP": "",
        "Metadata": None,
        "Capabilities": None,
        "Version": "",
    }
    return encode_json(
        {
            "loadState": state.load,
            "activeState": state.active,
            "subState": state.sub,
            "machineState": machine,
            "unitHash": state.hash,
            **({"startJob": state.start_job} if state.start_job else {}),
        }
    )


def decode_state(unit: str, text: str) -> UnitState:
    """Decode a unit's state. Raises InvalidRecord if it names no machine."""
    fields = _decode_object(text)
    machine = fields.get("machineState")
    machine_id = text_field(machine, "ID") if isinstance(machine, dict) else ""
    if not machine_id:
        raise InvalidRecord("it has no machine ID")
    names = ("loadState", "activeState", "subState", "unitHash")
    load, active, sub, file_hash = (text_field(fields, name) for name in names)
    start_job = StartJob.parse(text_field(fields, "startJob"))
    return UnitState(unit, machine_id, load, active, sub, file_hash, start_job)


def encode_inventory(inventory: Inventory) -> str:
    units = {name: name in inventory.placed for name in inventory.placed | inventory.submitted}
    return encode_json({"Origin": inventory.origin, "Placed": dict(sorted(units.items()))})


def decode_inventory(text: str, version: int) -> Inventory:
    fields = _decode_object(text)
    units = dict(_object_items(fields, "Placed"))
    placed = frozenset(name for name in units if units[name])
    return Inventory(text_field(fields, "Origin"), placed, frozenset(units) - placed, version)


def encode_lease(machine: str) -> str:
    return encode_json({"MachineID": machine, "Version": ENGINE_VERSION})


def decode_lease(text: str) -> tuple[str, int]:
    """Decode the lease's holder and engine version; very old engines wrote only their id."""
    try:
        fields = _decode_object(text)
    except InvalidRecord:
        return text, 0
    version = fields.get("Version")
    return text_field(fields, "MachineID"), version if isinstance(version, int) else 0


def _decode_object(text: str) -> dict[str, Any]:
    try:
        value = json.loads(text)
    except ValueError, RecursionError:
        value = None
    if not isinstance(value, dict):
        raise InvalidRecord("it is not a JSON object")
    return value


def text_field(fields: Mapping[str, Any], name: str) -> str:
    """Return a string field; "" if it is missing or has another type."""
    value = fields.get(name)
    return value if isinstance(value, str) else ""


def _object_items(fields: Mapping[str, Any], name: str) -> list[tuple[str, Any]]:
    value = fields.get(name)
    return list(value.items()) if isinstance(value, dict) else []

"""The network's configuration, as operators write it to `PREFIX/config`.

Pure. Error texts are flanneld's, because people search for them. Ours cover only configurations
that flanneld accepts but that cannot work. `daemon` reads the text from the store.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import AddressValueError, IPv4Address, IPv4Network, NetmaskValueError
from typing import Final

from kvraft.errors import CallerError
from kvraft.lib.go import gojson

# The limit is generous: a real configuration has a few hundred bytes.
MAX_CONFIG_BYTES: Final = 64 << 10

UDP: Final = "udp"
VXLAN: Final = "vxlan"
HOST_GW: Final = "host-gw"
ALLOC: Final = "alloc"

OVERHEAD_BYTES: Final = {UDP: 28, VXLAN: 50, HOST_GW: 0, ALLOC: 0}
"""The headers that each backend adds to a packet; they reduce the MTU."""

_DEFAULT_SUBNET_LEN: Final = 24
# A /30 is the smallest subnet with addresses for both the host's bridge and a container.
_MAX_SUBNET_LEN: Final = 30
# A subnet's prefix must be at least this many bits longer than the network's, so that the network
# has room for four subnets, as flanneld requires.
_SPARE_BITS: Final = 2
_MAX_PORT: Final = 0xFFFF
_MAX_VNI: Final = 0xFFFFFF
_UDP_PORT: Final = 8285
_FIELDS: Final = ("network", "subnetlen", "subnetmin", "subnetmax", "backend")
_BACKEND_OPTIONS: Final = {UDP: ("port",), VXLAN: ("port", "vni", "gbp", "directrouting")}


class ConfigError(CallerError):
    """The configuration is invalid; the daemon waits for a valid one."""


class BackendError(ConfigError):
    """The backend is unknown, or has wrong options; the daemon ends."""


@dataclass(frozen=True, slots=True)
class Backend:
    """The backend and its options. Port 0 is the kernel's default; the rest is for vxlan only."""

    kind: str = UDP
    port: int = 0
    vni: int = 1
    gbp: bool = False
    direct_routing: bool = False


@dataclass(frozen=True, slots=True)
class NetworkConfig:
    """One network: hosts take subnets of `subnet_len` from `subnet_min` to `subnet_max`."""

    network: IPv4Network
    subnet_len: int
    subnet_min: IPv4Address
    subnet_max: IPv4Address
    backend: Backend
    warnings: tuple[str, ...] = field(default=(), compare=False)
    """One for each field that has no effect, such as those of later flannel releases."""

    def allows(self, subnet: IPv4Network) -> bool:
        return (
            subnet.prefixlen == self.subnet_len
            and self.subnet_min <= subnet.network_address <= self.subnet_max
        )


def parse(text: str) -> NetworkConfig:
    """Read a configuration. Raises ConfigError, or BackendError if only the backend is wrong."""
    document = _parse_object(text)
    fields = lower_names(document)
    if "network" not in fields:
        raise ConfigError('Network is missing; example: {"Network": "10.5.0.0/16"}')
    network = _parse_network(fields["network"])
    subnet_len = _parse_subnet_len(fields.get("subnetlen"), network)
    subnet_min = _parse_address(fields.get("subnetmin"))
    subnet_max = _parse_address(fields.get("subnetmax"))
    options = fields.get("backend")
    if options is not None and not isinstance(options, dict):
        raise ConfigError(
            "error decoding Backend property of config: json: cannot unmarshal "
            f"{_go_type_name(options)} into Go value of type struct {{ Type string }}"
        )
    size = 1 << (32 - subnet_len)
    given = (("SubnetMin", subnet_min), ("SubnetMax", subnet_max))
    for name, address in given:
        if address is not None and address not in network:
            raise ConfigError(f"{name} is not in the range of the Network")
    for name, address in given:
        if address is not None and int(address) % size:
            raise ConfigError(f"{name} is not on a SubnetLen boundary: {address}")
    first = network.network_address + size if subnet_min is None else subnet_min
    last = network.broadcast_address - (size - 1) if subnet_max is None else subnet_max
    if first > last:
        raise ConfigError(f"SubnetMin {first} is above SubnetMax {last}: no subnet is left")
    backend = _parse_backend({"type": UDP} if options is None else lower_names(options))
    warnings = tuple(
        f"ignoring {name} in the network config: it is not supported"
        for name in _ignored_fields(document, backend.kind)
    )
    return NetworkConfig(network, subnet_len, first, last, backend, warnings)


def _ignored_fields(document: Mapping[str, object], kind: str) -> Iterator[str]:
    known_options = ("type", *_BACKEND_OPTIONS.get(kind, ()))
    for name, value in document.items():
        if name.lower() == "backend" and isinstance(value, dict):
            yield from (f"{name}.{each}" for each in value if each.lower() not in known_options)
        elif name.lower() not in _FIELDS:
            yield name


def _parse_object(text: str) -> dict[str, object]:
    if len(text) > MAX_CONFIG_BYTES:
        raise ConfigError(f"it is longer than {MAX_CONFIG_BYTES} characters")
    # The text is a key's value, which has the byte order mark of the file that it was set from.
    text = text.removeprefix("\ufeff")
    try:
        document = gojson.load(text)
    except gojson.JsonError as error:
        raise ConfigError(str(error)) from None
    if not isinstance(document, dict):
        kind = _go_type_name(document)
        raise ConfigError(f"json: cannot unmarshal {kind} into Go value of type subnet.Config")
    return document


def lower_names(document: Mapping[str, object]) -> dict[str, object]:
    """Lower-case the names and drop nulls, to read a JSON object as Go does."""
    return {name.lower(): value for name, value in document.items() if value is not None}


def _go_type_name(value: object) -> str:
    """Return Go's name for the type of a JSON value, for error messages."""
    kind = gojson.kind(value)
    return f"{kind} {value}" if kind == "number" else kind


def _parse_network(value: object) -> IPv4Network:
    text = value.strip() if isinstance(value, str) else json.dumps(value)
    address, slash, length = text.partition("/")
    if not (slash and length.isascii() and length.isdecimal()):
        raise ConfigError(f"invalid CIDR address: {text}")
    if ":" in address:
        raise ConfigError(f"Network {text} is IPv6; only IPv4 is supported")
    try:
        return IPv4Network(text, strict=False)
    except AddressValueError, NetmaskValueError:
        raise ConfigError(f"invalid CIDR address: {text}") from None


def _parse_address(value: object) -> IPv4Address | None:
    if value is None:
        return None
    try:
        return IPv4Address(value.strip() if isinstance(value, str) else "")
    except AddressValueError:
        raise ConfigError("Invalid IP address format") from None


def _parse_subnet_len(value: object, network: IPv4Network) -> int:
    if value is not None and (isinstance(value, bool) or not isinstance(value, int) or value < 0):
        target = "Go struct field Config.SubnetLen of type uint"
        raise ConfigError(f"json: cannot unmarshal {_go_type_name(value)} into {target}")
    if value:
        if value > _MAX_SUBNET_LEN:
            raise ConfigError("SubnetLen must be less than /31")
        if value < network.prefixlen + _SPARE_BITS:
            raise ConfigError("Network must be able to accommodate at least four subnets")
        return value
    if network.prefixlen + _SPARE_BITS > _MAX_SUBNET_LEN:
        raise ConfigError("Network is too small. Minimum useful network prefix is /28")
    return max(_DEFAULT_SUBNET_LEN, network.prefixlen + _SPARE_BITS)


def _parse_backend(fields: Mapping[str, object]) -> Backend:
    kind = str(fields.get("type", "")).lower()
    if kind == UDP:
        return Backend(kind, port=_integer_option(kind, fields, "Port", _UDP_PORT, _MAX_PORT))
    if kind == VXLAN:
        return Backend(
            kind,
            port=_integer_option(kind, fields, "Port", 0, _MAX_PORT),
            vni=_integer_option(kind, fields, "VNI", 1, _MAX_VNI),
            gbp=_boolean_option(kind, fields, "GBP"),
            direct_routing=_boolean_option(kind, fields, "DirectRouting"),
        )
    if kind in OVERHEAD_BYTES:
        return Backend(kind)
    known = ", ".join(OVERHEAD_BYTES)
    raise BackendError(f"Error fetching backend: unknown backend type: {kind} (supported: {known})")


def _integer_option(
    kind: str, fields: Mapping[str, object], name: str, default: int, highest: int
) -> int:
    value = fields.get(name.lower(), default)
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= highest:
        return value
    raise _bad_option(kind, name, f"an integer up to {highest}", value)


def _boolean_option(kind: str, fields: Mapping[str, object], name: str) -> bool:
    value = fields.get(name.lower(), False)
    if isinstance(value, bool):
        return value
    raise _bad_option(kind, name, "true or false", value)


def _bad_option(kind: str, name: str, wanted: str, value: object) -> BackendError:
    return BackendError(
        f"Error registering network: error decoding {kind.upper()} backend config: "
        f"{name} must be {wanted}, not {json.dumps(value)}"
    )

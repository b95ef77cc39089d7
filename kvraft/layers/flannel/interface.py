"""Selects the interface and the address that carry the overlay network.

Pure: `kernel` lists the interfaces. Other hosts send to the selected address, unless `-public-ip`
overrides it.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import AddressValueError, IPv4Address, IPv4Interface
from typing import Final

from kvraft.errors import CallerError

_LOOPBACK: Final = "lo"
_IN_BRACKETS: Final = re.compile(r"\\.|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]\\])*\]")
_POSIX_CLASS: Final = re.compile(r"\[:(\^?\w+):\]")
_POSIX_CLASSES: Final = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "digit": "0-9",
    "lower": "a-z",
    "punct": r"!-/:-@\[-`{-~",
    "upper": "A-Z",
    "word": "0-9A-Za-z_",
    "xdigit": "0-9A-Fa-f",
}
"""The POSIX character classes that can match in interface names and addresses."""


class NoInterface(CallerError):
    """No interface can be used, or not the one in the settings."""


@dataclass(frozen=True, slots=True)
class Interface:
    """A network interface with its IPv4 addresses, in the kernel's order."""

    name: str
    mtu: int
    addresses: tuple[IPv4Interface, ...]

    def address(self) -> IPv4Interface | None:
        """Choose the address to use: a link-local one only if there is no other."""
        return min(self.usable(), key=lambda one: one.is_link_local, default=None)

    def usable(self) -> list[IPv4Interface]:
        """List the addresses that other hosts may reach."""
        return [one for one in self.addresses if not (one.is_loopback or one.is_multicast)]


def choose_interface(
    interfaces: Sequence[Interface],
    default: str,
    names: Sequence[str] = (),
    patterns: Sequence[str] = (),
    public_ip: str = "",
) -> tuple[Interface, IPv4Interface]:
    """Choose the first interface that matches a name, an address or else a pattern.

    Without any, choose the one that has the public IP, or else `default`: the interface of the
    default route, empty if there is none. Raises NoInterface.
    """
    if not (names or patterns):
        outside = [one for one in interfaces if one.name != _LOOPBACK]
        if found := _find_by_address(outside, public_ip):
            return found
        for interface in interfaces:
            if interface.name == default:
                return _require_usable(interface)
        raise NoInterface(
            "Failed to find any valid interface to use: failed to get default interface: "
            "Unable to find default route; choose one with -iface"
        )
    for wanted in names:
        if found := _find_by_address(interfaces, wanted):
            return found
        for interface in interfaces:
            if interface.name == wanted:
                return _require_usable(interface)
    for pattern in map(_compile_pattern, patterns):
        for interface, address in _addresses_by_preference(interfaces):
            if pattern.search(str(address.ip)):
                return _require_usable(interface, address)
        for interface in interfaces:
            if pattern.search(interface.name):
                return _require_usable(interface)
    available = ", ".join(interface.name for interface in interfaces)
    raise NoInterface(
        "Failed to find interface to use that matches the interfaces and/or regexes provided: "
        f"available: {available}"
    )


def choose_default(
    interfaces: Sequence[Interface], defaults: Sequence[str], in_use: Sequence[IPv4Address] = ()
) -> str:
    """Choose among `Kernel.default_devices`; empty if there are none.

    The first address of `in_use` that one of them has decides, because a host that changed its
    address would lose its subnet.
    """
    candidates = [each for name in defaults for each in interfaces if each.name == name]
    owners = {address.ip: each.name for each in candidates for address in each.usable()}
    used = [owners[address] for address in in_use if address in owners]
    return [*used, *(each.name for each in candidates if each.usable()), *defaults, ""][0]


def public_address(text: str, address: IPv4Interface) -> IPv4Address:
    """Return the address to advertise: `-public-ip`, or the interface's. Raises NoInterface."""
    if not text:
        return address.ip
    try:
        return IPv4Address(text)
    except AddressValueError:
        raise NoInterface(f"invalid public IP address: {text}") from None


def _find_by_address(
    interfaces: Sequence[Interface], wanted: str
) -> tuple[Interface, IPv4Interface] | None:
    for interface in interfaces:
        for address in interface.addresses:
            if str(address.ip) == wanted:
                return _require_usable(interface, address)
    return None


def _addresses_by_preference(
    interfaces: Sequence[Interface],
) -> list[tuple[Interface, IPv4Interface]]:
    """List all usable addresses, the preferred one of each interface first."""
    found = [(each, address) for each in interfaces for address in each.usable()]
    return sorted(found, key=lambda pair: pair[1] != pair[0].address())


def _compile_pattern(pattern: str) -> re.Pattern[str]:
    """Compile a pattern in Go's syntax, as for flanneld."""
    try:
        return re.compile(_IN_BRACKETS.sub(_expand_posix_classes, pattern))
    except re.error as error:
        raise NoInterface(
            f"-iface-regex {pattern!r} is not a valid regular expression: {error}"
        ) from None


def _expand_posix_classes(found: re.Match[str]) -> str:
    """Expand POSIX classes, which Python lacks: `[[:digit:]x]` becomes `[0-9x]`."""
    text = found[0]
    if text.startswith("\\"):
        return text
    for name in _POSIX_CLASS.findall(text[1:]):
        if name not in _POSIX_CLASSES:
            raise re.error(f"[:{name}:] is not one of [:{':], [:'.join(_POSIX_CLASSES)}:]")
    return text[0] + _POSIX_CLASS.sub(lambda each: _POSIX_CLASSES[each[1]], text[1:])


def _require_usable(
    interface: Interface, address: IPv4Interface | None = None
) -> tuple[Interface, IPv4Interface]:
    chosen = address or interface.address()
    if chosen is None or chosen.is_loopback:
        raise NoInterface(f"failed to find IPv4 address for interface {interface.name}")
    if interface.mtu <= 0:
        raise NoInterface(f"failed to determine MTU for {chosen.ip} interface {interface.name}")
    return interface, chosen

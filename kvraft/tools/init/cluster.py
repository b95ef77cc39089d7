"""The description of a cluster, and how the arguments of `kvraft init` change it. Pure."""

import json
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from ipaddress import ip_address
from typing import Final

from kvraft.errors import CallerError

FORMAT: Final = 2
_SINCE_FORMAT_2: Final = ("format", "bootstrapped", "sans", "new_cas", "uses_new_cas")
# A name is a directory, which may be on a file system that ignores case, and must fit into the 64
# characters of a certificate's organization.
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,49}")
_RESERVED: Final = "ca clients prometheus admin admin.env root.password local.env push.sh".split()
_HOST_NAME: Final = re.compile(
    r"(?=.{1,253}$)((?!-)[a-z0-9-]{1,63}(?<!-)\.)*(?![0-9]+$)(?!-)[a-z0-9-]{1,63}(?<!-)"
)


@dataclass
class Cluster:
    """What earlier runs have decided."""

    token: str
    # The quota applies to v2 and v3 separately. With both full, a member fits in 4 GB of memory.
    quota_bytes: int = 500_000_000
    enable_v3: bool = False
    members: dict[str, str] = field(default_factory=dict)
    """The host of each member, by name."""
    joining: list[str] = field(default_factory=list)
    """The members that were added after the first run, and so join a running cluster."""
    clients: list[str] = field(default_factory=list)
    digests: dict[str, list[str]] = field(default_factory=dict)
    """The digests of what we wrote to each path. A file with other content was edited."""
    format: int = FORMAT
    bootstrapped: bool = False
    """The operator has confirmed the first start, so no member may bootstrap again."""
    sans: dict[str, list[str]] = field(default_factory=dict)
    """Further hosts in the certificates of each member; under "", of all members."""
    new_cas: list[str] = field(default_factory=list)
    """The CAs that are being replaced. Their successors are trusted too."""
    uses_new_cas: bool = False
    """The successors sign the certificates."""
    proxies: dict[str, list[str]] = field(default_factory=dict)
    """The value of `--proxy` and the host of each proxy or observer. They have their own file."""

    def encode(self) -> bytes:
        return json.dumps(self._stored(), indent=1).encode() + b"\n"

    def _stored(self) -> dict[str, object]:
        return {key: value for key, value in asdict(self).items() if key != "proxies"}

    @classmethod
    def decode(cls, data: bytes, proxies: bytes) -> Cluster:
        """Raises ValueError, or CallerError if the data is from a later release."""
        found, empty = json.loads(data), cls("")._stored()
        if isinstance(found, dict) and "format" not in found:  # format 1
            found = {key: empty[key] for key in _SINCE_FORMAT_2} | found
        if isinstance(found, dict) and found["format"] != FORMAT:
            raise CallerError(
                f"cannot read a directory of format {found['format']}; upgrade kvraft"
            )
        types = {key: type(value) for key, value in empty.items()}
        if not isinstance(found, dict) or {key: type(found[key]) for key in found} != types:
            raise ValueError("it has unexpected fields")
        try:
            entries = {name: [mode, host] for name, (mode, host) in json.loads(proxies).items()}
        except AttributeError, TypeError, ValueError:
            raise ValueError("proxies.json in the same directory is invalid") from None
        return cls(**found, proxies=entries)

    def machines(self) -> dict[str, str]:
        """Return the host of each member, proxy and observer, by name."""
        return self.members | {name: host for name, (_, host) in self.proxies.items()}

    def add_members(self, words: Sequence[str], *, is_new: bool, replace: bool) -> list[str]:
        """Apply NAME=ADDRESS words; return the added or replaced names. Raises CallerError."""
        given, added = set(), []
        for word in words:
            name, host = _parse_entry(word)
            if name in given:
                raise CallerError(f"the member {name} is given twice")
            given.add(name)
            if name not in self.members:
                if replace:
                    raise CallerError(f"cannot replace {name}: there is no such member")
                _validate_name(name, list(self.machines()))
            elif not replace:
                if self.members[name] == host:
                    continue
                fix = "if the cluster has never started, move the directory aside and start over"
                fix = "add --replace" if self.bootstrapped else f"{fix}; otherwise add --replace"
                raise CallerError(f"{name} has the address {self.members[name]}; {fix}")
            self.members[name] = host
            added.append(name)
            if not is_new and name not in self.joining:
                self.joining.append(name)
        if not (is_new or replace) and len(added) > 1:
            # A joining member's ETCD_INITIAL_CLUSTER must list exactly the registered members.
            raise CallerError(
                f"members join one at a time; add and start {added[0]} before you add {added[1]}"
            )
        if not self.members:
            raise CallerError("a cluster needs a member; add NAME=ADDRESS, such as infra0=10.0.0.1")
        return added

    def add_proxy(self, word: str, mode: str) -> None:
        """Add or change a proxy or observer, given as NAME=ADDRESS. Raises CallerError."""
        name, host = _parse_entry(word)
        if name not in self.proxies:
            _validate_name(name, list(self.machines()))
        self.proxies[name] = [mode, host]

    def validate_hosts(self) -> None:
        """Raises CallerError."""
        hosts = list(self.machines().values())
        if shared := [host for host in hosts if hosts.count(host) > 1]:
            raise CallerError(f"two members have the address {shared[0]}; each needs its own")

    def add_client(self, name: str) -> None:
        """Raises CallerError."""
        if name not in self.clients:
            _validate_name(name, self.clients)
            self.clients.append(name)

    def remove(self, name: str) -> None:
        """Raises CallerError."""
        if not (self.members.pop(name, None) or self.proxies.pop(name, None)):
            raise CallerError(f"cannot remove {name}: there is no such member")
        self.sans.pop(name, None)

    def change_san(self, word: str, *, add: bool) -> list[str]:
        """Add or drop a [MEMBER=]HOST; return the members that it concerns. Raises CallerError."""
        name, _, address = word.rpartition("=")
        if name and name not in self.machines():
            raise CallerError(f"cannot apply {word}: there is no member {name}")
        wildcard = "*." if address.startswith("*.") else ""
        host, others = wildcard + _parse_host(address.removeprefix("*.")), self.sans.get(name, [])
        if add == (host in others):
            return []
        self.sans[name] = [*others, host] if add else [one for one in others if one != host]
        return [name] if name else list(self.machines())

    def hosts(self, name: str) -> tuple[str, ...]:
        """Return the hosts in the certificates of a member, proxy or observer."""
        hosts = (self.machines()[name], *self.sans.get(name, ()), *self.sans.get("", ()))
        return tuple(dict.fromkeys(hosts))

    def client_directories(self) -> list[str]:
        return ["admin", "prometheus", *(f"clients/{name}" for name in self.clients)]


def _validate_name(name: str, others: Sequence[str]) -> None:
    if not _NAME.fullmatch(name):
        raise CallerError(
            f"invalid name {name!r}: use a letter or digit, then up to 49 of these and . _ -"
        )
    if name.lower() in map(str.lower, (*_RESERVED, *others)):
        raise CallerError(f"the name {name} is reserved or in use; choose another")


def _parse_entry(word: str) -> tuple[str, str]:
    name, equals, address = word.partition("=")
    if not equals:
        raise CallerError(f"{word!r} is not NAME=ADDRESS, such as infra0=10.0.0.1")
    return name, _parse_host(address)


def _parse_host(address: str) -> str:
    """Return a host name or IP address in its canonical form, without brackets."""
    try:
        ip = ip_address(address[1:-1] if address[:1] + address[-1:] == "[]" else address)
    except ValueError:
        if address.isascii() and _HOST_NAME.fullmatch(address.lower()):
            return address.lower()
    else:
        if not (ip.is_unspecified or ip.is_multicast or "%" in address):
            return str(getattr(ip, "ipv4_mapped", None) or ip)
    raise CallerError(
        f"invalid address {address!r}: give the host name or IP address at which others reach the "
        "member, without a scheme or port"
    )

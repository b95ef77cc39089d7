"""Functions that ask the machine: for its time, variables and files, for hosts and services.

They ask `Host`; `confd.renderer.Machine` is the real one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Protocol

from kvraft.layers.confd.functions.times import Time
from kvraft.lib.go.template.signatures import Function, function
from kvraft.lib.go.template.values import STRINGS, Integer, Slice, Struct

_SERVICE: Final = "*net.SRV"


@dataclass(frozen=True, slots=True)
class Service(Struct):
    """An SRV record: where a service is offered. `target` ends with a dot."""

    type_name = _SERVICE
    target: str
    port: int
    priority: int
    weight: int

    def fields(self) -> dict[str, object]:
        return {
            "Target": self.target,
            "Port": Integer(self.port, "uint16"),
            "Priority": Integer(self.priority, "uint16"),
            "Weight": Integer(self.weight, "uint16"),
        }


class Host(Protocol):
    """The machine that renders a template. For names that it cannot look up it finds nothing."""

    def now(self) -> Time: ...

    def variable(self, name: str) -> str:
        """A variable of the environment; empty if it is not set."""

    def file_exists(self, path: str) -> bool:
        """Whether there is a file or directory."""

    def addresses(self, name: str) -> list[str]:
        """The addresses of a host."""

    def services(self, service: str, protocol: str, name: str) -> list[Service]:
        """The records `_service._protocol.name`."""


def functions(surroundings: Host) -> dict[str, Function]:

    @function("(string, ...string) string")
    def getenv(name: str, *defaults: str) -> str:
        return surroundings.variable(name) or (defaults[0] if defaults else "")

    def lookup_ip(mark: str) -> Function:
        """A function that finds those addresses of a host that contain this character."""

        @function("(string) []string")
        def look_up(name: str) -> Slice:
            return Slice(
                STRINGS, sorted(each for each in surroundings.addresses(name) if mark in each)
            )

        return look_up

    @function("(string, string, string) []*net.SRV")
    def lookup_srv(service: str, protocol: str, name: str) -> Slice:
        found = sorted(surroundings.services(service, protocol, name), key=_as_text)
        return Slice("[]" + _SERVICE, found)

    return {
        "datetime": function("() time.Time")(surroundings.now),
        "fileExists": function("(string) bool")(surroundings.file_exists),
        "getenv": getenv,
        "lookupIP": lookup_ip(""),
        "lookupIPV4": lookup_ip("."),
        "lookupIPV6": lookup_ip(":"),
        "lookupSRV": lookup_srv,
    }


def _as_text(service: Service) -> str:
    """The sort key, as in confd, so that the order does not change from run to run."""
    return f"{service.target}{service.port}{service.priority}{service.weight}"

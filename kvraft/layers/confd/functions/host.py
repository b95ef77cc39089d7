"""Template functions that query the host: time, environment, files, addresses and SRV records.

They use the `Host` protocol, which `renderer.SystemHost` implements. `datetime` returns a `Time`,
whose `.Format` takes a Go layout: the time 2006-01-02 15:04:05 -0700 in the desired format.
"""

import re
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final, Protocol

from kvraft.lib.go.template.signatures import Function, function
from kvraft.lib.go.template.values import STRINGS, Integer, Slice, Struct

_SECOND_NS: Final = 1_000_000_000
_EPOCH: Final = datetime(1970, 1, 1)
_MONTHS: Final = (
    "January February March April May June July August September October November December".split()
)
_WEEKDAYS: Final = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split()
_LAYOUT_ELEMENTS: Final = re.compile(
    r"January|Jan(?![a-z])|Monday|Mon(?![a-z])|MST|PM|pm"
    r"|002|0[1-6]|15|2006|__2|_2(?!006)|[1-5]"
    r"|[-Z]07(?:00(?:00)?|:00(?::00)?)?|[.,](?:0+|9+)(?![0-9])"
)


@dataclass(frozen=True, slots=True)
class Time(Struct):
    """A time.Time: nanoseconds since 1970, and the time zone in which it is shown.

    As in Go, its text includes the reading of the monotonic clock.
    """

    type_name = "time.Time"
    time_ns: int
    offset_s: int = 0
    zone: str = "UTC"
    monotonic_ns: int | None = None

    def fields(self) -> dict[str, object]:
        return {}

    def methods(self) -> dict[str, Function]:
        local = self._local_datetime()
        weekday = local.isoweekday() % 7
        seconds, nanosecond = divmod(self.time_ns, _SECOND_NS)
        return {
            "Day": _getter("int", local.day),
            "Format": function("(string) string")(self.format),
            "Hour": _getter("int", local.hour),
            "Minute": _getter("int", local.minute),
            "Month": _getter("time.Month", local.month, _MONTHS[local.month - 1]),
            "Nanosecond": _getter("int", nanosecond),
            "Second": _getter("int", local.second),
            "String": function("() string")(self.text),
            "UTC": function("() time.Time")(lambda: Time(self.time_ns)),
            "Unix": _getter("int64", seconds),
            "UnixMicro": _getter("int64", self.time_ns // 1000),
            "UnixMilli": _getter("int64", self.time_ns // 1_000_000),
            "UnixNano": _getter("int64", self.time_ns),
            "Weekday": _getter("time.Weekday", weekday, _WEEKDAYS[weekday]),
            "Year": _getter("int", local.year),
            "YearDay": _getter("int", local.timetuple().tm_yday),
        }

    def text(self) -> str:
        text = self.format("2006-01-02 15:04:05.999999999 -0700 MST")
        if self.monotonic_ns is None:
            return text
        seconds, nanoseconds = divmod(self.monotonic_ns, _SECOND_NS)
        return f"{text} m=+{seconds}.{nanoseconds:09d}"

    def format(self, layout: str) -> str:
        """Format this time with a Go layout."""
        local = self._local_datetime()
        month, weekday = _MONTHS[local.month - 1], _WEEKDAYS[local.isoweekday() % 7]
        hour12 = local.hour % 12 or 12
        year_day = local.timetuple().tm_yday
        meridiem = "PM" if local.hour >= 12 else "AM"
        parts = {
            "January": month,
            "Jan": month[:3],
            "1": f"{local.month}",
            "01": f"{local.month:02}",
            "Monday": weekday,
            "Mon": weekday[:3],
            "MST": self.zone,
            "2": f"{local.day}",
            "_2": f"{local.day:2}",
            "02": f"{local.day:02}",
            "__2": f"{year_day:3}",
            "002": f"{year_day:03}",
            "15": f"{local.hour:02}",
            "3": f"{hour12}",
            "03": f"{hour12:02}",
            "4": f"{local.minute}",
            "04": f"{local.minute:02}",
            "5": f"{local.second}",
            "05": f"{local.second:02}",
            "2006": f"{local.year:04}",
            "06": f"{local.year % 100:02}",
            "PM": meridiem,
            "pm": meridiem.lower(),
        }
        return _LAYOUT_ELEMENTS.sub(
            lambda match: parts.get(match[0]) or self._format_element(match[0]), layout
        )

    def _local_datetime(self) -> datetime:
        return _EPOCH + timedelta(seconds=self.time_ns // _SECOND_NS + self.offset_s)

    def _format_element(self, part: str) -> str:
        """Format a layout element for the fraction of a second or the UTC offset."""
        if part[0] in ".,":
            digits = f"{self.time_ns % _SECOND_NS:09}"[: len(part) - 1]
            if part[1] == "9":
                digits = digits.rstrip("0")
            return part[0] + digits if digits else ""
        if part[0] == "Z" and not self.offset_s:
            return "Z"
        minutes, seconds = divmod(abs(self.offset_s), 60)
        numbers = [f"{number:02}" for number in (*divmod(minutes, 60), seconds)]
        shown = numbers[: len(part.replace(":", "")) // 2]
        return ("-" if self.offset_s < 0 else "+") + (":" if ":" in part else "").join(shown)


def _getter(type_name: str, number: int, name: str = "") -> Function:
    value = number if type_name == "int" else Integer(number, type_name, name)
    return function(f"() {type_name}")(lambda: value)


_SERVICE_TYPE: Final = "*net.SRV"


@dataclass(frozen=True, slots=True)
class Service(Struct):
    """An SRV record: where a service is offered. `target` ends with a dot."""

    type_name = _SERVICE_TYPE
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
    """The machine that renders a template. A failed lookup has an empty result."""

    def now(self) -> Time: ...

    def variable(self, name: str) -> str:
        """Return an environment variable; empty if it is not set."""

    def file_exists(self, path: str) -> bool:
        """Whether there is a file or directory."""

    def addresses(self, name: str) -> list[str]:
        """Resolve a host name to its addresses."""

    def services(self, service: str, protocol: str, name: str) -> list[Service]:
        """Look up the SRV records of `_service._protocol.name`."""


def host_functions(host: Host) -> dict[str, Function]:

    @function("(string, ...string) string")
    def getenv(name: str, *defaults: str) -> str:
        return host.variable(name) or (defaults[0] if defaults else "")

    def lookup_ip(mark: str) -> Function:
        """Make a template function that returns a host's addresses that contain `mark`."""

        @function("(string) []string")
        def look_up(name: str) -> Slice:
            return Slice(STRINGS, sorted(each for each in host.addresses(name) if mark in each))

        return look_up

    @function("(string, string, string) []*net.SRV")
    def lookup_srv(service: str, protocol: str, name: str) -> Slice:
        found = sorted(host.services(service, protocol, name), key=_service_sort_key)
        return Slice("[]" + _SERVICE_TYPE, found)

    return {
        "datetime": function("() time.Time")(host.now),
        "fileExists": function("(string) bool")(host.file_exists),
        "getenv": getenv,
        "lookupIP": lookup_ip(""),
        "lookupIPV4": lookup_ip("."),
        "lookupIPV6": lookup_ip(":"),
        "lookupSRV": lookup_srv,
    }


def _service_sort_key(service: Service) -> str:
    """Return confd's sort key, so that the order does not change from run to run."""
    return f"{service.target}{service.port}{service.priority}{service.weight}"

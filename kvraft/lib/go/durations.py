"""The duration syntax of all programs, which is Go's plus `d` for days, and Go's output format."""

import re
from typing import Final

lazy from kvraft.lib.quoting import quote

_PART: Final = r"([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d)?"
_MICRO: Final = ("us", "µs", "μs")
_UNITS_S: Final = {
    "ns": 1e-9,
    **dict.fromkeys(_MICRO, 1e-6),
    "ms": 1e-3,
    "s": 1,
    "m": 60,
    "h": 3600,
    "d": 86400,
}
MAX_DURATION_S: Final = (1 << 63) / 1e9  # Go's limit: 64-bit nanoseconds, or 292 years


def parse_seconds(text: str, unit: str = "s") -> float:
    """Parse a setting such as `30s`, `1h30m` or `1d` into seconds. A bare number counts in `unit`.

    Raises ValueError.
    """
    try:
        seconds = float(text) * _UNITS_S[unit]
    except ValueError:
        try:
            seconds = read_duration(text.removeprefix("+"))
        except ValueError:
            seconds = -1
    if not 0 <= seconds <= MAX_DURATION_S:
        raise ValueError("expected a duration such as 500ms, 30s, 1h30m or 1d")
    return seconds


def parse_whole(text: str, unit: str = "s") -> int:
    """Like `parse_seconds`, for a setting that is a whole number of `unit`. Raises ValueError."""
    count = parse_seconds(text, unit) / _UNITS_S[unit]
    # Rounding would turn 500ms into 0 seconds, which often means "never".
    if abs(count - round(count)) > count * 1e-12:
        raise ValueError(f"expected a multiple of 1{unit}")
    return round(count)


def read_duration(text: str) -> float:
    """Parse `1m30s`, `250ms` or `0` into seconds. Raises ValueError with Go's message."""
    if text == "0":
        return 0.0
    if text[-1:] == "s" and text.isascii() and text[:-1].isdecimal():
        # This fast path for whole seconds saves kvraftctl from compiling the pattern.
        return float(text[:-1])
    parts = list(re.finditer(_PART, text))
    if not text or "".join(part[0] for part in parts) != text:
        raise ValueError(f"time: invalid duration {_quoted(text)}")
    if not all(part[2] for part in parts):
        raise ValueError(f"time: missing unit in duration {_quoted(text)}")
    return sum(float(part[1]) * _UNITS_S[part[2]] for part in parts)


def _quoted(text: str) -> str:
    return quote(text)


def go_duration(seconds: float) -> str:
    """Format a duration as Go does: `28.823s`, `1m3.5s`, `562.87ms`, `0s`."""
    nanos = round(seconds * 1e9)
    if nanos <= 0:
        return "0s"
    if nanos < 1000:
        return f"{nanos}ns"
    if nanos < 1_000_000:
        return _fraction(nanos, 1000) + "µs"
    if nanos < 1_000_000_000:
        return _fraction(nanos, 1_000_000) + "ms"
    minutes, rest = divmod(nanos, 60_000_000_000)
    hours, minutes = divmod(minutes, 60)
    text = f"{hours}h" if hours else ""
    if hours or minutes:
        text += f"{minutes}m"
    return text + _fraction(rest, 1_000_000_000) + "s"


def _fraction(value: int, unit: int) -> str:
    whole, rest = divmod(value, unit)
    digits = f"{rest:0{len(str(unit)) - 1}d}".rstrip("0")
    return f"{whole}.{digits}" if digits else str(whole)

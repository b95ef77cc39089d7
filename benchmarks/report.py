"""The comparison as a Markdown table, with goals and bars. Pure: values in, text out.

A bar is what must hold today; a goal is what the work on speed aims at.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

KIND_NAMES: Final = {"get": "GET", "quorum": "quorum GET", "put": "PUT"}
HEAD: Final = (
    *("members", "request", "conns", "kvraft/s", "etcd/s", "ratio", "goal"),
    *("p50 ms", "etcd", "p99 ms", "etcd", "ratio", "goal", "CPU s/1000", "etcd"),
)
# (kind, smallest ratio to etcd, cluster sizes); with one connection the disk decides, so no bar
BARS: Final = (("get", 1.0, (1, 3)), ("quorum", 1.0, (3,)), ("put", 0.8, (1, 3)))
BAR_CONNECTIONS: Final = (32, 256)
# By the name of the case: how many times etcd's requests a second.
GOALS: Final = {
    "get:1:32": 2.5,
    "get:1:256": 2.0,
    "quorum:1:32": 4.0,
    "quorum:3/leader:32": 5.0,
    "quorum:3/follower:32": 5.0,
    "put:1:1": 1.2,
    "put:1:32": 1.6,
    "put:1:256": 1.8,
    "put:3/leader:1": 1.2,
    "put:3/leader:32": 1.8,
    "put:3/leader:256": 2.2,
    "put:3/follower:32": 1.8,
    "put:3/follower:256": 2.2,
}
P99_GOAL: Final = 0.6  # of etcd's p99 at most, in each of these cases


def describe_machine(machine: Mapping[str, str]) -> str:
    """Versions and machine in one line, without which figures mean nothing."""
    return (
        f"kvraft {machine['kvraft']} (Python {machine['python']}) against etcd {machine['etcd']}, "
        f"{machine['date']}: {machine['cores']} cores, fdatasync {machine['fdatasync']}"
    )


def as_table(result: Mapping[str, Any]) -> str:
    machine = result["machine"]
    how = (
        f"{describe_machine(machine)}, median of {result['rounds']} runs of {result['seconds']} s. "
        "CPU is that of all members."
    )
    lines = [how, "", *aligned([HEAD, *(row(case) for case in result["cases"])])]
    memory = result["memory_bytes_per_key"]
    if memory:
        figures = ", ".join(f"{server} {value:.0f} bytes" for server, value in memory.items())
        lines += ["", f"Memory per key (100-byte values, one member): {figures}."]
    failed = [
        f"{case['name']}: {case[server]['failed']} failed requests at {server}"
        for case in result["cases"]
        for server in ("kvraft", "etcd")
        if case[server]["failed"]
    ]
    if failed:
        lines += ["", *failed]
    return "\n".join(lines)


def row(case: Mapping[str, Any]) -> tuple[str, ...]:
    ours, theirs = case["kvraft"], case["etcd"]
    goal = GOALS.get(case["name"])
    return (
        "1" if case["members"] == 1 else f"{case['members']}, at {case['at']}",
        KIND_NAMES[case["kind"]],
        str(case["connections"]),
        f"{ours['requests_per_s']:.0f}",
        f"{theirs['requests_per_s']:.0f}",
        f"{case['ratio']:.2f}",
        "" if goal is None else f"{goal:.1f}",
        f"{ours['p50_ms']:.2f}",
        f"{theirs['p50_ms']:.2f}",
        f"{ours['p99_ms']:.2f}",
        f"{theirs['p99_ms']:.2f}",
        f"{p99_ratio(case):.2f}",
        "" if goal is None else f"{P99_GOAL:.1f}",
        f"{ours['cpu_s_per_1000']:.3f}",
        f"{theirs['cpu_s_per_1000']:.3f}",
    )


def p99_ratio(case: Mapping[str, Any]) -> float:
    return float(case["kvraft"]["p99_ms"] / case["etcd"]["p99_ms"])


def missed_goals(result: Mapping[str, Any]) -> list[str]:
    """The closing list: every measured case that falls short of its goal, or that none does."""
    cases = [case for case in result["cases"] if case["name"] in GOALS]
    short = []
    for case in cases:
        name, ratio, p99 = case["name"], case["ratio"], p99_ratio(case)
        if ratio < GOALS[name]:
            short.append(f"* {name}: {ratio:.2f} x etcd's requests/s, {GOALS[name]:.1f} wanted")
        if p99 > P99_GOAL:
            short.append(f"* {name}: p99 {p99:.2f} x etcd's, {P99_GOAL:.1f} at most wanted")
    if not short:
        return ["", "Every case that has a goal reaches it."] if cases else []
    return ["", f"Short of their goals ({len(short)} of {2 * len(cases)}):", "", *short]


def aligned(rows: Sequence[Sequence[str]], left: int = 2) -> list[str]:
    """A Markdown table that also reads well as plain text: text on the left, then numbers."""
    widths = [max(2, *map(len, column)) for column in zip(*rows, strict=True)]  # 2: a rule
    rules = [
        f":{'-' * (width - 1)}" if number < left else f"{'-' * (width - 1)}:"
        for number, width in enumerate(widths)
    ]
    lines = []
    for cells in (rows[0], rules, *rows[1:]):
        padded = [
            cell.ljust(width) if number < left else cell.rjust(width)
            for number, (cell, width) in enumerate(zip(cells, widths, strict=True))
        ]
        lines.append(f"| {' | '.join(padded)} |")
    return lines


def missed_bars(result: Mapping[str, Any]) -> list[str]:
    return [
        f"below the bar of {least:.1f} x etcd: {case['name']} ({case['ratio']:.2f})"
        for case in result["cases"]
        for kind, least, sizes in BARS
        if case["kind"] == kind
        and case["members"] in sizes
        and case["connections"] in BAR_CONNECTIONS
        and case["ratio"] < least
    ]

"""``make plots``: pictures of throughput and p99 by connections, by members and by keys.

    python -m benchmarks.plots [--out docs/plots] [--from FILE]

Each picture varies one thing and leaves the others as they are. Both servers are measured in turn,
and a point is the median over the rounds.

Writes the figures to `figures.json` and one small SVG for each scale. With `--from` the figures are
read instead, so that pictures can be drawn anew without measuring. They keep a light ground of
their own, so that they can be read on a dark page, too. Lines differ in colour, mark and dashes;
text stays text.
"""

from __future__ import annotations

import argparse
import io
import json
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

from benchmarks.compare import Case, Sample, measure, medians
from benchmarks.load import KEYS, load_keys
from benchmarks.report import KIND_NAMES, describe_machine
from benchmarks.runner import (
    FLAGS_MANY_KEYS,
    MISSING,
    SETTLE_S,
    Servers,
    add_scale_options,
    add_server_options,
    in_turn,
    lacks_programs,
    machine,
    progress,
    servers_of,
)

FIGURES: Final = "figures.json"
WIDTH_INCHES: Final = 7.6  # as wide as a page of the manual
HEIGHT_INCHES: Final = 5.2
GROUND: Final = "#fbfbf8"
INK: Final = "#26323c"
RULES: Final = "#d5d9dc"
SCALES: Final = {
    "connections": "connections, one member",
    "members": "members, 32 connections to the leader",
    "keys": "keys held by one member, 32 connections",
}
MEASURES: Final = {"requests_per_s": "requests a second", "p99_ms": "p99 in ms"}
# The same for everybody: text is not turned into outlines, and equal figures give equal files.
SETTINGS: Final = {
    "svg.fonttype": "none",
    "svg.hashsalt": "kvraft",
    "font.family": "sans-serif",
    "font.size": 9,
    "text.color": INK,
    "axes.labelcolor": INK,
    "axes.edgecolor": INK,
    "xtick.color": INK,
    "ytick.color": INK,
}
KINDS: Final = ("get", "put")
CONNECTIONS: Final = (1, 4, 16, 64, 256, 1024)
MEMBERS: Final = (1, 3, 5)
KEYS_HELD: Final = (1_000, 10_000, 100_000, 1_000_000)
USUAL_CONNECTIONS: Final = 32  # along the two other scales


class Line(NamedTuple):
    """How a server's line looks; also without colours."""

    colour: str
    mark: str
    dashes: str


LINES: Final = {"kvraft": Line("#b3401d", "o", "-"), "etcd": Line("#1f6091", "s", "--")}


class Scales(NamedTuple):
    connections: Sequence[int] = CONNECTIONS
    members: Sequence[int] = MEMBERS
    keys: Sequence[int] = KEYS_HELD


class Point(NamedTuple):
    scale: str  # a field of `Scales`
    at: int
    kind: str


def by_connections(
    servers: Servers, server: str, counts: Sequence[int], seconds: int
) -> Iterator[tuple[Point, Sample]]:
    """One member, more and more connections."""
    if not counts:
        return
    with servers.cluster(server, 1) as cluster:
        load_keys(cluster.leader().client_url, KEYS)
        time.sleep(SETTLE_S)
        for kind in KINDS:
            for count in counts:
                sample = measure(cluster, Case(1, "leader", kind, count), seconds)
                yield Point("connections", count, kind), sample


def by_members(
    servers: Servers, server: str, sizes: Sequence[int], seconds: int
) -> Iterator[tuple[Point, Sample]]:
    """Larger and larger clusters, asked at the leader."""
    for size in sizes:
        with servers.cluster(server, size) as cluster:
            load_keys(cluster.leader().client_url, KEYS)
            time.sleep(SETTLE_S)
            for kind in KINDS:
                case = Case(size, "leader", kind, USUAL_CONNECTIONS)
                yield Point("members", size, kind), measure(cluster, case, seconds)


def by_keys(
    servers: Servers, server: str, counts: Sequence[int], seconds: int
) -> Iterator[tuple[Point, Sample]]:
    """One member that holds more and more keys; some of all of them are read and written."""
    if not counts:
        return
    with servers._replace(flags=FLAGS_MANY_KEYS).cluster(server, 1) as cluster:
        for count in sorted(counts):
            progress(f"{server}: {count} keys")
            load_keys(cluster.leader().client_url, count)
            time.sleep(SETTLE_S)
            for kind in KINDS:
                case = Case(1, "leader", kind, USUAL_CONNECTIONS)
                yield Point("keys", count, kind), measure(cluster, case, seconds, count)


def run_round(
    servers: Servers, server: str, scales: Scales, seconds: int
) -> Iterator[tuple[Point, Sample]]:
    yield from by_connections(servers, server, scales.connections, seconds)
    yield from by_members(servers, server, scales.members, seconds)
    yield from by_keys(servers, server, scales.keys, seconds)


def curves(servers: Servers, scales: Scales, seconds: int, rounds: int) -> dict[str, Any]:
    """Measure everything; the result can be written as JSON, and drawn."""
    samples: dict[Point, dict[str, list[Sample]]] = {}
    names = list(servers.commands)
    for number in range(rounds):
        # Loading a million keys takes a minute, after which one more second says little.
        here = scales if number == 0 else scales._replace(keys=())
        for server in in_turn(names, number):
            progress(f"round {number + 1} of {rounds}: {server}")
            for point, sample in run_round(servers, server, here, seconds):
                samples.setdefault(point, {}).setdefault(server, []).append(sample)
    return {
        "machine": machine(servers),
        "rounds": rounds,
        "seconds": seconds,
        "points": [
            {**point._asdict(), **{name: medians(seen[name])._asdict() for name in names}}
            for point, seen in samples.items()
        ],
    }


def series(
    result: Mapping[str, Any], scale: str, kind: str, server: str, measure: str
) -> tuple[list[int], list[float]]:
    """The points of one line, from left to right."""
    points = sorted(
        (point["at"], point[server][measure])
        for point in result["points"]
        if point["scale"] == scale and point["kind"] == kind
    )
    return [at for at, _ in points], [value for _, value in points]


def short(number: float, _position: int | None = None) -> str:
    """A number as an axis shows it: 0.5, 1024, 2.5 k, 1 M."""
    for size, unit in ((1e6, " M"), (1e3, " k")):
        if number >= size and number % (size / 10) == 0:
            return f"{number / size:g}{unit}"
    return f"{number:g}"


def caption(result: Mapping[str, Any]) -> str:
    """The command and the machine."""
    return (
        f"make plots: {describe_machine(result['machine'])};\n"
        f"median of {result['rounds']} runs of {result['seconds']} s"
    )


def draw(result: Mapping[str, Any], scale: str, file: Path) -> None:
    """One picture: a row for each kind of request, throughput on the left, p99 on the right."""
    with matplotlib.rc_context(SETTINGS):
        figure = Figure((WIDTH_INCHES, HEIGHT_INCHES), facecolor=GROUND, layout="constrained")
        figure.get_layout_engine().set(w_pad=0.09, h_pad=0.07)
        rows = figure.subplots(len(KINDS), len(MEASURES), sharex=True, squeeze=False)
        for kind, row in zip(KINDS, rows, strict=True):
            for measure, axes in zip(MEASURES, row, strict=True):
                draw_lines(axes, result, scale, kind, measure)
                axes.set_title(f"{KIND_NAMES[kind]}: {MEASURES[measure]}", loc="left", fontsize=9)
        for axes in rows[-1]:
            axes.set_xlabel(SCALES[scale])
        rows[0][0].legend(frameon=False, handlelength=3.2)
        figure.supxlabel(caption(result), fontsize=7, x=0.01, ha="left")
        drawn = io.StringIO()
        about = {"Date": None, "Title": f"Speed by {SCALES[scale]}"}
        figure.savefig(drawn, format="svg", metadata=about)
    # A quarter of the file is indentation.
    file.write_text("".join(f"{line.strip()}\n" for line in drawn.getvalue().splitlines()))


def draw_lines(axes: Axes, result: Mapping[str, Any], scale: str, kind: str, measure: str) -> None:
    """Both servers in one frame."""
    places: list[int] = []
    for server, line in LINES.items():
        places, values = series(result, scale, kind, server, measure)
        style = {"color": line.colour, "marker": line.mark, "linestyle": line.dashes}
        axes.plot(places, values, label=server, markersize=4.5, linewidth=1.6, **style)
    axes.set_facecolor(GROUND)
    axes.grid(color=RULES, linewidth=0.6)
    axes.set_axisbelow(True)
    axes.spines[["top", "right"]].set_visible(False)
    if scale != "members":
        axes.set_xscale("log")
    if measure == "p99_ms":
        axes.set_yscale("log")
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
        axes.yaxis.set_minor_locator(NullLocator())
    else:
        axes.set_ylim(bottom=0)
    axes.set_xticks(places, [short(place) for place in places])
    axes.xaxis.set_minor_locator(NullLocator())
    axes.yaxis.set_major_formatter(FuncFormatter(short))


def draw_all(result: Mapping[str, Any], directory: Path) -> list[Path]:
    """A picture for each scale that has points; the files."""
    measured = {point["scale"] for point in result["points"]}
    files = {scale: directory / f"{scale}.svg" for scale in SCALES if scale in measured}
    for scale, file in files.items():
        draw(result, scale, file)
    return list(files.values())


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.plots",
        description="Draw kvraft's speed beside a real etcd by connections, members and keys.",
    )
    parser.add_argument("--from", type=Path, dest="figures", metavar="FILE", help="do not measure")
    parser.add_argument(
        "--out", type=Path, default=Path("docs/plots"), help="where pictures go (docs/plots)"
    )
    add_scale_options(parser, Scales()._asdict())
    parser.add_argument("--seconds", type=int, default=1, help="length of one run (default: 1)")
    parser.add_argument(
        "--rounds", type=int, default=3, help="runs of each point; of keys, one (default: 3)"
    )
    add_server_options(parser)
    options = parser.parse_args(arguments)
    options.out.mkdir(parents=True, exist_ok=True)
    if options.figures:
        result = json.loads(options.figures.read_text())
    else:
        servers = servers_of(options)
        if lacks_programs(servers, wrk=True):
            return MISSING
        scales = Scales(options.connections, options.members, options.keys)
        result = curves(servers, scales, options.seconds, options.rounds)
        file = options.json or options.out / FIGURES
        file.write_text(json.dumps(result, indent=1) + "\n")
        print(file)
    print(*draw_all(result, options.out), sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())

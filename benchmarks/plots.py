"""Charts of throughput and p99 by connections, by members and by keys.

Each chart varies one parameter. The servers alternate, and a point is the median over the rounds.
Writes the figures to `figures.json` and one small SVG for each scale; `--from` redraws saved
figures without measuring. The charts have their own light background, so they are readable on a
dark page. Lines differ in colour, marker and dashes; text stays text.
"""

from __future__ import annotations

import argparse
import io
import json
import time
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

from benchmarks.compare import KIND_NAMES, Case, measure
from benchmarks.load import load_keys
from benchmarks.runner import (
    FLAGS_MANY_KEYS,
    SETTLE_S,
    Option,
    Report,
    Servers,
    describe_machine,
    in_rounds,
    machine,
    medians,
    progress,
    require,
    run_as_command,
    write_json,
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
# For reproducible files: text is not turned into outlines, and equal figures give equal bytes.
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
USUAL_CONNECTIONS: Final = 32  # along the two other scales


OPTIONS: Final = {
    "from": Option(None, "plot the figures in this file instead of measuring"),
    "out": Option(Path("build/plots"), "directory for the charts"),
    "connections": Option(
        (1, 4, 16, 64, 256, 1024),
        "numbers of connections to measure; an empty list skips this chart",
    ),
    "members": Option((1, 3, 5), "cluster sizes to measure; an empty list skips this chart"),
    "keys": Option(
        (1_000, 10_000, 100_000, 1_000_000),
        "numbers of keys to measure; an empty list skips this chart",
    ),
    "seconds": Option(1, "duration of one run in seconds"),
    "rounds": Option(3, "number of runs of each point; points of the keys chart run once"),
}


class Line(NamedTuple):
    """How a server's line looks; also without colours."""

    colour: str
    mark: str
    dashes: str


LINES: Final = {"kvraft": Line("#b3401d", "o", "-"), "etcd": Line("#1f6091", "s", "--")}


class Point(NamedTuple):
    scale: str  # a key of `SCALES`
    at: int
    kind: str


Samples = Iterator[tuple[Point, dict[str, float]]]


def by_load(options: argparse.Namespace, servers: Servers, server: str) -> Samples:
    """Measure one member by connections, then larger clusters with the load at the leader."""
    if options.connections:
        with servers.loaded(server, 1) as cluster:
            for kind in KINDS:
                for count in options.connections:
                    case = Case(1, "leader", kind, count)
                    yield Point("connections", count, kind), measure(cluster, case, options.seconds)
    for size in options.members:
        with servers.loaded(server, size) as cluster:
            for kind in KINDS:
                case = Case(size, "leader", kind, USUAL_CONNECTIONS)
                yield Point("members", size, kind), measure(cluster, case, options.seconds)


def by_keys(options: argparse.Namespace, servers: Servers, server: str) -> Samples:
    """Measure one member by number of keys; the load is spread over all of them."""
    with servers._replace(flags=FLAGS_MANY_KEYS).cluster(server, 1) as cluster:
        for count in sorted(options.keys):
            progress(f"{server}: {count} keys")
            load_keys(cluster.leader().client_url, count)
            time.sleep(SETTLE_S)
            for kind in KINDS:
                case = Case(1, "leader", kind, USUAL_CONNECTIONS)
                yield Point("keys", count, kind), measure(cluster, case, options.seconds, count)


def curves(options: argparse.Namespace, servers: Servers) -> dict[str, Any]:
    """Measure everything; the result can be written as JSON, and drawn."""
    samples = in_rounds(servers.commands, options.rounds, partial(by_load, options, servers))
    if options.keys:  # one round: loading a million keys takes a minute, a run only a second
        samples |= in_rounds(servers.commands, 1, partial(by_keys, options, servers))
    return {
        "machine": machine(servers),
        "rounds": options.rounds,
        "seconds": options.seconds,
        "points": [
            {**point._asdict(), **{name: medians(values) for name, values in by_server.items()}}
            for point, by_server in samples.items()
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
        f"make bench ARGS=plots: {describe_machine(result['machine'])};\n"
        f"median of {result['rounds']} runs of {result['seconds']} s"
    )


def draw(result: Mapping[str, Any], scale: str, file: Path) -> None:
    """One chart: a row for each kind of request, throughput on the left, p99 on the right."""
    with matplotlib.rc_context(SETTINGS):
        figure = Figure((WIDTH_INCHES, HEIGHT_INCHES), facecolor=GROUND, layout="constrained")
        figure.get_layout_engine().set(w_pad=0.09, h_pad=0.07)
        rows = figure.subplots(len(KINDS), len(MEASURES), sharex=True, squeeze=False)
        for kind, row in zip(KINDS, rows, strict=True):
            for quantity, axes in zip(MEASURES, row, strict=True):
                draw_lines(axes, result, scale, kind, quantity)
                axes.set_title(f"{KIND_NAMES[kind]}: {MEASURES[quantity]}", loc="left", fontsize=9)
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
    """Draw a chart for each scale that has points; returns the files."""
    measured = {point["scale"] for point in result["points"]}
    files = {scale: directory / f"{scale}.svg" for scale in SCALES if scale in measured}
    for scale, file in files.items():
        draw(result, scale, file)
    return list(files.values())


def run(options: argparse.Namespace, servers: Servers) -> Report:
    options.out.mkdir(parents=True, exist_ok=True)
    files = []
    if saved := vars(options)["from"]:
        result = json.loads(saved.read_text())
    else:
        require(servers, "etcd", "wrk")
        result = curves(options, servers)
        files.append(options.json or options.out / FIGURES)
        write_json(files[0], result)  # before drawing, which could fail
    files += draw_all(result, options.out)
    return Report("\n".join(map(str, files)), result)


if __name__ == "__main__":
    run_as_command(__file__)

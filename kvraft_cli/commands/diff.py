"""`diff`: prints the keys in which two servers differ."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from kvraft_cli.extra_command import (
    EXIT_DIFFERENT,
    CommandFailed,
    Parser,
    Settings,
    add_hidden,
    add_prefix,
    add_seconds,
    add_side_flags,
    add_switch,
    connect_side,
    format_value,
    plural,
    print_line,
    side_login,
    with_error_prefix,
)
from kvraft_cli.mirror import store_io
from kvraft_cli.mirror.status import find_hidden, omitted_data
from kvraft_cli.mirror.tree import Difference, DifferenceKind, Entry, Tree, compare

if TYPE_CHECKING:
    from kvraft.client.client import Client
    from kvraft_cli.context import Context

EPILOG: Final = """\
SOURCE and TARGET are client URLs, several of one cluster separated by commas, and are used as they
are. Each tree is read as a majority agrees, the two at about the same moment: on servers that are
being written, what is on its way counts as different. Indices, users and roles are not compared.
Of the hidden keys, those of fleet, locks, elections and discovery are; name others with --hidden.

  - /key "value"           only the source has it
  + /key "value"           only the target has it
  ~ /key "old" -> "new"    another value, or a file on one side and a directory on the other
  t /key 30 s -> never     the same, but it expires at another time

examples:
  kvraftctl diff http://10.0.0.4:2379 http://10.0.0.1:2379
  kvraftctl diff --prefix /config --quiet http://old:2379 http://new:2379 && echo same
  kvraftctl diff --json http://old:2379 http://new:2379 | jq .key

exit codes: 0 the same; 1 different; 2 it cannot be told: bad arguments, no server, interrupted
"""
MARKS: Final = {DifferenceKind.MISSING: "-", DifferenceKind.EXTRA: "+", DifferenceKind.TTL: "t"}


def add_arguments(parser: Parser) -> None:
    parser.add_argument("source", metavar="SOURCE", help="client URLs of the one cluster")
    parser.add_argument("target", metavar="TARGET", help="client URLs of the other one")
    add_prefix(parser)
    add_hidden(parser, "also compare this hidden key with all below it; may be repeated")
    tolerance = "by how much expiry may differ (5); servers round it up to seconds"
    add_seconds(parser, "--tolerance", 5.0, tolerance, lowest=0)
    add_switch(parser, "--ignore-ttl", "do not compare expiry")
    add_switch(parser, "--json", "one JSON document per difference")
    add_switch(parser, "-q --quiet", "only the exit code")
    add_side_flags(parser, "source")
    add_side_flags(parser, "target")


async def run(context: Context, settings: Settings) -> int:
    read: list[tuple[Tree, Tree]] = []
    async with (
        connect_side(
            context, settings, "source", side_login(context, settings, "source")
        ) as source,
        connect_side(
            context, settings, "target", side_login(context, settings, "target")
        ) as target,
    ):
        roots = [settings.prefix, *settings.hidden]
        if not settings.no_auto_hidden:
            for side, client in (("SOURCE", source), ("TARGET", target)):
                roots += await with_error_prefix(side, find_hidden(client, roots))
        for root in roots:
            ours, theirs = await _read_trees(source, target, root)
            if not (ours or theirs or root == "/"):
                argument = "--prefix" if root == settings.prefix else "--hidden"
                raise CommandFailed(f"{argument}: neither SOURCE nor TARGET has a key {root}")
            read.append((ours, theirs))
        omitted = [] if settings.quiet else await omitted_data(source, target, roots)
    tolerance_s = float("inf") if settings.ignore_ttl else settings.tolerance
    found = (each for trees in read for each in compare(*trees, tolerance_s))
    count = _print_differences(context, settings, found)
    if not settings.quiet:
        context.stdout.flush()
        for text in omitted:
            print_line(context.stderr, f"not compared: {text}")
        keys = plural(sum(len(ours) for ours, _ in read), "key")
        what = plural(count, "difference") if count else "no difference"
        print_line(context.stderr, f"{what}; {keys} at the source")
    return EXIT_DIFFERENT if count else 0


async def _read_trees(source: Client, target: Client, root: str) -> tuple[Tree, Tree]:
    """Read both trees at the same time."""
    ours: Tree = {}
    theirs: Tree = {}
    clock = time.monotonic
    await asyncio.gather(
        with_error_prefix("SOURCE", store_io.read_tree(source, root, clock, ours, theirs)),
        with_error_prefix("TARGET", store_io.read_tree(target, root, clock, theirs, ours)),
    )
    return ours, theirs


def _print_differences(context: Context, settings: Settings, found: Iterable[Difference]) -> int:
    """Print the differences. Returns how many keys differ, or 1 with --quiet."""
    now = time.monotonic()
    count = 0
    for difference in found:
        if settings.ignore_ttl and difference.kind is DifferenceKind.TTL:
            continue
        count += 1
        if settings.quiet:
            break
        text = (
            _format_json(difference, now) if settings.json else format_difference(difference, now)
        )
        context.stdout.write(text + "\n")
    return count


def format_difference(difference: Difference, now: float) -> str:
    key, kind, source, target = difference
    mark = MARKS.get(kind, "~")
    if kind is DifferenceKind.TTL:
        return f"{mark} {key} {_format_ttl(source, now)} -> {_format_ttl(target, now)}"
    texts = [format_value(entry.value) for entry in (source, target) if entry is not None]
    return f"{mark} {key} {' -> '.join(texts)}"


def _format_ttl(entry: Entry | None, now: float) -> str:
    ttl_s = entry.ttl_s(now) if entry is not None else None
    return "never" if ttl_s is None else f"{ttl_s} s"


def _format_json(difference: Difference, now: float) -> str:
    document: dict[str, Any] = {"key": difference.key, "difference": str(difference.kind)}
    for side, entry in (("source", difference.source), ("target", difference.target)):
        if entry is not None:
            content: dict[str, Any] = {"dir": True} if entry.is_dir else {"value": entry.value}
            ttl_s = entry.ttl_s(now)
            document[side] = content if ttl_s is None else content | {"ttl": ttl_s}
    return json.dumps(document, ensure_ascii=False)

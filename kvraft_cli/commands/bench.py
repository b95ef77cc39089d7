"""`bench`: measures the throughput and latency of a cluster from this machine."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import time
from argparse import ArgumentTypeError
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any, Final

from kvraft.client.client import Client
from kvraft.client.errors import ClientError, KeyNotFound
from kvraft.lib import limits, system
from kvraft.lib.http.message import ConnectError, ConnectionLost
from kvraft_cli.extra_command import (
    EXIT_DIFFERENT,
    CommandFailed,
    Parser,
    Settings,
    add_seconds,
    add_switch,
    add_value,
    connect,
    integer_parser,
    open_pool,
    parse_key,
    plural,
    print_line,
    split_user,
)
from kvraft_cli.load_generator import (
    KIND_LABELS,
    KINDS,
    PERCENTILES,
    Measurement,
    RequestFactory,
    Server,
    Workload,
    histogram,
    make_server,
    percentile,
    request_version,
    run_load,
    run_loop,
    run_watch,
)
from kvraft_cli.terminal import Progress

if TYPE_CHECKING:
    from kvraft.lib.http.pool import Pool
    from kvraft_cli.context import Context

# The limit on --connections.
# A server accepts up to 16,384 connections, and one client address has about 28,000 ports.
MAX_CONNECTIONS: Final = 10_000
# The limit on --keys. With the default --value-bytes, a server needs about 400 bytes per key.
MAX_KEYS: Final = 1_000_000
# The limit on --value-bytes. It is well below the v2 API's limit of 10 MiB on a request body.
MAX_VALUE_BYTES: Final = 1 << 20

EPILOG: Final = """\
bench writes keys to a directory of its own, and removes them at the end unless it is killed. The
load slows down other clients. Connections are spread over all members, and each has one request in
flight. The `watch` workload opens N watches on one key that is written continuously, and measures
the time from sending a value to receiving its event.

examples:
  kvraftctl bench
  kvraftctl bench --kinds put,quorum --connections 128 --seconds 10
  kvraftctl --endpoints http://10.0.0.1:2379 --no-sync bench       this endpoint only
  kvraftctl bench --json > today.json

exit codes: 0 success; 1 some requests failed; 2 invalid arguments, or no server is reachable
"""
# If the load generator uses more than this share of one CPU, it may have been the bottleneck.
BUSY_CPU_SHARE: Final = 0.9

FILL_CONNECTIONS: Final = 16
COLUMNS: Final = (
    "",
    "number",
    "per s",
    *(f"p{share:g} ms" for share in PERCENTILES),
    "max ms",
    "failed",
)
# Column widths when stdout is not a terminal
FIXED_WIDTHS: Final = (12, 9, 9, *(10 for _ in PERCENTILES), 10, 8)
COLUMN_GAP: Final = 2  # between two columns on a terminal
PROGRESS_INTERVAL_S: Final = 0.5  # between updates of the progress bar


def add_arguments(parser: Parser) -> None:
    kinds = f"workloads to run, in this order (default: {','.join(KINDS)})"
    add_value(parser, "--kinds", "LIST", kinds, _parse_kinds, list(KINDS))
    for names, default, highest, text in (
        ("-c --connections", 32, MAX_CONNECTIONS, "number of connections or watches (default: 32)"),
        ("--keys", 1000, MAX_KEYS, "number of distinct keys (default: 1000)"),
        ("--value-bytes", 100, MAX_VALUE_BYTES, "size of each value in bytes (default: 100)"),
    ):
        add_value(parser, names, "N", text, integer_parser(1, "a number", highest), default)
    add_seconds(parser, "--seconds", 5.0, "duration of each workload (default: 5)")
    add_value(parser, "--prefix", "KEY", "directory to write to; must not exist", parse_key)
    add_switch(parser, "--keep", "do not remove the keys at the end")
    add_switch(parser, "--json", "print one JSON document")


def _parse_kinds(text: str) -> list[str]:
    kinds = text.split(",")
    wrong = [kind for kind in kinds if kind not in KINDS]
    if wrong:
        raise ArgumentTypeError(f"{wrong[0]!r} is not one of {', '.join(KINDS)}")
    return kinds


async def run(context: Context, settings: Settings) -> int:
    prefix = settings.prefix or f"/kvraftctl-bench-{secrets.token_hex(4)}"
    system.raise_descriptor_limit(settings.connections + limits.RESERVED_DESCRIPTORS)
    value = b"v" * settings.value_bytes
    workload = Workload(prefix, settings.keys, value, settings.connections, settings.seconds)
    # A password is for the endpoints that the user named, not for all that members advertise.
    async with (
        connect(context, only_given=context.credentials() is not None) as client,
        open_pool(context.tls_files()) as pool,
    ):
        await _check_prefix_unused(client, prefix)  # also raises if there is no server
        servers = await _reachable_servers(context, client, pool)
        print_line(
            context.stderr,
            f"writing {plural(settings.keys, 'key')} below {prefix} at "
            f"{plural(len(servers), 'endpoint')}"
            + ("" if settings.keep else "; they will be removed at the end"),
        )
        try:
            await _create_keys(servers, workload)
            results: list[Measurement] = []
            for kind in settings.kinds:
                with _progress(context, kind, settings.seconds):
                    if kind == "watch":
                        results.append(await run_watch(servers, workload))
                    else:
                        results.append(await run_load(servers, kind, workload))
                if not settings.json:
                    _print_result(context, results[-1], first=len(results) == 1)
        finally:
            if not settings.keep:
                await asyncio.shield(_remove_keys(context, client, prefix))
    if settings.json:
        print_line(
            context.stdout, json.dumps({"results": [_to_document(each) for each in results]})
        )
    elif context.stdout.isatty():
        _print_table(context, results)
    _warn(context, results)
    return EXIT_DIFFERENT if any(each.failed for each in results) else 0


async def _reachable_servers(context: Context, client: Client, pool: Pool) -> list[Server]:
    """Return the reachable endpoints, including advertised ones if synchronization is on."""
    user = split_user(context.credentials())
    found = []
    for url in dict.fromkeys(client.endpoints):
        server = make_server(url, user, pool)
        try:
            await request_version(server, 1)
        except (ConnectError, ConnectionLost):
            continue
        found.append(server)
    return found


async def _check_prefix_unused(client: Client, prefix: str) -> None:
    try:
        await client.get(prefix, quorum=True)
    except KeyNotFound:
        return
    raise CommandFailed(f"--prefix: {prefix} already exists and would be removed; choose another")


async def _create_keys(servers: Sequence[Server], workload: Workload) -> None:
    requests = RequestFactory("put", workload)
    numbers = iter(range(workload.keys))
    rejected: list[int] = []

    async def loop(server: Server) -> None:
        def next_request() -> bytes | None:
            number = next(numbers, None)
            return None if number is None else requests.put(server, number)

        def on_response(took_s: float, status: int) -> None:
            if status >= 300:
                rejected.append(status)

        await run_loop(server, next_request, on_response)

    await asyncio.gather(*(loop(servers[n % len(servers)]) for n in range(FILL_CONNECTIONS)))
    if rejected:
        raise CommandFailed(
            f"cannot write below {workload.prefix}: status {rejected[0]}; pass a "
            "user with write permission: --username NAME"
        )


@contextmanager
def _progress(context: Context, kind: str, seconds: float) -> Iterator[None]:
    """Show a progress bar on a terminal; it is redrawn rarely, so as not to skew the results."""
    with closing(Progress(context, per_second=1 / PROGRESS_INTERVAL_S)) as progress:

        async def show_progress() -> None:
            began_s = time.monotonic()
            while True:
                progress(KIND_LABELS[kind], min(time.monotonic() - began_s, seconds), seconds)
                await asyncio.sleep(PROGRESS_INTERVAL_S)

        showing = asyncio.create_task(show_progress())
        try:
            yield
        finally:
            showing.cancel()


async def _remove_keys(context: Context, client: Client, prefix: str) -> None:
    try:
        await client.delete(prefix, recursive=True)
    except KeyNotFound:
        pass
    except ClientError as error:
        print_line(
            context.stderr,
            f"kvraftctl bench: cannot remove {prefix}: {error}; remove it with "
            f"kvraftctl rm --recursive {prefix}",
        )


# --- results ----------------------------------------------------------------------------


def _print_result(context: Context, measured: Measurement, first: bool) -> None:
    """Show one kind as soon as it is measured. On a terminal the table comes last."""
    ordered = sorted(measured.times)
    if context.stdout.isatty():
        print_line(
            context.stdout, f"{KIND_LABELS[measured.kind]}: {_format_rate(measured)} per second"
        )
    else:
        if first:
            print_line(context.stdout, _format_row(COLUMNS, FIXED_WIDTHS))
        print_line(context.stdout, _format_row(_cells(measured), FIXED_WIDTHS))
    for line in histogram(ordered):
        print_line(context.stdout, line)


def _print_table(context: Context, results: Sequence[Measurement]) -> None:
    """Print the results of all kinds in one table, as narrow as possible."""
    lines = [COLUMNS, *map(_cells, results)]
    widths = [max(map(len, column)) + COLUMN_GAP for column in zip(*lines, strict=True)]
    for line in ("", *(_format_row(cells, widths) for cells in lines)):
        print_line(context.stdout, line)


def _cells(measured: Measurement) -> tuple[str, ...]:
    ordered = sorted(measured.times)
    times = [percentile(ordered, share) for share in PERCENTILES]
    times.append(ordered[-1] if ordered else 0.0)
    return (
        KIND_LABELS[measured.kind],
        str(len(ordered)),
        _format_rate(measured),
        *(f"{time_s * 1000:.2f}" for time_s in times),
        str(measured.failed),
    )


def _format_rate(measured: Measurement) -> str:
    return f"{len(measured.times) / measured.seconds:.0f}"


def _format_row(cells: Sequence[str], widths: Sequence[int]) -> str:
    """Format a table row: the name aligned left, the numbers right."""
    numbers = zip(cells[1:], widths[1:], strict=True)
    return cells[0].ljust(widths[0]) + "".join(cell.rjust(width) for cell, width in numbers)


def _to_document(measured: Measurement) -> dict[str, Any]:
    ordered = sorted(measured.times)
    return {
        "kind": measured.kind,
        "number": len(ordered),
        "seconds": round(measured.seconds, 3),
        "per_s": round(len(ordered) / measured.seconds, 1),
        **{f"p{share:g}_ms": round(percentile(ordered, share) * 1000, 3) for share in PERCENTILES},
        "max_ms": round(ordered[-1] * 1000, 3) if ordered else 0.0,
        "failed": measured.failed,
        "generator_cpu": round(measured.cpu_share, 2),
    }


def _warn(context: Context, results: Sequence[Measurement]) -> None:
    for measured in results:
        if measured.problem:
            print_line(
                context.stderr,
                f"kvraftctl bench: {KIND_LABELS[measured.kind]}: {measured.failed} failed, "
                f"first error: {measured.problem}",
            )
    busy = [
        KIND_LABELS[measured.kind] for measured in results if measured.cpu_share > BUSY_CPU_SHARE
    ]
    if busy:
        print_line(
            context.stderr,
            f"note: bench itself saturated one of {os.cpu_count()} CPUs ({', '.join(busy)}): "
            "the server may be faster than measured",
        )

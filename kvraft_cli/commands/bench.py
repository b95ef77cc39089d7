"""`bench`: measures the throughput and latency of a cluster from this machine."""

import asyncio
import json
import os
import secrets
import time
from argparse import ArgumentTypeError
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import compress
from typing import Any, Final

from kvraft.client import options
from kvraft.client.client import Client
from kvraft.client.codec import without_downgrades
from kvraft.client.errors import ClientError, KeyNotFound
from kvraft.client.requests import key_target
from kvraft.lib import limits, system
from kvraft_cli.extra_command import (
    EXIT_DIFFERENT,
    FETCH_ERRORS,
    CommandFailed,
    Parser,
    Settings,
    add_seconds,
    add_switch,
    add_value,
    connect_given,
    describe_rejection,
    fetch,
    integer_parser,
    open_pool,
    parse_key,
    plural,
    print_line,
    split_user,
)
from kvraft_cli.load_generator import (
    CONNECT_TIMEOUT_S,
    KIND_LABELS,
    KINDS,
    PERCENTILES,
    RESPONSE_TIMEOUT_S,
    Measurement,
    RequestFactory,
    Server,
    Workload,
    histogram,
    make_server,
    percentile,
    run_load,
    run_loop,
    run_watch,
)
from kvraft_cli.terminal import Progress
lazy from kvraft.lib.http.pool import Pool
lazy from kvraft_cli.context import Context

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
    async with (
        connect_given(context, max(RESPONSE_TIMEOUT_S, context.total_timeout_s)) as client,
        open_pool(context.tls_files(), client.endpoints) as pool,
    ):
        await _check_prefix_unused(client, prefix)  # also raises if there is no server
        urls = client.endpoints[:1]
        try:
            urls = await _urls_of_store(context, client, pool, prefix)
            servers = [make_server(url, split_user(context.credentials()), pool) for url in urls]
            print_line(
                context.stderr,
                f"writing {plural(settings.keys, 'key')} below {prefix} at "
                f"{plural(len(servers), 'endpoint')}"
                + ("" if settings.keep else "; they will be removed at the end"),
            )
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
                await asyncio.shield(_remove_keys(context, pool, urls, prefix))
    if settings.json:
        print_line(
            context.stdout, json.dumps({"results": [_to_document(each) for each in results]})
        )
    elif context.stdout.isatty():
        _print_table(context, results)
    _warn(context, results)
    return EXIT_DIFFERENT if any(each.failed for each in results) else 0


async def _urls_of_store(context: Context, client: Client, pool: Pool, prefix: str) -> list[str]:
    """Return the given and advertised URLs that show a value which the client has just written.

    An advertised `localhost` can reach another store, which may even have the same IDs.
    """
    # The workload overwrites this key.
    key, token = f"{prefix}/0000000", secrets.token_hex(16)
    await client.set(key, token)
    urls, credentials = client.endpoints, context.credentials()
    # The default endpoints are two ports of one member, and the second is often unused.
    defaults = options.DEFAULT_ENDPOINTS.split(",")
    optional = defaults[1:] if set(urls) == set(defaults) else []
    # A password is for the endpoints that the user named, not for all that members advertise.
    if context.syncs_endpoints and credentials is None:
        # An endpoint that cannot list the members may still serve keys.
        with suppress(ClientError):
            advertised = [url for member in await client.members() for url in member.client_urls]
            urls = list(dict.fromkeys(urls + without_downgrades(urls, advertised)))

    async def shows_token(url: str) -> bool:
        path = f"{key_target(key)}?quorum=true"
        try:
            response = await fetch(pool, url, path, CONNECT_TIMEOUT_S, "GET", credentials)
        except FETCH_ERRORS as error:
            if url not in optional:
                context.warn(f"skipping {url}: {error}")
            return False
        if response.status == 404:
            context.warn(f"skipping {url}, because it does not serve this store's keys")
        return token.encode() in response.body

    shown = await asyncio.gather(*map(shows_token, urls))
    if not any(shown):
        raise CommandFailed(f"cannot read {key} at any endpoint; run `kvraftctl cluster-health`")
    return list(compress(urls, shown))


async def _check_prefix_unused(client: Client, prefix: str) -> None:
    try:
        await client.get(prefix, quorum=True)
    except KeyNotFound:
        return
    raise CommandFailed(f"--prefix: {prefix} already exists and would be removed; choose another")


async def _create_keys(servers: Sequence[Server], workload: Workload) -> None:
    requests = RequestFactory("put", workload)
    numbers = iter(range(workload.keys))
    problems: list[str] = []

    async def loop(server: Server) -> None:
        def next_request() -> bytes | None:
            number = next(numbers, None)
            return None if number is None or problems else requests.put(server, number)

        def on_response(took_s: float, status: int, body: bytes) -> None:
            if status >= 300:
                problems.append(describe_rejection(status, body))

        await run_loop(server, next_request, on_response)

    loops = (loop(servers[n % len(servers)]) for n in range(FILL_CONNECTIONS))
    # With `return_exceptions`, every loop has ended before the keys are removed.
    results = await asyncio.gather(*loops, return_exceptions=True)
    problems += [str(error) for error in results if error is not None]
    if problems:
        raise CommandFailed(f"cannot write below {workload.prefix}: {problems[0]}")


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


async def _remove_keys(context: Context, pool: Pool, urls: Sequence[str], prefix: str) -> None:
    path, credentials = f"{key_target(prefix)}?recursive=true", context.credentials()
    for url in urls:
        try:
            status, _, body = await fetch(
                pool, url, path, RESPONSE_TIMEOUT_S, "DELETE", credentials
            )
        except FETCH_ERRORS as error:
            problem = str(error)
            continue
        if status in (200, 404):
            return
        problem = describe_rejection(status, body)
    print_line(
        context.stderr,
        f"kvraftctl bench: cannot remove {prefix}: {problem}; remove it with "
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

"""`top`: shows the status of a cluster's members, refreshed periodically."""

import asyncio
import json
import time
from dataclasses import replace
from typing import Any, Final

lazy from rich.console import Group, RenderableType
lazy from rich.table import Table
lazy from rich.text import Text

from kvraft.client.codec import is_healthy, object_of
from kvraft.client.errors import ClientError
from kvraft.lib import system
from kvraft.lib.quoting import escape_controls
from kvraft_cli.extra_command import (
    FETCH_ERRORS,
    Parser,
    Settings,
    add_seconds,
    add_switch,
    connect_given,
    fetch,
    open_pool,
)
from kvraft_cli.member_status import (
    COLUMN_GAP,
    HEALTHY_STATE,
    MemberRow,
    MemberSample,
    build_rows,
    fit_table,
    format_summary,
    format_table,
    format_v3_table,
    to_document,
    with_observers,
    with_own_versions,
)
lazy from kvraft.client.model import MemberRecord
lazy from kvraft.lib.http.message import Response
lazy from kvraft.lib.http.pool import Pool
lazy from kvraft_cli.context import Context
lazy from kvraft_cli.full_screen import full_screen

EPILOG: Final = """\
top shows one row per member. It queries each member at its advertised client URL, or at a given
endpoint if the member is reachable only there. lag: committed entries that the member has not yet
applied. writes/s: changes of v2 keys, including expirations; it omits v3. A dash marks what
etcd does not report. Observers are indented below the member or observer that they follow.
The state includes the share of the v2 quota in use, from 1% on. It is "unknown" if another
member responds at the URL. Members without a client URL appear only in the summary.
A second table shows the v3 key space of the members that serve it; quota is the share in use.

With --once, or without a terminal, top prints one table after one interval, because a rate needs
two samples. The credentials of --username are sent to the given endpoints, where a reverse proxy
may require them, but never to advertised URLs.

examples:
  kvraftctl top
  kvraftctl --endpoints http://10.0.0.1:2379 top --once
  kvraftctl top --json | jq -r '.members[] | select(.state | startswith("leader")).name'

exit codes: 0 success; 2 invalid arguments, or no member is reachable
"""
REQUEST_TIMEOUT_S: Final = 2.0
_STATUS_PATHS: Final = (
    "/version",
    "/v2/stats/self",
    "/v2/stats/store",
    "/v2/stats/observers",
)
# The screen has this many lines besides the member and observer rows and the v3 table: the summary,
# the table header, the quit hint, and two blank lines.
_OTHER_LINES: Final = 5


def add_arguments(parser: Parser) -> None:
    add_switch(parser, "--once", "print one table and exit")
    add_switch(parser, "--json", "print one JSON document and exit")
    add_seconds(parser, "--interval", 1.0, "time between samples (default: 1)")


async def run(context: Context, settings: Settings) -> int:
    async with open_pool(context.tls_files(), list(map(str, context.endpoints()))) as pool:
        poller = _Poller(context, pool)
        if settings.once or settings.json or system.WINDOWS or not context.stdout.isatty():
            await poller.poll()
            await asyncio.sleep(settings.interval)
            rows = await poller.poll()
            if settings.json:
                context.stdout.write(json.dumps(to_document(rows)) + "\n")
            else:
                for line in (
                    format_summary(rows),
                    *format_table(with_own_versions(with_observers(rows))),
                    *format_v3_table(rows),
                ):
                    context.stdout.write(line + "\n")
            return 0
        # Poll once before entering full-screen mode, so that an error stays visible.
        rows = await poller.poll()
        try:
            await poller.show(rows, settings.interval)
        except asyncio.CancelledError:  # by `q` or Ctrl-C
            return 0
    return 0


class _Poller:
    """Polls the members, and keeps their previous samples."""

    def __init__(self, context: Context, pool: Pool) -> None:
        self._context = context
        self._pool = pool
        self._previous_samples: dict[str, MemberSample] = {}
        self._given_urls = [str(url).rstrip("/") for url in context.endpoints()]
        self._members: list[MemberRecord] = []
        # By member id: an endpoint that reaches it if its URL does not
        self._fallback_urls: dict[str, str] = {}

    async def poll(self) -> list[MemberRow]:
        """Sample all members once. Raises ClientError if no endpoint lists them."""
        # Only the first list is essential. A wait for later ones keeps an old table on the screen.
        timeout_s = REQUEST_TIMEOUT_S + (
            0 if self._members else max(0, self._context.total_timeout_s)
        )
        try:
            async with connect_given(self._context, timeout_s) as client:
                self._members = await client.members()
        except ClientError:
            # If an earlier poll listed the members, continue with that list.
            if not self._members:
                raise
        now = await asyncio.gather(*map(self._sample_with_fallback, self._members))
        rows = build_rows(now, self._previous_samples)
        self._previous_samples = {sample.url: sample for sample in now if sample.self_stats}
        return rows

    async def _sample_with_fallback(self, member: MemberRecord) -> MemberSample:
        """Sample a member. From here, its advertised URL may reach nothing, or another member."""
        if not member.client_urls:
            return _empty_sample(member, "")
        sample = await self._sample(
            member, self._fallback_urls.get(member.id, member.client_urls[0])
        )
        if sample.self_stats is None:
            urls = [url for url in (*member.client_urls, *self._given_urls) if url != sample.url]
            found = await asyncio.gather(
                *(self._get_document(url, "/v2/stats/self") for url in urls)
            )
            for url, stats in zip(urls, found, strict=True):
                if stats is not None and stats.get("id") == member.id:
                    self._fallback_urls[member.id] = url
                    return await self._sample(member, url)
        return sample

    async def _sample(self, member: MemberRecord, url: str) -> MemberSample:
        sample = _empty_sample(member, url)
        documents, metrics, health, vote = await asyncio.gather(
            asyncio.gather(*(self._get_document(url, path) for path in _STATUS_PATHS)),
            self._get(url, "/metrics"),
            self._get(url, "/health"),
            self._get(url, "/readyz/non_learner"),
        )
        sample.version, sample.self_stats, sample.store_stats, sample.observer_stats = documents
        if (sample.self_stats or {}).get("id", member.id) != member.id:
            return replace(_empty_sample(member, url), is_misdirected=True)
        if health is None or health.status >= 500:
            sample.healthy = False
        elif (document := object_of(health.body)) is not None:
            sample.healthy = is_healthy(document)
        sample.is_learner = vote is not None and vote.body.startswith(b"[-]non_learner")
        sample.metrics = None if metrics is None else metrics.body.decode("utf-8", "replace")
        # With auth enabled, the member logs this request as an invalid access. Only etcd needs it.
        if sample.self_stats is not None and "kvraft_term" not in (sample.metrics or ""):
            keys = await self._get(url, "/v2/keys/", "HEAD")
            sample.headers = None if keys is None else keys.headers
        return sample

    async def _get_document(self, url: str, path: str) -> dict[str, Any] | None:
        """Fetch the JSON object at this path; None if the member does not return one."""
        response = await self._get(url, path)
        return None if response is None else object_of(response.body)

    async def _get(self, url: str, path: str, method: str = "GET") -> Response | None:
        try:
            return await fetch(self._pool, url, path, REQUEST_TIMEOUT_S, method)
        except FETCH_ERRORS:
            return None

    async def show(self, rows: list[MemberRow], interval_s: float) -> None:
        """Show the status on the terminal until the task is cancelled."""
        with full_screen(self._context, lambda *size: _render(rows, *size)) as redraw:
            while True:
                redraw()
                await asyncio.sleep(interval_s)
                rows = await self.poll()


def _empty_sample(member: MemberRecord, url: str) -> MemberSample:
    return MemberSample(member.name or member.id, url, time.monotonic(), member_id=member.id)


def _style(state: str) -> str:
    if HEALTHY_STATE.fullmatch(state):
        return "bold" if state.startswith("leader") else ""
    return "yellow" if state == "unknown" else "red"


def _render(members: list[MemberRow], width: int, height: int) -> RenderableType:
    """Lay out the screen: the summary, the members, the observers that fit, and how to quit."""
    shown = Table(box=None, pad_edge=False, padding=(0, COLUMN_GAP, 0, 0), header_style="dim")
    v3 = [Text(line, no_wrap=True) for line in format_v3_table(members)]
    rows = with_observers(members, max(0, height - _OTHER_LINES - len(members) - len(v3)))
    head, *lines = fit_table(rows, width)
    for name in head:
        left = name in ("member", "state", "version", "endpoint")
        shown.add_column(name, justify="left" if left else "right", no_wrap=True)
    for row, cells in zip(rows, lines, strict=True):
        shown.add_row(*(Text(escape_controls(cell)) for cell in cells), style=_style(row.state))
    # A member that has never started has no row that could be red.
    style = "red" if any(row.is_disconnected for row in members) else ""
    title = Text(escape_controls(format_summary(members)), style=style)
    return Group(title, "", shown, *v3, "", Text("q: quit", style="dim"))

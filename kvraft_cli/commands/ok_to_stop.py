"""`kvraftctl cluster-health --ok-to-stop NAME`: collects the reports that `stop_verdict` needs.

A disk that fails in a quiet cluster stays unnoticed until the next write. So the check first
commits a log entry. A member's `/readyz` then succeeds only if that member has synced the entry.

Only the given endpoints receive the password, because a member may advertise any URL.
"""

import asyncio
import secrets
import time
from collections.abc import Sequence
from typing import Final

from kvraft.client.codec import KEYS, MEMBERS, MemberRecord, list_of, member_of, object_of
from kvraft.lib.cli.errors import SUCCESS, UNHEALTHY, ConfigError
from kvraft.lib.quoting import one_line
from kvraft.lib.system import loops
from kvraft_cli.extra_command import FETCH_ERRORS, describe_rejection, fetch, open_pool
from kvraft_cli.stop_verdict import Report, Verdict, decide, parse_report
lazy from kvraft.lib.http.message import Response
lazy from kvraft.lib.http.pool import Pool
lazy from kvraft_cli.context import Context

# A URL that needs longer for the member list gets no further request. That can happen twice: at a
# given URL, and then at an advertised one.
LIST_TIMEOUT_S: Final = 4.0
# These count from the start of the check. A busy member needs seconds for its first `/metrics`.
COMMIT_DEADLINE_S: Final = 12.0
REPORT_DEADLINE_S: Final = 16.0
PROBE_KEY: Final = "/_kvraftctl-ok-to-stop"
# A smaller entry could fit into the last block of a full disk.
PROBE_BYTES: Final = 4096
# "Key not found" and "Compare failed" arise only when the entry is applied.
_APPLIED_CODES: Final = (100, 101)


class _Doubt(Exception):
    """The check cannot be completed; the message is for the user."""


def run(context: Context, name: str) -> int:
    try:
        # The password prompt precedes the event loop, which would defer Ctrl-C.
        given = {
            str(url._replace(user=None)).rstrip("/"): context.credentials() or url.user
            for url in context.endpoints()
        }
        with asyncio.Runner(loop_factory=loops.new_event_loop) as runner:
            verdict = runner.run(_check(context, given, name))
    except (_Doubt, ConfigError) as error:
        verdict = Verdict(False, str(error).strip())
    conclusion = f"{name} {'may' if verdict.may_stop else 'must not'} stop: {verdict.reason}"
    for line in (*verdict.findings, conclusion):
        context.stdout.write(one_line(line) + "\n")
    return SUCCESS if verdict.may_stop else UNHEALTHY


async def _check(context: Context, given: dict[str, str | None], name: str) -> Verdict:
    async with open_pool(context.tls_files(), list(given)) as pool:
        cluster = _Cluster(pool, given)
        members, endpoints = await cluster.list_members()
        stopping_id = _find_id(members, name)
        urls = endpoints + await cluster.advertised_urls(members)
        only_given = any(given.values()) or not context.syncs_endpoints
        await cluster.commit_entry(endpoints if only_given else urls)
        reports = await asyncio.gather(*map(cluster.report, urls))
    return decide(
        members, stopping_id, [each for each in reports if each is not None], cluster.failures
    )


def _find_id(members: Sequence[MemberRecord], name: str) -> str:
    ids = [member.id for member in members if name in (member.name, member.id)]
    if not ids:
        raise _Doubt("no member has this name or ID; see `kvraftctl member list`")
    if len(ids) > 1:
        raise _Doubt(f"several members have this name; pass an ID: {', '.join(ids)}")
    return ids[0]


class _Cluster:
    """Sends the requests of the check. `given` has the endpoints with their credentials."""

    def __init__(self, pool: Pool, given: dict[str, str | None]) -> None:
        self._pool = pool
        self._given = given
        self._began_s = time.monotonic()
        self._errors: dict[str, str] = {}  # by URL
        self.failures: dict[str, str] = {}  # the errors without a response

    async def list_members(self) -> tuple[list[MemberRecord], list[str]]:
        """Return the members, and the given endpoints that have listed them."""
        lists = await self._member_lists(list(self._given))
        if not lists:
            raise _Doubt(f"cannot list the members: {self._describe_errors(list(self._given))}")
        first, *others = lists
        for url in others:
            if lists[url] != lists[first]:
                raise _Doubt(
                    f"{url} lists other members than {first}; pass the endpoints of one cluster"
                )
        return lists[first], list(lists)

    async def advertised_urls(self, members: list[MemberRecord]) -> list[str]:
        """Return the further URLs that reach this cluster; `localhost` may reach another."""
        urls = {url for member in members for url in member.client_urls} - self._given.keys()
        lists = await self._member_lists(sorted(urls))
        return [url for url in lists if lists[url] == members]

    async def _member_lists(self, urls: Sequence[str]) -> dict[str, list[MemberRecord]]:
        end_s = time.monotonic() + LIST_TIMEOUT_S
        responses = await asyncio.gather(*(self._request(url, MEMBERS, end_s) for url in urls))
        return {
            url: sorted(map(member_of, listed))
            for url, response in zip(urls, responses, strict=True)
            if response and (listed := list_of(object_of(response.body), "members"))
        }

    async def commit_entry(self, urls: Sequence[str]) -> None:
        """Commit an entry that changes nothing. All URLs are tried, because some may hang."""
        path = f"{KEYS}{PROBE_KEY}?prevValue={secrets.token_hex(PROBE_BYTES // 2)}"
        end_s = self._began_s + COMMIT_DEADLINE_S
        attempts = [asyncio.create_task(self._request(url, path, end_s, "DELETE")) for url in urls]
        try:
            for attempt in asyncio.as_completed(attempts):
                response = await attempt
                if response and (object_of(response.body) or {}).get("errorCode") in _APPLIED_CODES:
                    return
        finally:
            for task in attempts:
                task.cancel()
        raise _Doubt(
            f"cannot commit a test write to {PROBE_KEY}, which needs a quorum and the v2 API: "
            + self._describe_errors(urls)
        )

    async def report(self, url: str) -> Report | None:
        end_s = self._began_s + REPORT_DEADLINE_S
        # Consecutive requests share a connection, so a TCP load balancer keeps them together.
        stats = await self._request(url, "/v2/stats/self", end_s)
        readiness = await self._request(url, "/readyz", end_s)
        metrics = await self._request(url, "/metrics", end_s)
        if not (stats and readiness and metrics):
            return None
        return parse_report(
            object_of(stats.body),
            readiness.status,
            readiness.body.decode("utf-8", "replace"),
            metrics.body.decode("utf-8", "replace"),
        )

    async def _request(
        self, url: str, path: str, end_s: float, method: str = "GET"
    ) -> Response | None:
        """Send a request, and record its error, if any."""
        credentials, timeout_s = self._given.get(url), end_s - time.monotonic()
        try:
            response = await fetch(self._pool, url, path, timeout_s, method, credentials)
        except FETCH_ERRORS as error:
            self._errors[url] = self.failures[url] = str(error)
            return None
        if response.status != 200:
            self._errors[url] = describe_rejection(response.status, response.body)
        return response

    def _describe_errors(self, urls: Sequence[str]) -> str:
        """List each distinct error once."""
        distinct = {self._errors.get(url, "invalid response"): url for url in urls}
        return "; ".join(f"{url}: {error}" for error, url in distinct.items())

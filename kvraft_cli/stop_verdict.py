"""Decides whether a cluster keeps its quorum without one member, from the members' reports.

Pure. Any doubt is a no: a member counts only if a consistent report shows that it is ready.
"""

import re
from collections.abc import Mapping, Sequence
from itertools import combinations, permutations
from typing import Final, NamedTuple

from kvraft.client.codec import MemberRecord, text_of
from kvraft_cli.extra_command import plural
from kvraft_cli.member_status import parse_metrics, parse_peers

_FAILED_CHECK: Final = re.compile(r"^\[-\]\w+ failed: (.+)$", re.MULTILINE)
_NO_FREE_SPACE: Final = re.compile(r"^kvraft_disk_free_bytes\{.*\} 0$", re.MULTILINE)


class Report(NamedTuple):
    """What one URL has reported."""

    member_id: str
    start_time: str
    problem: str  # empty for a ready voter
    voters: int
    # By ID, whether each other member is connected.
    peers: Mapping[str, bool]


class Verdict(NamedTuple):
    may_stop: bool
    reason: str
    # The problems of other members. A yes can have some too.
    findings: Sequence[str] = ()


def parse_report(stats: object, status: int, readiness: str, metrics: str) -> Report | None:
    """Parse `/v2/stats/self`, `/readyz` and `/metrics`; None unless a kvraft member sent them."""
    voters = parse_metrics(metrics).get("kvraft_voters")
    if voters is None:
        return None
    problem = ""
    if status != 200:
        problem = "; ".join(_FAILED_CHECK.findall(readiness)) or f"/readyz has status {status}"
    elif _NO_FREE_SPACE.search(metrics):
        # The log is preallocated, so a full disk can still accept a few entries.
        problem = "its disk is full"
    member_id, start_time = text_of(stats, "id"), text_of(stats, "startTime")
    return Report(member_id, start_time, problem, int(voters), parse_peers(metrics))


def decide(
    members: Sequence[MemberRecord],
    stopping_id: str,
    reports: Sequence[Report],
    failures: Mapping[str, str],
) -> Verdict:
    """Allow the stop if a quorum of other voters is ready, and connected among themselves.

    `failures` has the error of each URL at which a request got no response.
    """
    names = {member.id: member.name or member.id for member in members}
    # A report with other peers has another member list, or mixes the responses of two members.
    reports = [each for each in reports if each.peers.keys() == names.keys() - {each.member_id}]
    # Clusters that began with the same settings have equal member lists.
    start_times = {each.member_id: each.start_time for each in reports}
    if any(each.start_time != start_times[each.member_id] for each in reports):
        return Verdict(False, "the URLs reach two clusters; run the check on a member's machine")

    ready: dict[str, Report] = {}
    findings = []
    for member in members:
        if member.id == stopping_id:
            continue
        own = [each for each in reports if each.member_id == member.id]
        if problem := _problem(member, own, failures):
            findings.append(f"{names[member.id]} {problem}")
        else:
            ready[member.id] = own[0]
    if not ready:
        return Verdict(False, "no other voter is ready", findings)

    cuts = [(a, b) for a, b in permutations(ready, 2) if not ready[a].peers[b]]
    findings += [f"{names[a]} is not connected to {names[b]}" for a, b in cuts]
    # The members disagree while a learner is being promoted.
    quorum = max(each.voters for each in reports) // 2 + 1
    needed = f"a quorum needs {plural(quorum, 'voter')}"
    listed = ", ".join(sorted(names[each] for each in ready))
    if len(ready) < quorum:
        return Verdict(False, f"{needed}, but only {listed} would remain", findings)
    if not any(set(cuts).isdisjoint(permutations(ids, 2)) for ids in combinations(ready, quorum)):
        return Verdict(False, f"{needed} that are connected to each other", findings)
    return Verdict(True, f"{needed}, and {listed} would remain", findings)


def _problem(member: MemberRecord, reports: Sequence[Report], failures: Mapping[str, str]) -> str:
    """Return why a member does not count; empty if it does. Several URLs can reach one member."""
    if reports:
        return next((f"is not ready: {each.problem}" for each in reports if each.problem), "")
    if not member.client_urls:
        return "has never started, or has no client URL"
    urls = (f"{url} ({failures[url]})" if url in failures else url for url in member.client_urls)
    has_failed = any(url in failures for url in member.client_urls)
    advice = "fix that" if has_failed else "check that kvraft runs there"
    return (
        f"does not report its status at {', '.join(urls)}; "
        f"{advice}, or add another URL of it to --endpoints"
    )

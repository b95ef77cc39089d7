"""Polls the member list while a fault may be changing it.

A removed member never reappears in one server's list. In the end all lists are equal, and contain
no removed member.
"""

import asyncio
import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.connection import ConnectionLostError, NotSentError, get_once
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.workloads.workload import Context, work

TARGET: Final = "/v2/members"
LIMIT_S: Final = 60.0
POLL_S: Final = 0.2

type Members = dict[str, tuple[str, ...]]
"""Id -> name and URLs."""


class Membership:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._seen: dict[int, list[Members]] = defaultdict(list)
        self._final: Members = {}

    async def run(self, stopped: asyncio.Event) -> None:
        await work(self._context, [partial(self._poll, self._context.timeout_s)], stopped)

    async def finish(self) -> None:
        """Wait until all members show the same. Raises Violation."""
        cluster = self._context.cluster
        deadline = Deadline(LIMIT_S, POLL_S)
        while True:
            lists = [await read_members(cluster, number, LIMIT_S) for number in cluster.numbers()]
            if None not in lists and all(one == lists[0] for one in lists):
                self._final = lists[0] or {}
                return
            await deadline.wait(f"the members disagree on the member list: {lists}")

    def check(self) -> CheckResult:
        problems = check_member_lists(self._seen, self._final)
        changes = sum(map(len, self._seen.values()))
        ever = {one for lists in self._seen.values() for members in lists for one in members}
        text = (
            f"{changes} changes of the member list seen, {len(ever)} members in total, "
            f"{len(self._final)} remaining"
        )
        return CheckResult.from_problems(problems, text, self._final)

    async def _poll(self, timeout_s: float) -> None:
        cluster = self._context.cluster
        number = cluster.pick(self._context.rng)
        incarnation = cluster.incarnation(number)
        found = await read_members(cluster, number, timeout_s)
        seen = self._seen[incarnation]
        if (
            found is not None
            and incarnation == cluster.incarnation(number)
            and seen[-1:] != [found]
        ):
            seen.append(found)


async def read_members(cluster: ProcessCluster, number: int, timeout_s: float) -> Members | None:
    """The list as one member reports it; None if it does not respond."""
    try:
        response = await get_once(cluster.address(number), TARGET, timeout_s)
        if response.status != 200:
            return None
        return {one["id"]: _plain(one) for one in response.document()["members"]}
    except NotSentError, ConnectionLostError, json.JSONDecodeError:
        return None


def _plain(member: dict[str, Any]) -> tuple[str, ...]:
    return (member["name"], *sorted(member["peerURLs"]), *sorted(member["clientURLs"]))


def check_member_lists(seen: Mapping[int, Sequence[Members]], final: Members) -> list[str]:
    """Members that came back after their removal: at one member while it ran, or in the final
    list."""
    problems = []
    for incarnation, lists in seen.items():
        gone: set[str] = set()
        for earlier, later in zip(lists, lists[1:], strict=False):
            gone |= earlier.keys() - later.keys()
            problems += [
                f"{one} reappeared in incarnation {incarnation}"
                for one in sorted(gone & later.keys())
            ]
        problems += [
            f"{one} was removed, but is still listed" for one in sorted(gone & final.keys())
        ]
    return problems

"""Adds and removes members of a running cluster, as an operator does.

If the response to a change is lost, the member list is read before the change is retried.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable
from typing import Any, Final

from jepsen_like.base import Violation
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.members import Member, call
from jepsen_like.cluster.process_cluster import ProcessCluster

STEP_S: Final = 60.0  # time limit for a change to apply, or a member to join or exit
RESPONSE_TIMEOUT_S: Final = 9.0  # longer than the member's own request timeout
RETRY_S: Final = 0.1
RETRY_STATUSES: Final = (404, 409, 410, 500, 503)  # temporary, or already applied


class MembershipChanges:
    def __init__(self, cluster: ProcessCluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng

    async def added(self) -> int:
        """Add a further member, which the caller has to start; its number."""
        number = self._cluster.add()
        await self.add_to(number)
        return number

    async def add_to(self, number: int) -> None:
        """Add a member whose process object already exists to the cluster."""
        cluster = self._cluster
        member = cluster.member(number)

        def there(members: list[dict[str, Any]]) -> bool:
            return any(one["peerURLs"] == [member.peer_url] for one in members)

        await self.change("POST", "", {"peerURLs": [member.peer_url]}, there)
        member.initial_cluster = cluster.initial_cluster(number)
        cluster.present.append(number)
        cluster.joining.add(number)

    async def removed(self, number: int) -> None:
        """Remove a member; if its process is running, it exits by itself."""
        target = await self.id_of(number)
        self._cluster.leaving.add(number)
        self._cluster.present.remove(number)
        self._cluster.joining.discard(number)
        await self.remove_id(target)

    async def remove_id(self, target: str) -> None:
        """Remove the member with this id."""

        def away(members: list[dict[str, Any]]) -> bool:
            return all(one["id"] != target for one in members)

        await self.change("DELETE", "/" + target, None, away)

    async def id_of(self, number: int) -> str:
        """The member's ID, in the API's format."""
        url = self._cluster.member(number).peer_url
        for one in await self.members():
            if one["peerURLs"] == [url]:
                return str(one["id"])
        raise Violation(f"the member at {url} is not listed")

    async def members(self) -> list[dict[str, Any]]:
        """The leader's member list, read after a linearizable read."""
        deadline = Deadline(STEP_S, RETRY_S)
        while True:
            for number in self._able():
                member = self._cluster.member(number)
                with contextlib.suppress(OSError):
                    read = await asyncio.to_thread(
                        member.call, "GET", "/v2/keys/?quorum=true", None, 3.0
                    )
                    if read.status != 200:
                        continue
                    response = await asyncio.to_thread(member.call, "GET", "/v2/members", None, 3.0)
                    if response.status == 200:
                        found: list[dict[str, Any]] = response.body["members"]
                        return found
            await deadline.wait("no member returns the member list")

    async def change(
        self,
        method: str,
        rest: str,
        body: dict[str, Any] | None,
        made: Callable[[list[dict[str, Any]]], bool],
    ) -> None:
        """Retry a change until `made` confirms it; after a lost response, check that first."""
        deadline = Deadline(STEP_S, RETRY_S)
        last: Any = None
        while True:
            able = self._able()
            if able:
                via = self._cluster.member(self._rng.choice(able))
                try:
                    last = await asyncio.to_thread(members_request, via, method, rest, body)
                except OSError as error:
                    last = error
                else:
                    status = last[0]
                    if status in (200, 201, 204):
                        if not made(await self.members()):
                            raise Violation(
                                f"{method} {rest}: {last}, but the member list does not show the "
                                "change"
                            )
                        return
                    if status not in RETRY_STATUSES:
                        raise Violation(f"{method} {rest}: {last}")
                if made(await self.members()):
                    return
            await deadline.wait(f"{method} {rest}: not applied; last result: {last!r}")

    def _able(self) -> list[int]:
        cluster = self._cluster
        return [n for n in cluster.running() if n in cluster.present and n not in cluster.paused]


def members_request(via: Member, method: str, rest: str, document: object) -> tuple[int, Any]:
    """Send one request to the members API. Raises OSError if there is no response."""
    path = "/v2/members" + rest
    response = call(via.client_url, method, path, timeout_s=RESPONSE_TIMEOUT_S, document=document)
    return response.status, response.body

"""Keeps a proxy's requests from another cluster that has taken a member's address.

Taking an address ends its connections, so only a new connection needs the check. Connections that
begin together share one request.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence


def is_outvoted(cluster_id: str, reported: Sequence[str | None]) -> bool:
    """Whether most peers have reported one other cluster ID; None stands for no response.

    Fewer peers may be the leftovers of a cluster that was restored under `cluster_id`.
    """
    votes = Counter(other for other in reported if other and other != cluster_id)
    return 2 * max(votes.values(), default=0) > len(reported)


class ClusterCheck:
    """The `check` of a proxy's pools."""

    def __init__(
        self,
        own_id: Callable[[], str],
        fetch_id: Callable[[str], Awaitable[str]],
        refresh: Callable[[], Awaitable[None]],
    ) -> None:
        """An ID is empty if it is unknown. `fetch_id` raises OSError; `refresh` renews `own_id`."""
        self._own_id = own_id
        self._fetch_id = fetch_id
        self._refresh = refresh
        self._running: dict[str, asyncio.Task[str]] = {}

    async def __call__(self, endpoint: str) -> None:
        """Raise OSError unless this endpoint may get requests."""
        if not self._own_id():
            return
        task = self._running.get(endpoint)
        if task is None:
            task = self._running[endpoint] = asyncio.create_task(self._objection(endpoint))
        if objection := await asyncio.shield(task):
            raise OSError(objection)

    async def _objection(self, endpoint: str) -> str:
        try:
            reported = await self._fetch_id(endpoint)
            if reported not in ("", self._own_id()):
                await self._refresh()  # a restore changes the ID at all members
            own = self._own_id()
            return "" if reported in ("", own) else f"it belongs to cluster {reported}, not {own}"
        except OSError as error:
            return str(error)
        finally:
            del self._running[endpoint]

    def close(self) -> None:
        for task in self._running.values():
            task.cancel()

"""Stores whose local reads lag, for tests of code that needs `quorum=True`."""

from kvraft.client.model import Result
from kvraft.client.requests import Request
from kvraft.testing.fakekeys import FakeKeys
from tests.support.scripted import Seen, Stub, http_response


class LaggingKeys(FakeKeys):
    """Local reads return the state at the last `catch_up`, which is empty at first.

    They also succeed while the store is `down`, as they do at a member without a quorum.
    """

    def __init__(self) -> None:
        super().__init__()
        self._member = FakeKeys()

    def catch_up(self) -> None:
        self._member.nodes, self._member.index = dict(self.nodes), self.index

    async def _perform(self, request: Request) -> Result:
        if request.method == "GET" and "quorum=true" not in request.target:
            return await self._member._perform(request)
        return await super()._perform(request)


def lagging_member(directory: str, key: str, *, stale: str, current: str) -> Stub:
    """A server that lists one key in a directory; local reads return its stale value."""

    def respond(request: Seen) -> bytes:
        value, index = (current, 9) if "quorum=true" in request.target else (stale, 8)
        file = {"key": key, "value": value, "createdIndex": index, "modifiedIndex": index}
        node = {"key": directory, "dir": True, "nodes": [file]}
        return http_response(200, {"action": "get", "node": node}, X_Etcd_Index=index)

    return Stub(respond)

"""Compares the store with the independent model that the fault campaigns use.

Hypothesis searches for a sequence of operations after which the two differ in a response, an error,
an event, the tree or the state after a restore.
"""

import json
from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from jepsen_like.check.committed_log import execute
from jepsen_like.check.model import Change, Model, Node, Rejection
from kvraft.core.store.errors import StoreError
from kvraft.core.store.limits import DIRECTORY_BYTES, FILE_BYTES
from kvraft.core.store.request import Op, Request
from kvraft.core.store.store import Store
from tests.core.store.drive import NOW, NS, at, chunks_of, copy_of, shown


def tree(model: Model, path: bytes) -> dict[str, Any]:
    """The node of a recursive, sorted get."""
    node = {"dir": True} if path == b"/" else document(model, path, model.nodes[path])
    if below := model.listing(path, model.index):
        node["nodes"] = [tree(model, child) for child in below]
    return node


def document(model: Model, path: bytes, entry: Node) -> dict[str, Any]:
    node: dict[str, Any] = {"key": path.decode()}
    node |= {"dir": True} if entry.value is None else {"value": entry.value.decode()}
    if entry.expiration_ns:
        left_ns = entry.expiration_ns - model.now_ns
        ttl = -(-left_ns // NS) if left_ns > 0 else -min(-left_ns // NS, 9223372036)
        node |= {"expiration": True} | ({"ttl": ttl} if ttl else {})
    return node | {"modifiedIndex": entry.modified, "createdIndex": entry.created}


def event_document(model: Model, change: Change) -> dict[str, Any]:
    """Return the event document that watchers receive."""
    old = change.previous
    if change.node is not None:
        node = document(model, change.path, change.node)
    else:
        assert old is not None
        node = document(model, change.path, Node(old.value, old.created, change.index, 0))
        node.pop("value", None)
    before = {} if old is None else {"prevNode": document(model, change.path, old)}
    return {"action": change.action, "node": node} | before


def without_times(found: Any) -> Any:
    """Replace each expiration with True; its format is tested elsewhere."""
    if isinstance(found, list):
        return [without_times(one) for one in found]
    if not isinstance(found, dict):
        return found
    return {key: key == "expiration" or without_times(value) for key, value in found.items()}


PATHS = st.lists(st.sampled_from(["a", "b", "_h", "c"]), min_size=0, max_size=4).map(
    lambda names: "/" + "/".join(names)
)
VALUES = st.sampled_from([b"", b"1", b"2"])
TTLS = st.sampled_from([None, None, None, 0, 1, 2, 30, 8_000_000_000, (1 << 64) - 1])


class Comparison(RuleBasedStateMachine):
    """Applies the same requests to a store and to the model."""

    @initialize()
    def start(self) -> None:
        self.store = Store()
        self.model = Model()
        self.stream = self.store.watch(b"/", True, True, 0)
        at(self.store, NOW)
        self.model.sync(NOW)

    @rule(
        op=st.sampled_from([Op.SET, Op.SET, Op.CREATE, Op.UPDATE, Op.DELETE, Op.CREATE_IN_ORDER]),
        path=PATHS,
        value=VALUES,
        directory=st.booleans(),
        recursive=st.booleans(),
        refresh=st.sampled_from([False, False, True]),
        ttl=TTLS,
    )
    def change(
        self,
        op: Op,
        path: str,
        value: bytes,
        directory: bool,
        recursive: bool,
        refresh: bool,
        ttl: int | None,
    ) -> None:
        self.apply_to_both(
            Request(op, path.encode(), value, directory, recursive, refresh, ttl_seconds=ttl)
        )

    @rule(
        op=st.sampled_from([Op.COMPARE_AND_SWAP, Op.COMPARE_AND_DELETE]),
        path=PATHS,
        value=VALUES,
        prev_value=VALUES,
        back=st.integers(0, 3),
        refresh=st.booleans(),
        ttl=TTLS,
    )
    def compare(
        self,
        op: Op,
        path: str,
        value: bytes,
        prev_value: bytes,
        back: int,
        refresh: bool,
        ttl: int | None,
    ) -> None:
        index = max(self.store.index - back, 0) if back else 0
        self.apply_to_both(
            Request(
                op,
                path.encode(),
                value,
                refresh=refresh,
                prev_value=prev_value,
                prev_index=index,
                ttl_seconds=ttl,
            )
        )

    @rule(step=st.sampled_from([1, NS // 2, NS, 2 * NS, 40 * NS]))
    def time_passes(self, step: int) -> None:
        expired = [change.path for change in self.model.sync(self.model.now_ns + step)]
        watcher = self.store.watch(b"/", True, True, self.store.index + 1)
        at(self.store, self.model.now_ns)
        assert [event.path for event in watcher.events] == [p for p in expired if b"/_" not in p]
        self.store.unwatch(watcher)

    @rule()
    def restart_from_a_snapshot(self) -> None:
        before = chunks_of(self.store)
        self.store = copy_of(self.store)
        assert chunks_of(self.store) == before

    @rule(budget=st.integers(1, 5))
    def reclaim(self, budget: int) -> None:
        self.store.reclaim(budget)

    def apply_to_both(self, request: Request) -> None:
        expected = execute(self.model, request)
        try:
            event = self.store.apply(request)
        except StoreError as error:
            event, rejected = None, Rejection(error.kind.name, error.cause, error.index)
        if event is None:
            assert rejected == expected
            return
        assert isinstance(expected, Change)
        assert (event.path, event.index) == (expected.path, expected.index)
        assert without_times(json.loads(event.body())) == event_document(self.model, expected)

    @invariant()
    def equal(self) -> None:
        assert self.store.index == self.model.index
        nodes = self.model.nodes
        for path in {b"/", b"/_h", b"/a/_h"} & nodes.keys():
            got = shown(self.store, path, recursive=True, sorted_=True, now_ns=self.model.now_ns)
            assert without_times(got) == tree(self.model, path)
        assert self.store.has_ttls() >= any(node.expiration_ns for node in nodes.values())
        assert self.store.keys_bytes == sum(
            len(path.rpartition(b"/")[2])
            + (DIRECTORY_BYTES if node.value is None else FILE_BYTES + len(node.value))
            for path, node in nodes.items()
            if path != b"/"
        )


TestComparison = Comparison.TestCase
TestComparison.settings = settings(settings.get_profile("kvraft"), stateful_step_count=40)

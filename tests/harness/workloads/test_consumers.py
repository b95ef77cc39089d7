"""The check of the events that the client library's watches deliver."""

import random
from dataclasses import replace

import pytest

from jepsen_like.base import Violation
from jepsen_like.check.model import Change, Model
from jepsen_like.workloads.consumers import Consumer, check_consumer
from kvraft.client.client import Client
from kvraft.client.model import KeyNode, Resync, WatchEvent

MODEL = Model()
ORDER = [
    MODEL.set(b"/c/a", b"1", None, refresh=False),
    MODEL.set(b"/c/b", b"2", None, refresh=False),
    MODEL.set(b"/c/a", b"3", None, refresh=False),
    MODEL.delete(b"/c/b", directory=False, recursive=False),
    MODEL.set(b"/c/a", b"5", None, refresh=False),
]


def event(change: Change) -> WatchEvent:
    key, new, old = change.path.decode(), change.node, change.previous
    node = KeyNode(key, new and new.value.decode(), False, (new or old).created, change.index)
    previous = old and KeyNode(key, old.value.decode(), False, old.created, old.modified)
    return WatchEvent(change.action, node, previous, change.index)


def tree(**files: tuple[str, int]) -> KeyNode:
    nodes = (KeyNode(f"/c/{k}", v, False, 1, index) for k, (v, index) in files.items())
    return KeyNode("/c", None, True, nodes=tuple(nodes))


def consumer(*items: WatchEvent | Resync, key: str = "/c", begin: int = 0) -> Consumer:
    one = Consumer("test", Client(), key, random.Random(0), recursive=True)
    one.begin = begin
    one.items = list(items)
    return one


EVENTS = [event(place) for place in ORDER]


@pytest.mark.parametrize(
    "accepted",
    [
        consumer(*EVENTS),
        consumer(*EVENTS[2:], begin=2),
        consumer(EVENTS[0], EVENTS[2], EVENTS[4], key="/c/a"),
        consumer(EVENTS[0], Resync(tree(a=("3", 3)), 4, "cleared"), EVENTS[4]),
        consumer(Resync(tree(a=("5", 5)), 12, "initial")),
    ],
)
def test_complete_event_sequence_passes(accepted: Consumer) -> None:
    check_consumer(accepted, MODEL)


@pytest.mark.parametrize(
    ("rejected", "why"),
    [
        (consumer(*EVENTS[:2], *EVENTS[3:]), r"index 4 .* owed is Change\(index=3"),
        (consumer(*EVENTS[:4]), "index=5.* was never delivered"),
        (consumer(*EVENTS[1:]), r"owed is Change\(index=1"),
        (consumer(*EVENTS[:2], *EVENTS[1:]), "delivered index 2"),
        (consumer(EVENTS[1], EVENTS[0]), "delivered index 2"),
        (consumer(*EVENTS, Resync(None, 3, "?")), "goes back from 5 to 3"),
        (consumer(*EVENTS, event(replace(ORDER[0], index=6))), "owed is nothing more"),
        (consumer(event(replace(ORDER[0], node=ORDER[1].node))), "at 1 received"),
        (consumer(*EVENTS[:2], event(replace(ORDER[2], previous=None))), "at 3 received"),
        (consumer(Resync(tree(a=("1", 1)), 5, "late")), "Resync at 5 is wrong"),
        (consumer(Resync(tree(a=("5", 5), b=("2", 2)), 5, "late")), "Resync at 5 is wrong"),
        (consumer(Resync(None, 5, "late")), "Resync at 5 is wrong"),
    ],
)
def test_missing_duplicate_or_wrong_event_is_a_violation(rejected: Consumer, why: str) -> None:
    with pytest.raises(Violation, match=why):
        check_consumer(rejected, MODEL)

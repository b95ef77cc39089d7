"""A source lists an observer as unresponsive while it does not respond to heartbeats."""

from kvraft.server.feed.feeds import UNRESPONSIVE_S
from kvraft.server.feed.protocol import encode_clock
from kvraft.server.feed.tree import Branch, Tree, encode_report, own_entry
from kvraft.server.transport.codec import record_header
from tests.server.observer.sources import FakeLoop, Member, follow, observed


def report(name: str, below: Tree) -> bytes:
    body = encode_report(0, own_entry(name, [], 0, 0), below)
    return record_header(body) + body


def states(tree: Tree) -> dict[str, bool]:
    return {each["name"]: "unresponsive" in each for each in tree.document()["observers"]}


def test_silence_counts_only_while_the_source_sends_heartbeats() -> None:
    loop = FakeLoop()
    member = Member(loop)
    feeds, replica = member.feeds, member.replica
    feed = follow(member, observed())
    # The snapshot takes long, and the observer sends nothing meanwhile.
    below = Tree([own_entry("b", [], 0, 0)._replace(level=1)], 0)
    feeds.receive_report(feed, report("a", below), 0)
    replica.clock.advance(UNRESPONSIVE_S * 10**9 + 1)
    replica.up_to_date_ns = replica.clock.monotonic_ns()
    loop.all()
    assert states(feeds.tree(0)) == {"a": False, "b": False}

    replica.clock.advance(UNRESPONSIVE_S * 10**9 + 1)
    assert states(feeds.tree(0)) == {"a": False, "b": False}
    replica.up_to_date_ns = replica.clock.monotonic_ns()
    assert states(feeds.tree(0)) == {"a": True}

    feeds.receive_report(feed, encode_clock(1), 0)
    assert states(feeds.tree(0)) == {"a": False, "b": False}


def test_an_unresponsive_observer_is_reported_up_the_tree() -> None:
    near, far = Branch(), Branch()
    far.receive(report("far", Tree([], 0)), 0, 0)
    near.receive(report("near", far.tree(0, 0, unresponsive=True)), 0, 0)
    assert states(near.tree(0, 0)) == {"near": False, "far": True}

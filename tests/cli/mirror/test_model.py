"""The model of a source follows its events, and the steps bring a target to the same state."""

import random
from dataclasses import dataclass, field
from itertools import product

import pytest

from kvraft.client.model import KeyNode, WatchEvent
from kvraft.client.tree import is_within
from kvraft_cli.mirror.model import (
    Model,
    PendingSteps,
    Remove,
    RemoveFile,
    UpdateTtl,
    Write,
    removals,
)
from kvraft_cli.mirror.tree import Entry, parents_of


def event(action, key, index=9, value="v", ttl=None):
    is_dir = value is None and action not in ("delete", "expire")
    return WatchEvent(action, KeyNode(key, value, is_dir, 0, index, ttl), None, index)


def model():
    tree = {"/a": Entry(None), "/a/b": Entry(None), "/a/b/c": Entry("1"), "/x": Entry("2")}
    return Model("/", tree)


def test_steps_of_different_types_differ():
    assert RemoveFile("/a") != Remove("/a")
    assert UpdateTtl("/a") != Write("/a")


@pytest.mark.parametrize(
    ("value", "removal"), [("1", RemoveFile), ("", RemoveFile), (None, Remove)]
)
def test_removal_of_a_file_differs_from_that_of_a_directory(value, removal):
    watched, reread = (Model("/", {"/a": Entry(value)}) for _ in range(2))
    assert watched.apply(event("delete", "/a", value=None), 0) == [removal("/a")]
    assert reread.replace_with(Model("/"), 0) == [removal("/a")]


def test_write_creates_parent_directories():
    followed = model()
    assert followed.apply(event("set", "/n/m/k", 12, ttl=5), 100.0) == [
        Write("/n"),
        Write("/n/m"),
        Write("/n/m/k"),
    ]
    assert followed.entries.get("/n/m/k") == Entry("v", 105.0, 12)
    assert followed.entries.get("/n") == Entry(None, None, 12)


def test_removal_includes_all_descendants():
    followed = model()
    assert followed.apply(event("delete", "/a", value=None), 0) == [
        RemoveFile("/a/b/c"),
        Remove("/a/b"),
        Remove("/a"),
    ]
    assert set(followed.entries) == {"/x"}
    assert followed.apply(event("expire", "/a", value=None), 0) == []


def test_deleting_an_ancestor_of_the_root_removes_the_root():
    followed = Model("/a/b", {"/a/b": Entry(None), "/a/b/c": Entry("1")})
    assert followed.apply(event("delete", "/a", value=None), 0) == [
        RemoveFile("/a/b/c"),
        Remove("/a/b"),
    ]
    assert not followed.entries


def test_the_directories_above_the_root_are_not_in_the_model():
    followed = Model("/a/b")
    followed.apply(event("set", "/a/b/c"), 0)
    assert set(followed.entries) == {"/a/b", "/a/b/c"}


def test_hidden_keys_and_keys_outside_the_root_are_ignored():
    followed = Model("/a")
    assert followed.apply(event("set", "/a/_h/k"), 0) == []
    assert followed.apply(event("set", "/ab"), 0) == []
    assert followed.apply(event("delete", "/a/_h", value=None), 0) == []
    hidden = Model("/_h")
    assert hidden.apply(event("set", "/_h/k"), 0) == [Write("/_h"), Write("/_h/k")]


def test_file_event_on_a_directory_removes_the_directory():
    followed = model()
    assert followed.apply(event("create", "/a"), 0) == [
        RemoveFile("/a/b/c"),
        Remove("/a/b"),
        Remove("/a"),
        Write("/a"),
    ]
    assert set(followed.entries) == {"/a", "/x"}


def test_replace_with_returns_the_steps_to_the_newer_tree():
    followed = model()
    newer = {"/a": Entry(None, 50.0), "/x": Entry("3"), "/n": Entry(None), "/n/k": Entry("")}
    assert followed.replace_with(Model("/", newer), 2.0) == [
        RemoveFile("/a/b/c"),
        Remove("/a/b"),
        UpdateTtl("/a"),
        Write("/x"),
        Write("/n"),
        Write("/n/k"),
    ]
    assert dict(followed.entries) == newer


def test_directory_is_removed_before_a_file_replaces_it():
    followed = Model("/", {"/a": Entry(None), "/a/b": Entry("1")})
    assert followed.replace_with(Model("/", {"/a": Entry("2")}), 0) == [
        RemoveFile("/a/b"),
        Remove("/a"),
        Write("/a"),
    ]


def test_removals_are_merged_into_their_topmost_key():
    assert list(removals(["/a/b/c", "/ab", "/a", "/a-b", "/a/b", "/x/y"])) == [
        Remove("/a"),
        Remove("/a-b"),
        Remove("/ab"),
        Remove("/x/y"),
    ]


def take(pending):
    return next(pending.ready(), None)


# --- pending steps ---------------------------------------------------------------------


def test_nothing_is_written_below_a_key_that_is_to_be_removed():
    pending = PendingSteps()
    pending.add([Write("/a/b"), RemoveFile("/a/b"), Remove("/a"), Write("/a/c"), Write("/x")])
    assert len(pending) == 4
    assert take(pending) == RemoveFile("/a/b")
    pending.done(RemoveFile("/a/b"))
    assert take(pending) == Remove("/a")
    assert take(pending) == Write("/x")
    assert take(pending) is None
    pending.done(Remove("/a"))
    assert take(pending) == Write("/a/c")
    assert len(pending) == 2, "running steps still count"


def test_directory_removal_waits_for_writes_in_progress_below_it():
    pending = PendingSteps()
    pending.add([Write("/a/b")])
    assert take(pending) == Write("/a/b")
    pending.add([RemoveFile("/a/b"), Remove("/a"), Write("/a/b")])
    assert take(pending) is None
    pending.failed(Write("/a/b"))
    assert list(pending.ready()) == [RemoveFile("/a/b")]
    pending.done(RemoveFile("/a/b"))
    assert take(pending) == Remove("/a")


def test_a_directory_is_written_before_its_content():
    pending = PendingSteps()
    pending.add([Write("/a/b/c"), Write("/a"), UpdateTtl("/a/b")])
    assert take(pending) == Write("/a")
    assert take(pending) is None
    pending.done(Write("/a"))
    assert take(pending) == UpdateTtl("/a/b")
    pending.done(UpdateTtl("/a/b"))
    assert take(pending) == Write("/a/b/c")


def test_steps_for_one_key_merge_and_write_supersedes_ttl_update():
    pending = PendingSteps()
    pending.add([UpdateTtl("/a"), Write("/a"), UpdateTtl("/a"), Write("/a")])
    assert len(pending) == 1
    assert take(pending) == Write("/a")
    pending.add([UpdateTtl("/a")])
    pending.failed(Write("/a"))
    assert take(pending) == Write("/a")


@pytest.mark.parametrize("first_fails", [False, True])
@pytest.mark.parametrize(("weaker", "stronger"), [(RemoveFile, Remove), (UpdateTtl, Write)])
def test_two_steps_for_one_key_merge_into_the_stronger(weaker, stronger, first_fails):
    for first, second in product([weaker, stronger], repeat=2):
        pending = PendingSteps()
        pending.add([first("/a")])
        if first_fails:
            assert take(pending) == first("/a")
        pending.add([second("/a")])
        if first_fails:
            pending.failed(first("/a"))
        merged = stronger if stronger in (first, second) else weaker
        assert (list(pending.ready()), len(pending)) == ([merged("/a")], 1)


def test_follow_tracks_the_keys_of_pending_steps_until_closed():
    pending = PendingSteps()
    pending.add([Write("/before")])
    touched = pending.follow()
    pending.add([Remove("/gone"), Write("/now")])
    assert "/before" in touched
    assert "/now" in touched
    assert "/gone/below" in touched
    assert "/other" not in touched
    assert "/now/below" not in touched
    touched.close()
    pending.add([Write("/later")])
    assert "/later" not in touched


@dataclass
class Store:
    """The rules of v2 that matter here, in a dict; raises where a server would reject."""

    entries: dict[str, str | None] = field(default_factory=dict)

    def set(self, key, value):
        for parent in parents_of(key):
            if self.entries.get(parent) is not None:
                raise ValueError(f"{parent} is a file")
        if key in self.entries and self.entries[key] is None:
            raise ValueError(f"{key} is a directory")
        self.entries.update(dict.fromkeys(parents_of(key)))
        self.entries[key] = value

    def delete(self, key):
        gone = [each for each in self.entries if is_within(each, key)]
        for each in gone:
            del self.entries[each]
        return bool(gone)


class World:
    """A source that changes at random, and a target that mirrors it despite failures."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.source = Store()
        self.target = Store()
        self.model = Model("/")
        self.pending = PendingSteps()
        self.running = []
        self.index = 0

    def key(self):
        return "/" + "/".join(self.random.choices("abc", k=self.random.randint(1, 4)))

    def change(self):
        key = self.key()
        self.index += 1
        if self.random.random() < 0.3:
            if self.source.delete(key):
                self.follow(event("delete", key, self.index, None))
            return
        value = self.random.choice(["1", "2", None])
        try:
            self.source.set(key, value)
        except ValueError:
            return
        self.follow(event("set", key, self.index, value))

    def follow(self, change):
        self.pending.add(self.model.apply(change, 0.0))

    def start(self):
        step = take(self.pending)
        if step is not None:
            self.running.append((step, self.model.entries.get(step.key)))

    def finish(self):
        if not self.running:
            return
        step, entry = self.running.pop(self.random.randrange(len(self.running)))
        fails = self.random.random()
        if fails > 0.1:
            self.apply_step(step, entry)
        if fails < 0.2:
            self.pending.failed(step)  # the step may have been applied anyway
        else:
            self.pending.done(step)

    def apply_step(self, step, entry):
        if isinstance(step, RemoveFile) and self.target.entries.get(step.key) is None:
            return  # a directory stays
        if isinstance(step, Remove):
            self.target.delete(step.key)
            return
        if entry is None:
            return
        if entry.is_dir and self.target.entries.get(step.key, "") is None:
            return  # only its TTL would change
        self.target.set(step.key, entry.value)


@pytest.mark.parametrize("seed", range(40))
def test_target_converges_under_random_changes_and_failures(seed):
    world = World(seed)
    print(f"seed {seed}")
    for _ in range(400):
        world.random.choice([world.change, world.change, world.start, world.start, world.finish])()
    while world.pending:
        world.start()
        world.finish()
    assert world.target == world.source
    assert {key: entry.value for key, entry in world.model.entries.items()} == world.source.entries

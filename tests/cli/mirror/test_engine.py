"""A mirror between two in-memory servers: the copy, live changes, failures and TTLs."""

import asyncio
import random
import time
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import pytest_asyncio

from kvraft.client.errors import (
    DidNotHappen,
    EtcdError,
    KeyNotFound,
    OutcomeUnknown,
    ReadFailed,
    Unauthorized,
)
from kvraft.client.model import Resync
from kvraft.core.store.request import Op
from kvraft.core.store.request import Request as StoreRequest
from kvraft.core.store.snapshot import StoreState
from kvraft.core.store.store import Store
from kvraft.lib.limits import REVISION_BUMP
from kvraft_cli.mirror import store_io
from kvraft_cli.mirror.engine import Mirror, MirrorSettings, SourceLostData
from kvraft_cli.mirror.tree import DifferenceKind, compare, flatten, parents_of
from tests.cli.mirror.server import Server
from tests.support.loops import TIMEOUT_S

pytestmark = pytest.mark.asyncio

QUICK = MirrorSettings(grace_s=30, poll_s=0.01, check_s=0.05)


class Pair:
    """Source, target, and a mirror between them."""

    def __init__(self, source, target):
        self.source = source
        self.target = target
        self.configure()

    def configure(self, **settings):
        """Replace the mirror with one that has these settings."""
        self.mirror = Mirror(self.source, self.target, replace(QUICK, **settings), self.clock)

    def clock(self):
        return time.monotonic() + self.source.now_s

    async def pass_time(self, seconds):
        await self.source.pass_time(seconds)
        await self.target.pass_time(seconds)

    async def trees(self, root="/"):
        source, _ = await store_io.read(self.source, root)
        target, _ = await store_io.read(self.target, root)
        return flatten(source, 0), flatten(target, 0)

    async def differences(self, tolerance_s=1.0, root="/"):
        return list(compare(*await self.trees(root), tolerance_s))

    @asynccontextmanager
    async def live(self):
        await self.mirror.begin(live=True)
        try:
            await self.mirror.wait_drained()
            yield
        finally:
            await self.mirror.stop()

    async def copy(self):
        await self.mirror.begin(live=False)
        try:
            return await self.mirror.settle(5)
        finally:
            await self.mirror.stop()

    async def until(self, what):
        async with asyncio.timeout(TIMEOUT_S):
            while not await what():  # noqa: ASYNC110
                await asyncio.sleep(0.005)

    async def until_same(self, root="/"):
        async def same():
            return await self.differences(root=root) == []

        await self.until(same)


@pytest_asyncio.fixture
async def pair():
    async with Server() as source, Server() as target:
        yield Pair(source, target)


async def fill(server):
    await server.set("/a/file", "1")
    await server.set("/a/short", "2", ttl=100)
    await server.make_dir("/empty")
    await server.make_dir("/dies", ttl=500)
    await server.set("/dies/below", "3")
    await server.create_in_order("/queue", "4")


async def test_copy_preserves_ttls_and_empty_directories(pair):
    await fill(pair.source)
    found = await pair.mirror.survey()
    assert {each.kind for each in found} == {DifferenceKind.MISSING}
    assert pair.target.changes == 0
    assert await pair.copy() == []
    assert await pair.differences() == []
    source, target = await pair.trees()
    assert list(source) == list(target)
    assert pair.mirror.status.difference == 0
    assert pair.mirror.status.ttl_updates == 0


async def test_silent_watch_does_not_make_the_source_idle(pair):
    watch = pair.source.watch
    pair.source.watch = lambda _, **options: watch("/silent", **options)
    pair.configure(check_s=1e6)
    async with pair.live():
        await pair.pass_time(1000)
        await pair.source.set("/a", "1")
        idle = asyncio.create_task(pair.mirror.wait_idle(1000))
        await pair.until_same()
        assert not idle.done()
        await pair.pass_time(1000)
        await idle


async def test_resumed_copy_writes_only_missing_keys(pair):
    for number in range(20):
        await pair.source.set(f"/k/{number}", "v")
    await pair.target.set("/k/3", "v")
    before = pair.target.changes
    assert await pair.copy() == []
    assert pair.target.changes - before == 19


async def test_copy_includes_changes_made_after_the_survey(pair):
    await fill(pair.source)
    await pair.mirror.survey()
    await pair.source.set("/late", "1")
    await pair.source.refresh("/a/short", 400)
    await pair.source.delete("/empty", recursive=True)
    assert await pair.copy() == []
    assert await pair.differences() == []


async def test_live_mirror_replicates_changes(pair):
    await fill(pair.source)
    async with pair.live():
        await pair.source.set("/a/file", "new")
        await pair.source.compare_and_swap("/a/file", "newer", prev_value="new")
        await pair.source.delete("/dies", recursive=True)
        await pair.source.set("/dies", "a file now")
        await pair.source.set_dir("/a/short")
        await pair.source.set("/a/short/below", "")
        await pair.source.create_in_order("/queue", "5")
        await pair.until_same()
        assert await pair.mirror.settle(5) == []
        assert pair.mirror.status.repaired == 0


@pytest.mark.ci
async def test_key_refreshed_at_the_source_does_not_expire_at_the_target(pair):
    await pair.source.set("/lock", "owner", ttl=10)
    async with pair.live():
        for _ in range(20):
            await pair.pass_time(8)
            await pair.source.refresh("/lock", 10)
            await asyncio.sleep(0.05)
            assert (await pair.target.get("/lock")).value == "owner"
        assert pair.mirror.status.ttl_updates >= 3
        assert await pair.mirror.settle(5) == []
        assert await pair.differences() == []


async def test_key_expired_at_the_source_is_deleted_at_the_target(pair):
    await pair.source.set("/lock", "owner", ttl=10)
    await pair.source.make_dir("/dir", ttl=10)
    await pair.source.set("/dir/file", "x", ttl=1000)
    async with pair.live():
        assert (await pair.target.get("/lock")).node.ttl == 40
        await pair.source.pass_time(10)  # the target's clock has not moved at all

        async def empty():
            return (await pair.target.get("/")).node.nodes == ()

        await pair.until(empty)


async def test_settle_sets_target_ttls_to_those_of_the_source(pair):
    await pair.source.set("/a", "x", ttl=100)
    await pair.source.make_dir("/d", ttl=100)
    await pair.target.set("/stays", "y")
    await pair.source.set("/stays", "y", ttl=50)
    await pair.target.set("/goes", "z", ttl=50)
    await pair.source.set("/goes", "z")
    async with pair.live():
        assert (await pair.target.get("/a")).node.ttl == 130
        assert await pair.mirror.settle(5) == []
        for key, ttl in (("/a", 100), ("/d", 100), ("/stays", 50), ("/goes", None)):
            found = (await pair.target.get(key)).node.ttl
            assert found == ttl or (ttl and found in (ttl, ttl + 1))


async def test_check_repairs_external_changes_at_the_target(pair):
    await fill(pair.source)
    async with pair.live():
        await pair.target.set("/a/file", "other")
        await pair.target.delete("/dies", recursive=True)
        await pair.target.delete("/empty", recursive=True)
        await pair.target.set("/empty", "a file")
        await pair.target.set("/mine", "stays")

        async def repaired():
            await pair.mirror.check()
            await pair.mirror.wait_drained()
            return [each.key for each in await pair.differences(100)] == ["/mine"]

        await pair.until(repaired)
        assert pair.mirror.status.extra == 1
        assert pair.mirror.status.repaired >= 4


async def test_delete_extra_removes_keys_that_only_the_target_has(pair):
    pair.configure(delete_extra=True)
    await pair.source.set("/file", "1")
    await pair.target.set("/file/in/the/way", "2")
    await pair.target.set("/x/y", "2")
    assert await pair.copy() == []
    assert await pair.differences() == []


async def test_conflicting_directory_is_reported_and_kept(pair):
    await pair.source.set("/file", "1")
    await pair.source.set("/other", "1")
    await pair.target.set("/file/below", "2")
    found = await pair.copy()
    assert [each.key for each in found] == ["/file"]
    assert pair.mirror.status.difference == 1
    assert "--delete" in pair.mirror.status.conflicts["/file"]
    assert (await pair.target.get("/other")).value == "1"
    assert (await pair.target.get("/file/below")).value == "2"


async def test_conflicting_file_is_replaced_by_a_directory(pair):
    await pair.source.set("/a/b/c", "1")
    await pair.target.set("/a", "file")
    assert await pair.copy() == []
    assert await pair.differences() == []


async def test_keys_outside_the_prefix_are_untouched(pair):
    pair.configure(roots=("/app",), delete_extra=True)
    await fill(pair.source)
    await pair.source.set("/app/x", "1")
    await pair.target.set("/other/key", "2")
    await pair.target.set("/apple", "3")
    await pair.target.set("/app/extra", "4")
    async with pair.live():
        await pair.source.set("/a/file", "9")
        await pair.source.delete("/app", recursive=True)
        await pair.source.set("/app/y", "5")
        await pair.until_same("/app")
    assert set((await pair.trees())[1]) == {"/other", "/other/key", "/apple", "/app", "/app/y"}


async def test_hidden_keys_are_mirrored_only_if_named_as_roots(pair):
    pair.configure(roots=("/", "/_hidden", "/a/_b"))
    await pair.source.set("/_hidden/x", "1")
    await pair.source.set("/_other/x", "1")
    await pair.source.set("/a/_b/c", "1")
    async with pair.live():
        await pair.source.set("/_hidden/y", "2")
        await pair.source.delete("/a", recursive=True)
        assert await pair.mirror.settle(9) == []
        assert {n.key for n in (await pair.target.get("/_hidden")).node.nodes} == {
            "/_hidden/x",
            "/_hidden/y",
        }
        for key in ("/_other", "/a"):
            with pytest.raises(KeyNotFound):
                await pair.target.get(key)


async def test_cleared_history_triggers_a_lossless_resync(pair):
    await pair.source.set("/gone/soon", "x")
    async with pair.live():
        # no other task runs meanwhile, so the watch is left behind
        store = pair.source.running_member.member.store
        for number in range(1100):
            store.apply(StoreRequest(Op.SET, b"/k/%d" % (number % 50), b"%d" % number))
        await pair.source.delete("/gone", recursive=True)
        await pair.until_same()
        assert pair.mirror.status.resyncs == 1


async def test_permanent_rejection_is_reported_as_a_conflict(pair):
    await pair.source.set("/bad", "1")
    await pair.source.set("/good", "1")

    def reject(request):
        if request.target == "/v2/keys/bad":
            raise EtcdError(209, "Invalid field", "too long")

    pair.target.before = reject
    assert [each.key for each in await pair.copy()] == ["/bad"]
    assert "too long" in pair.mirror.status.conflicts["/bad"]


async def test_status_line_reports_an_unreachable_source(pair, monkeypatch):
    async with pair.live():
        (watch,) = pair.source.watches
        pair.mirror.update_source_error()
        assert "no events" not in pair.mirror.status.line()
        monkeypatch.setattr(type(watch), "problem", "connection refused")
        pair.mirror.update_source_error()
        assert pair.mirror.status.line().endswith("(no events: connection refused)")


async def test_wrong_credentials_stop_the_mirror(pair):
    await pair.source.set("/a", "1")

    def reject(request):
        raise Unauthorized(110, "no")

    pair.target.before = reject
    await pair.mirror.begin(live=False)
    with pytest.raises(Unauthorized):
        await pair.mirror.wait_drained()
    await pair.mirror.stop()


def random_change(pair, rng):
    server = pair.source
    key = "/" + "/".join(rng.choices("abcd", k=rng.randint(1, 4)))
    ttl = rng.choice([None, None, None, 1, 20, 300])
    changes = [
        lambda: server.set(key, str(rng.random()), ttl=ttl),
        lambda: server.set(key, "same", ttl=ttl),
        lambda: server.create(key, "made", ttl=ttl),
        lambda: server.set_dir(key, ttl=ttl),
        lambda: server.update_dir(key, ttl=ttl),
        lambda: server.create_in_order(key, "job"),
        lambda: server.delete(key, recursive=rng.random() < 0.6),
        lambda: server.refresh(key, 50),
        lambda: pair.pass_time(rng.random()),
    ]
    return rng.choice(changes)()


class Faults:
    """Makes random requests fail, before or after they are applied."""

    def __init__(self, pair, rng):
        self.rng = rng
        pair.target.before, pair.target.after = self.before, self.after
        self.on = True

    def before(self, request):
        if self.on and self.rng.random() < 0.05:
            raise DidNotHappen("not now")

    def after(self, request):
        if self.on and self.rng.random() < 0.05:
            raise OutcomeUnknown("who knows")


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(5))
async def test_target_converges_under_random_changes_and_failures(pair, seed, monkeypatch):
    monkeypatch.setattr("kvraft_cli.mirror.target_writer.FIRST_BACKOFF_S", 0.001)
    monkeypatch.setattr("kvraft_cli.mirror.target_writer.MIRROR_MAX_BACKOFF_S", 0.002)
    monkeypatch.setattr("kvraft_cli.mirror.target_writer.LATE_WRITE_S", 0.0)
    if seed % 2:  # TTLs are polled by reading the tree, at the same time as it is checked
        monkeypatch.setattr("kvraft_cli.mirror.engine.MIRROR_INDIVIDUAL_TTLS", 0)
    rng = random.Random(seed)
    pair.configure(poll_s=0.1 if seed % 2 == 0 else 0.01)
    for _ in range(50):
        await ignore_errors(random_change(pair, rng))
    faults = Faults(pair, rng)
    async with pair.live():
        for _ in range(300):
            await ignore_errors(random_change(pair, rng))
            if seed % 2 and rng.random() < 0.05:
                await asyncio.gather(pair.mirror.check(), pair.mirror.check())
        faults.on = False
        assert await pair.mirror.settle(6) == []
        assert pair.mirror.status.retries > 0
        assert pair.mirror.status.repaired == 0
        assert await pair.differences(3.0) == []


async def ignore_errors(change):
    try:
        await change
    except EtcdError:
        pass


async def test_check_stops_at_a_source_whose_index_went_back(pair):
    async with pair.live():
        (root,) = pair.mirror._roots
        root.index += 1000
        with pytest.raises(SourceLostData, match="its index went back"):
            await pair.mirror.check()


@pytest.mark.parametrize("noticed_by", ["watch", "check"])
async def test_target_keeps_the_keys_that_a_recovery_has_lost(noticed_by):
    async with Server() as source, Server() as target:
        pair = Pair(source, target)
        await source.set("/lost", "1")
        async with pair.live():
            # The survivor has missed the key, so the index rises by less than the bump.
            old = source.running_member.replica.store
            state = StoreState()
            state.records, state.index = old.records(), old.index - 1
            forced = source.running_member.replica.store = Store(state)
            forced.raise_index(REVISION_BUMP)
            with pytest.raises(SourceLostData, match="has raised its index"):  # noqa: PT012
                if noticed_by == "watch":
                    (root,) = pair.mirror._roots
                    pair.mirror._resync(root, Resync(None, forced.index, "cleared"), pair.clock())
                else:
                    await pair.mirror.check()
        assert (await target.get("/lost")).value == "1"


async def test_deletion_that_overtakes_a_read_is_not_data_loss(pair):
    await pair.source.set("/a", "1")
    read = pair.mirror._read

    async def read_then_delete(*arguments):
        pair.mirror._read = read
        result = await read(*arguments)
        await pair.source.delete("/a")
        await pair.until_same()
        return result

    async with pair.live():
        pair.mirror._read = read_then_delete
        await pair.mirror.check()
        assert pair.mirror.failed is None


async def test_copy_continues_once_a_file_above_the_root_is_removed(pair):
    await pair.source.set("/a/b/c", "1")
    await pair.target.set("/a", "mine")
    pair.configure(roots=("/a/b",))
    async with pair.live():
        assert set(pair.mirror.status.conflicts) == {"/a/b", "/a/b/c"}
        await pair.target.delete("/a")
        await pair.mirror.check()
        await pair.mirror.wait_drained()
    assert (await pair.differences(), pair.mirror.status.difference) == ([], 0)


async def test_conflicting_directory_does_not_get_the_ttl_of_the_file(pair):
    await pair.source.set("/a", "1", ttl=100)
    await pair.target.set("/a/mine", "1")
    async with pair.live():
        found = await pair.mirror.settle(2)
    assert (await pair.target.get("/a")).node.ttl is None
    assert DifferenceKind.TTL not in {each.kind for each in found}
    assert "pass --delete" in pair.mirror.status.conflicts["/a"]


@pytest.mark.parametrize("live", [True, False])
async def test_conflicting_directory_stays_when_the_file_is_deleted(pair, live):
    await pair.source.set("/a", "1")
    await pair.target.set("/a/mine", "1")
    await pair.mirror.begin(live=live)
    try:
        await pair.mirror.wait_drained()
        await pair.source.delete("/a")
        await pair.mirror.settle(2)
    finally:
        await pair.mirror.stop()
    assert (await pair.target.get("/a/mine")).node.value == "1"
    assert (pair.mirror.status.difference, pair.mirror.status.removals) == (0, 0)


@pytest.mark.parametrize("live", [True, False])
@pytest.mark.parametrize("own", ["/dir/own", "/dir/sub/own", "/dir/_own", "/dir/file/own"])
@pytest.mark.parametrize("expires", [True, False])
async def test_own_key_outlives_the_directory_of_the_source(pair, live, own, expires):
    await pair.source.make_dir("/dir", ttl=10)
    for key in ("/dir/file", "/dir/sub/file", "/dir/copies/file"):
        await pair.source.set(key, "copy")
    await pair.target.set(own, "mine")
    await pair.mirror.begin(live=live)
    try:
        await pair.mirror.wait_drained()
        await (pair.source.pass_time(10) if expires else pair.source.delete("/dir", recursive=True))
        assert await pair.mirror.settle(5) == []
    finally:
        await pair.mirror.stop()
    await pair.target.pass_time(1000)
    assert (await pair.target.get(own)).value == "mine"
    assert set((await pair.trees())[1]) - {own} == set(parents_of(own))


async def test_delete_extra_removes_a_directory_with_its_hidden_keys(pair):
    pair.configure(delete_extra=True)
    await pair.source.set("/dir/file", "copy")
    await pair.target.set("/dir/_own", "mine")
    async with pair.live():
        await pair.source.delete("/dir", recursive=True)
        assert await pair.mirror.settle(5) == []
    assert await pair.trees() == ({}, {})


@pytest.mark.parametrize("becomes_file", [True, False])
async def test_directory_is_removed_after_a_copy_whose_removal_failed(
    pair, becomes_file, monkeypatch
):
    monkeypatch.setattr("kvraft_cli.mirror.target_writer.FIRST_BACKOFF_S", 0.001)
    pair.configure(check_s=1e6)
    await pair.source.set("/a/b/c", "1")
    failures = [DidNotHappen("not now")]

    def fail_once(request):
        if request.method == "DELETE" and failures:
            raise failures.pop()

    pair.target.before = fail_once
    async with pair.live():
        await pair.source.delete("/a", recursive=True)
        if becomes_file:
            await pair.source.set("/a", "file")
        await pair.until_same()
        await pair.mirror.wait_drained()
    assert (failures, pair.mirror.status.difference) == ([], 0)


async def test_own_key_outlives_a_removal_that_takes_longer_than_the_grace(pair):
    await pair.source.make_dir("/dir", ttl=10)
    for number in range(100):
        await pair.source.set(f"/dir/{number}", "copy")
    await pair.target.set("/dir/own", "mine")
    delete = pair.target.delete

    async def slow_delete(key, **options):
        await pair.target.pass_time(1)
        return await delete(key, **options)

    async with pair.live():
        pair.target.delete = slow_delete
        await pair.source.pass_time(10)
        assert await pair.mirror.settle(5) == []
    assert set((await pair.trees())[1]) == {"/dir", "/dir/own"}


async def test_failed_read_of_a_kept_directory_is_retried(pair, monkeypatch):
    monkeypatch.setattr("kvraft_cli.mirror.target_writer.FIRST_BACKOFF_S", 0.001)
    await pair.source.make_dir("/dir", ttl=10)
    await pair.target.set("/dir/own", "mine")
    get, failures = pair.target.get, [ReadFailed("no response")]

    async def fail_once(key, **options):
        if key == "/dir" and failures:
            raise failures.pop()
        return await get(key, **options)

    async with pair.live():
        pair.target.get = fail_once
        await pair.source.delete("/dir", recursive=True)
        assert await pair.mirror.settle(5) == []
    assert (failures, (await get("/dir")).node.ttl) == ([], None)

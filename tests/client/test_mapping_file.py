"""A mapping with a cache file opens during an outage, and only then."""

import asyncio
import json
import stat
import threading
from pathlib import Path

import pytest

import kvraft
from kvraft.client.mapping_file import MappingFile
from kvraft.lib.atomic_file import AtomicFile
from kvraft.testing.fakekeys import FakeKeys

pytestmark = pytest.mark.unix


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "settings.json"


async def save(path: Path, directory: str = "/s", **texts: str) -> None:
    file = MappingFile(path, directory)
    file.save(texts)
    await file.flush()


async def saved(path: Path) -> dict[str, str] | None:
    return await MappingFile(path, "/s").load()


async def until(reached) -> None:
    while not reached():  # noqa: ASYNC110 - a mapping has no event for `stale`
        await asyncio.sleep(0.01)


@pytest.mark.ci
def test_blocking_mapping_opens_from_the_last_values(url, root, refusing_url, path) -> None:
    with kvraft.SyncClient(url) as client:
        client.set(f"{root}/never", "ten")
        settings = client.mapping(root, cache_file=path)
        assert (stat.S_IMODE(path.stat().st_mode), settings.stale) == (0o600, "")
        settings.update(a=1, b=2)
        client.set(f"{root}/a", "typo")
        del settings["b"]
    assert list(path.parent.iterdir()) == [path]
    before = path.stat().st_ino
    with kvraft.SyncClient(refusing_url, timeout_s=0.05) as client:
        settings = client.mapping(root, cache_file=str(path))
        assert dict(settings) == {"a": 1}
        assert settings.stale.startswith(f"the values are from {path}: ")
        assert refusing_url in settings.stale
        with pytest.raises(kvraft.InvalidValue):
            settings.get("never", 1)
    assert path.stat().st_ino == before


@pytest.mark.asyncio
async def test_store_wins_except_for_an_invalid_value(path, caplog) -> None:
    await save(path, changed="1", deleted="1", mistyped="1", corrected="one")
    keys = FakeKeys()
    for name, text in {"changed": "2", "mistyped": "two", "corrected": "2"}.items():
        await keys.set(f"/s/{name}", text)
    async with keys.mapping("/s", cache_file=path) as settings:
        assert dict(settings) == {"changed": 2, "mistyped": 1, "corrected": 2}
        assert (list(settings.invalid), len(caplog.records)) == (["mistyped"], 1)
        assert await saved(path) == {"changed": "2", "mistyped": "1", "corrected": "2"}


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize("kind", ["Client", "Node"])
async def test_mapping_catches_up_after_the_outage(kind, path) -> None:
    await save(path, a="1", deleted="1")
    async with kvraft.Cluster(3, sockets=False) as cluster, cluster.client() as client:
        await client.set("/s/a", "2")
        for node in cluster.nodes:
            cluster.links.isolate(node)
        keys = client if kind == "Client" else cluster.nodes[0]
        async with keys.mapping("/s", timeout_s=0.05, cache_file=path) as settings:
            assert (dict(settings), bool(settings.stale)) == ({"a": 1, "deleted": 1}, True)
            changes = settings.changes()
            cluster.links.heal()
            assert await anext(changes) == {"a", "deleted"}
            assert dict(settings) == {"a": 2}
            await until(lambda: not settings.stale)
    assert await saved(path) == {"a": "2"}


@pytest.mark.ci
@pytest.mark.asyncio
async def test_rejected_password_fails_at_opening_but_only_interrupts_later(path) -> None:
    async with kvraft.Node(client_url="http://127.0.0.1:0") as node:
        await node.set("/s/a", "1")
        async with kvraft.Client(node.client_url, username="root", password="old") as client:
            await client.auth.add_user("root", "old")
            await client.auth.enable()
            async with client.mapping("/s", cache_file=path) as settings:
                await client.auth.set_password("root", "new")
                await until(lambda: "110" in settings.stale)
                await node.set("/s/a", "2")
                with pytest.raises(kvraft.Unauthorized):
                    await client.mapping("/s", cache_file=path).__aenter__()
                assert settings["a"] == 1
                async with kvraft.Client(node.client_url, username="root", password="new") as other:
                    await other.auth.set_password("root", "old")
                await until(lambda: not settings.stale)
                assert settings["a"] == 2


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        (b"}", b"", "Expecting"),
        (b'"10"', b'"19"', "corrupt"),
        (b'"10"', b"10", "corrupt"),
        (b'"10"', b"\xff", "decode"),
        (b'"texts"', b'"other"', "corrupt"),
        (b'"/s"', b'"/t"', "belongs to /t"),
        (b'"format": 1', b'"format": 2', "format 2"),
    ],
)
@pytest.mark.asyncio
async def test_unusable_file_is_ignored_and_then_replaced(old, new, cause, path, caplog) -> None:
    await save(path, a="10")
    path.write_bytes(path.read_bytes().replace(old, new))
    keys = FakeKeys()
    keys.down = True
    with pytest.raises(kvraft.MappingTimeout):
        await keys.mapping("/s", timeout_s=0.01, cache_file=path).__aenter__()
    assert f"ignoring {path}" in caplog.text
    assert cause in caplog.text
    async with FakeKeys().mapping("/s", cache_file=path):
        assert await saved(path) == {}


@pytest.mark.parametrize("name", ["missing/file", "."])
@pytest.mark.asyncio
async def test_failing_writes_are_logged_once(name, tmp_path, caplog) -> None:
    async with FakeKeys().mapping("/s", cache_file=tmp_path / name) as settings:
        await settings.set("a", 1)
        assert settings["a"] == 1
    assert caplog.text.count("cannot save the mapping /s") == 1


@pytest.mark.asyncio
async def test_slow_disk_delays_no_change_and_queues_one_write(path, monkeypatch) -> None:
    disk, writes, replace = threading.Event(), [], AtomicFile.replace

    def slow_replace(file: AtomicFile) -> None:
        writes.append(disk.wait(60))
        replace(file)

    async with FakeKeys().mapping("/s", cache_file=path) as settings:
        monkeypatch.setattr(AtomicFile, "replace", slow_replace)
        for number in range(5):
            await settings.set("a", number)
        disk.set()
    assert writes in ([True], [True, True])
    assert await saved(path) == {"a": "4"}


@pytest.mark.ci
@pytest.mark.asyncio
async def test_concurrent_writers_leave_only_whole_files(path, caplog) -> None:
    async def work(name: str) -> None:
        for _ in range(5):
            await save(path, **{name: json.dumps(name * 10_000)})
            assert len(await saved(path) or {}) == 1

    await asyncio.gather(*map(work, "abcd"))
    assert (list(path.parent.iterdir()), caplog.text) == ([path], "")

"""`kvraft restore-keys`, and the whole undo on running members."""

import asyncio
import json

import pytest

from kvraft import Client
from kvraft.core.mvcc import messages as m
from kvraft.core.store.request import Op, Request
from kvraft.tools.admin.changes import walk
from tests.server.transport.authority import Authority
from tests.server.v3.services import protect, serving
from tests.support.scripted import Stub, http_response
from tests.support.sockets import closed_url
from tests.tools.admin.recorded import RecordedCluster

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("quick_hashes")]


@pytest.fixture
def tool(run):
    return lambda *words: asyncio.to_thread(run, *words)


async def back_up_before_deletion(tool, member, prefix, file):
    """Wait until the member's directory shows the deletion; return its line of the log."""
    while True:
        lines = (await tool("log", member.data_dir, "--key", prefix, "--json")).out.splitlines()
        if lines and (deletion := json.loads(lines[-1]))["operation"] == "delete":
            break
    words = ("--data-dir", member.data_dir, "--until", deletion["index"] - 1, "--out", file)
    assert (await tool("backup", *words)).code == 0
    return deletion


async def write(client, op, path, value=b"", **fields):
    done = asyncio.get_running_loop().create_future()
    client.member.member.propose(Request(op, path, value, **fields), done.set_result)
    await done


@pytest.mark.asyncio
async def test_v2_keys_return_with_their_bytes_and_ttls_and_later_writes_stay(tmp_path, tool):
    """On a follower, whose directory shows the last write although no other one follows it."""
    async with serving(tmp_path, 3) as (leader, follower, _):

        def tree():
            nodes = walk(b"/", leader.member.replica.store.root)
            return {path: (getattr(n, "value", None), bool(n.expiration_ns)) for path, n in nodes}

        for path in (b"/app/_hidden/a", b"/app/\xff ?%2F+\n", b"/app/changed", b"/apple"):
            await write(leader, Op.SET, path, b"\xfe\x00+&" + path)
        await write(leader, Op.SET, b"/app/empty", directory=True)
        await write(leader, Op.SET, b"/app/session", directory=True, ttl_seconds=900)
        await write(leader, Op.SET, b"/app/session/key", ttl_seconds=600)
        expected, file = tree(), tmp_path / "before"
        await write(leader, Op.DELETE, b"/app", recursive=True)
        await back_up_before_deletion(tool, follower.member, "/app", file)
        await write(leader, Op.SET, b"/app/changed", b"later")
        await write(leader, Op.DELETE, b"/apple")
        del expected[b"/apple"]

        words = ("restore-keys", file, "/app", "--endpoints", leader.member.url)
        result = await tool(*words)
        assert result.out == "v2 keys restored: 3\nv2 keys left alone because they exist: 1\n"
        assert tree() == expected | {b"/app/changed": (b"later", False)}
        assert (await tool(*words, "--overwrite")).code == 0
        assert tree() == expected
        assert "has no such keys" in (await tool(*words, "--api", "v3")).err


@pytest.mark.asyncio
async def test_jobs_return_in_their_order(tmp_path, tool):
    async with serving(tmp_path) as (server,), Client(server.member.url) as client:
        keys = [await client.queue("/mail").put(number) for number in range(50)]
        await client.delete("/mail", recursive=True)
        await back_up_before_deletion(tool, server.member, "/mail", tmp_path / "before")
        await tool("restore-keys", tmp_path / "before", "/mail", "--endpoints", server.member.url)
        jobs = (await client.get("/mail/jobs", quorum=True)).node.nodes
        assert [job.key for job in sorted(jobs, key=lambda job: job.created_index)] == keys


@pytest.mark.asyncio
async def test_v3_keys_return_with_their_leases_under_auth(tmp_path, tool):
    async with serving(tmp_path) as (client,):
        keys = {b"app/\xff\0": 0, b"app/leased": 1, b"app/revoked": 2, b"app/changed": 0}
        for lease in (1, 2):
            await client.grant(600, lease)
        for key, lease in keys.items():
            await client.put(key, b"\xfe" + key, lease)
        root, app = await protect(client)

        async def found():
            response = await client.call("KV/Range", m.RangeRequest(b"a", b"b"), token=root)
            return {kv.key: (kv.value, kv.lease) for kv in response.kvs}

        expected, file = await found(), tmp_path / "before"
        await client.call("KV/DeleteRange", m.DeleteRangeRequest(b"app/", b"app0"), token=app)
        await client.call("KV/Compact", m.CompactionRequest(6), token=root)
        assert (await back_up_before_deletion(tool, client.member, "app/", file))["user"] == "app"
        await client.call("Lease/LeaseRevoke", m.LeaseRef(2), token=root)
        await client.call("KV/Put", m.PutRequest(b"app/changed", b"later"), token=root)
        expected[b"app/changed"] = (b"later", 0)
        revoked_value, _ = expected.pop(b"app/revoked")

        words = ("restore-keys", file, "app/", "-C", f"{closed_url()},{client.member.url}")
        assert "user name is empty" in (await tool(*words)).err
        assert "cannot log in as app" in (await tool(*words, "--user", "app:wrong")).err
        assert "lease has ended (see --ttl): 1" in (await tool(*words, "-u", "app:secret")).out
        assert await found() == expected
        assert (await tool(*words, "-u", "app:secret", "--ttl", "drop")).code == 0
        assert await found() == expected | {b"app/revoked": (revoked_value, 0)}


def test_expired_keys_are_skipped_and_tls_and_v2_credentials_are_used(tmp_path, run):
    cluster, file = RecordedCluster(tmp_path / "data"), tmp_path / "before"
    cluster.v2(Op.SET, b"/gone", directory=True, ttl_seconds=60)  # in 2020
    cluster.v2(Op.SET, b"/gone/key")
    cluster.v2(Op.SET, b"/key")
    cluster.storage.close()
    run("backup", "--data-dir", cluster.path, "--out", file)
    authority = Authority(tmp_path)
    client = authority.issue("client")
    tls = ("--cacert", authority.file, "--cert", client.cert_file, "--key", client.key_file)
    response = http_response(201, b'{"node":{}}')
    with Stub(lambda _: response, authority.server_context(auth=True)) as stub:
        result = run("restore-keys", file, "/", "-C", stub.url, *tls, "--user", "u:p")
        assert {seen.headers["authorization"] for seen in stub.seen} == {"Basic dTpw"}
    assert "restored: 1\nv2 keys skipped because their TTL or lease has ended" in result.out


@pytest.mark.asyncio
async def test_keys_return_from_a_snapshot_in_the_format_of_etcd(tmp_path, tool):
    async with serving(tmp_path) as (client,):
        await client.put(b"/app/key", b"value", 0)
        await write(client, Op.SET, b"/app/key", b"value")
        file, endpoint = tmp_path / "snapshot.db", ("-C", client.member.url)
        assert (await tool("backup", "--format", "etcd", "--out", file, *endpoint)).code == 0
        await client.call("KV/DeleteRange", m.DeleteRangeRequest(b"/app/key"))
        await write(client, Op.DELETE, b"/app", recursive=True)
        result = await tool("restore-keys", file, "/app", *endpoint)
        assert result.out == "v2 keys restored: 1\nv3 keys restored: 1\n"


@pytest.mark.asyncio
async def test_a_large_v2_value_returns_and_a_blocked_key_is_reported(tmp_path, tool):
    async with serving(tmp_path) as (client,):
        value = bytes(range(256)) + b"%41" + b"/" * 4_000_000
        await write(client, Op.SET, b"/app/large", value)
        await write(client, Op.SET, b"/app/directory/key")
        file, endpoint = tmp_path / "before", ("-C", client.member.url)
        assert (await tool("backup", "--out", file, *endpoint)).code == 0
        await write(client, Op.DELETE, b"/app", recursive=True)
        await write(client, Op.SET, b"/app/directory", b"now a key")
        result = await tool("restore-keys", file, "/app", *endpoint)
        assert "restored: 1\nv2 keys not restored because a key has replaced" in result.out
        assert result.code == 1
        assert client.member.replica.store.get(b"/app/large").value == value


@pytest.mark.asyncio
async def test_dry_run_lists_the_writes_and_makes_none(tmp_path, tool):
    async with serving(tmp_path) as (client,):
        for key in (b"/app/gone", b"/app/kept"):
            await write(client, Op.SET, key)
            await client.put(key, b"", 0)
        file, endpoint = tmp_path / "before", ("-C", client.member.url)
        await tool("backup", "--out", file, *endpoint)
        await write(client, Op.DELETE, b"/app/gone")
        await client.call("KV/DeleteRange", m.DeleteRangeRequest(b"/app/gone"))
        words = ("restore-keys", file, "/app", *endpoint)
        assert (
            "would overwrite v3 /app/kept" in (await tool(*words, "--dry-run", "--overwrite")).out
        )
        preview, _, summary = (await tool(*words, "--dry-run")).out.partition("dry run: ")
        assert preview == "would create v2 /app/gone\nwould create v3 /app/gone\n"
        assert summary.endswith((await tool(*words)).out)


@pytest.mark.asyncio
async def test_deleted_ancestor_gets_its_ttl_back_after_a_failover(tmp_path, tool):
    async with serving(tmp_path) as (client,):
        await write(client, Op.SET, b"/session", directory=True, ttl_seconds=900)
        await write(client, Op.SET, b"/session/a/key")
        file, url = tmp_path / "before", client.member.url
        await tool("backup", "--out", file, "-C", url)
        await write(client, Op.DELETE, b"/session", recursive=True)
        with Stub(lambda _: http_response(503, b'{"message":"no leader"}')) as stub:
            result = await tool("restore-keys", file, "/session/a/key", "-C", f"{stub.url},{url}")
            assert len(stub.seen) == 1
        assert result.out == "v2 keys restored: 1\n"
        assert client.member.replica.store.get(b"/session").expiration_ns


@pytest.mark.asyncio
async def test_key_returns_to_a_directory_that_was_refreshed_since(tmp_path, tool):
    cluster, file = RecordedCluster(tmp_path / "source"), tmp_path / "before"
    cluster.v2(Op.SET, b"/session", directory=True, ttl_seconds=60)  # in 2020
    cluster.v2(Op.SET, b"/session/key")
    cluster.close()
    await tool("backup", "--data-dir", cluster.path, "--out", file)
    async with serving(tmp_path) as (client,):
        words = ("restore-keys", file, "/session/key", "-C", client.member.url)
        assert "restored: 0\nv2 keys skipped" in (await tool(*words)).out
        await write(client, Op.SET, b"/session", directory=True, ttl_seconds=900)
        assert (await tool(*words)).out == "v2 keys restored: 1\n"


@pytest.mark.asyncio
async def test_in_order_key_ahead_of_the_cluster_gets_a_warning(tmp_path, tool):
    source, file = RecordedCluster(tmp_path / "source"), tmp_path / "before"
    for directory, index in ((b"/old", 1), (b"/young", 5000)):
        source.v2(Op.SET, b"%b/%020d" % (directory, index))
    source.close()
    await tool("backup", "--data-dir", source.path, "--out", file)
    async with serving(tmp_path) as (client,):
        assert (await tool("restore-keys", file, "/old", "-C", client.member.url)).err == ""
        result = await tool("restore-keys", file, "/", "-C", client.member.url)
    assert (result.code, f"/young/{5000:020} is ahead" in result.err) == (0, True)


@pytest.mark.asyncio
async def test_keys_create_their_directories_unless_those_have_a_ttl(tmp_path, tool):
    async with serving(tmp_path) as (client,):
        await write(client, Op.SET, b"/app/empty", directory=True)
        await write(client, Op.SET, b"/app/session", directory=True, ttl_seconds=900)
        await write(client, Op.SET, b"/app/session/sub/key")
        await write(client, Op.SET, b"/app/web/key")
        file, endpoint = tmp_path / "before", ("-C", client.member.url)
        assert (await tool("backup", "--out", file, *endpoint)).code == 0
        await write(client, Op.DELETE, b"/app", recursive=True)
        async with Client(client.member.url) as v2, v2.watch("/app", recursive=True) as events:
            assert (await tool("restore-keys", file, "/app", *endpoint)).code == 0
            written = [(await anext(events)).node.key for _ in range(4)]
        assert written == ["/app/web/key", "/app/session", "/app/session/sub/key", "/app/empty"]


@pytest.mark.asyncio
async def test_overwrite_warns_of_directories_that_keep_a_different_ttl(tmp_path, tool):
    async with serving(tmp_path) as (client,), Client(client.member.url) as v2:
        await v2.set("/app/key", "1")
        await v2.make_dir("/session", ttl=900)
        file, endpoint = tmp_path / "before", ("-C", client.member.url)
        await tool("backup", "--out", file, *endpoint)
        words = ("restore-keys", file, "/", "--overwrite", *endpoint)
        assert (await tool(*words)).err == ""
        await v2.update_dir("/app", ttl=900)
        await v2.update_dir("/session", ttl=None)
        for result in (await tool(*words, "--dry-run"), await tool(*words)):
            assert result.code == 0
            assert "directory /app keeps its TTL" in result.err
            assert "directory /session stays without a TTL" in result.err

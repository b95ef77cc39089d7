"""The Snapshot call: its messages, its authorization, and its limits."""

import json
from base64 import b64decode
from hashlib import sha256

import pytest

from kvraft.core.mvcc import errors
from kvraft.core.mvcc.errors import Code
from kvraft.core.store.machine import MachineNotSaved
from kvraft.server.api.backup import MAX_BACKUPS
from kvraft.server.runtime.slow_readers import SlowReaders
from kvraft.server.v3.messages import SnapshotResponse
from kvraft.tools.admin import etcd_import
from tests.server import grpc_client
from tests.server.http import frames
from tests.server.v3.services import EMPTY, failure, http, protect, serving, through
from tests.server.v3.transports import without_leaks
from tests.support.loops import until

pytestmark = [
    pytest.mark.ci,
    pytest.mark.asyncio,
    pytest.mark.usefixtures("quick_hashes", "long_proxy_timeouts"),
]

SNAPSHOT = "Maintenance/Snapshot"
MB = bytes(10**6)


def imported(blobs, directory):
    assert blobs[-1] == sha256(b"".join(blobs[:-1])).digest()
    (directory / "file").write_bytes(b"".join(blobs))
    return etcd_import.read_file(str(directory / "file"), lambda text: None)


async def save(client, directory, **metadata):
    stream = await client.open(SNAPSHOT, EMPTY, **metadata)
    responses = [await stream.receive()]
    while responses[-1].remaining_bytes:
        responses.append(await stream.receive())
        assert responses[-2].remaining_bytes == responses[-1].remaining_bytes + len(
            responses[-1].blob
        )
    responses.append(await stream.receive())
    assert (await failure(stream.receive()))[0] == Code.OK
    return imported([response.blob for response in responses], directory)


def value_in(found):
    keyspace = found.store.v3.keyspace
    return keyspace.index.get(b"k", keyspace.revision).value


def stalled_call(server):
    """Start a call whose client has no room for a response."""
    client = server.connect(grpc_client.Client)
    client.send_only(frames.initial_window(0))
    return client, client.open(f"/etcdserverpb.{SNAPSHOT}", grpc_client.framed(b""))


async def test_a_follower_sends_all_acknowledged_writes_and_needs_no_quorum(tmp_path):
    async with serving(tmp_path, 3) as (leader, follower, other):
        await leader.put(b"k", MB)
        await leader.member.put("v2")
        found = await save(follower, tmp_path)
        assert (value_in(found), found.store.get(b"/v2").value, found.notes) == (MB, b"v", [])
        await leader.member.stop()
        await other.member.stop()
        await until(lambda: not follower.member.running.v3.backend.has_leader())
        assert value_in(await save(follower, tmp_path)) == MB


async def test_the_gateway_sends_one_line_for_each_blob(tmp_path):
    async with serving(tmp_path) as (client,):
        await client.put(b"k", b"v")
        status, body = await http(client, "POST", "/v3/maintenance/snapshot")
    results = [json.loads(line)["result"] for line in body.splitlines()]
    assert (status, [*results[0]], [*results[-1]]) == (200, ["remaining_bytes", "blob"], ["blob"])
    assert value_in(imported([b64decode(each["blob"]) for each in results], tmp_path)) == b"v"


async def test_only_an_administrator_gets_v2_password_hashes(tmp_path, caplog):
    async with serving(tmp_path) as (client,):
        for name in ("root", "web"):
            await http(client, "PUT", f"/v2/auth/users/{name}", {"user": name, "password": "v2"})
        root, app = await protect(client)
        assert await failure(client.call(SNAPSHOT, token=app)) == errors.PERMISSION_DENIED
        assert (await save(client, tmp_path, token=root)).notes == []
        assert (tmp_path / "file").read_bytes().count(b"$2a$") == 4

        await client.call("Auth/AuthDisable", token=root)
        omitted = "omits the v2 passwords and the v2 user root"
        assert (await save(client, tmp_path)).notes == [f"this backup {omitted}"]
        assert (tmp_path / "file").read_bytes().count(b"$2a$") == 2  # of v3, as from etcd
        assert omitted in caplog.text

        await http(client, "PUT", "/v2/auth/enable")
        assert (await failure(client.call(SNAPSHOT)))[0] == Code.PERMISSION_DENIED


@pytest.mark.parametrize("mode", ["on", "readonly"])
async def test_a_proxy_relays_a_snapshot(mode, tmp_path):
    async with through(mode, tmp_path) as (client, direct):
        await direct.put(b"k", MB)
        assert value_in(await save(client, tmp_path)) == MB


async def test_an_observer_names_the_alternatives(tmp_path):
    async with through("observe", tmp_path) as (client, _):
        code, message = await failure(client.call(SNAPSHOT))
        assert (code, "use a member's client URL" in message) == (Code.FAILED_PRECONDITION, True)


async def test_a_stalled_reader_queues_one_message_and_can_finish(tmp_path):
    async with without_leaks(tmp_path) as server:
        writer = server.connect(grpc_client.Client)
        await writer.put(MB)
        client, stream = stalled_call(server)
        await until(lambda: server.port.response_buffers.used_bytes)
        await writer.put(b"later")
        assert server.port.response_buffers.used_bytes < 40_000
        client.send_only(frames.initial_window(1 << 30))
        assert await client.status(stream) == grpc_client.OK
        blobs = [response.blob for response in client.messages(stream, SnapshotResponse)]
        assert value_in(imported(blobs, tmp_path)) == MB


async def test_both_formats_share_one_limit_and_a_vanished_reader_frees_its_slot(tmp_path):
    async with without_leaks(tmp_path) as server:
        await server.connect(grpc_client.Client).put(MB)
        views = server.backend.replica.store.views
        calls = [stalled_call(server) for _ in range(MAX_BACKUPS)]
        await until(lambda: len(views.all_open()) == MAX_BACKUPS)
        client, stream = stalled_call(server)
        assert (await client.status(stream))[0] == Code.RESOURCE_EXHAUSTED
        assert (await http(server, "GET", "/v2/admin/backup"))[0] == 503
        for client, _ in calls:
            client.hang_up()
        await until(lambda: not views.all_open())
        assert (await http(server, "GET", "/v2/admin/backup"))[0] == 200


async def test_a_reader_that_keeps_too_much_old_data_is_disconnected(tmp_path):
    async with without_leaks(tmp_path) as server:
        writer, store = server.connect(grpc_client.Client), server.backend.replica.store
        for _ in range(20):
            await writer.put(MB)
        readers = SlowReaders(store, 1)
        client, stream = stalled_call(server)
        await until(lambda: server.port.response_buffers.used_bytes)
        store.v3.keyspace.compact(store.v3.keyspace.revision)
        readers.enforce_limit(store)
        assert not store.views.all_open()
        client.send_only(frames.initial_window(1 << 30))
        code, message = await client.status(stream)
        assert (code, "read too slowly" in message) == (Code.UNAVAILABLE, True)


async def test_a_failing_state_machine_ends_the_call_and_frees_its_slot(tmp_path):
    class Machine:
        def snapshot(self):
            yield b"part"
            raise MachineNotSaved("broken")

    async with serving(tmp_path) as (client,):
        store = client.member.running.replica.store
        store.machine = Machine()
        for _ in range(MAX_BACKUPS + 1):
            code, message = await failure(client.call(SNAPSHOT))
            assert (code, "Machine.snapshot()" in message) == (Code.INTERNAL, True)
        assert not store.views.all_open()

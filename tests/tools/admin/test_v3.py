"""`backup`, `verify` and `restore` with the v3 key space."""

import asyncio

import pytest

from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.slices import finish
from kvraft.core.storage import PosixFiles, datadir_status
from kvraft.server.v3.messages import HashKvRequest
from tests.server.v3.services import EMPTY, READ, failure, login, protect, serving
from tests.support.admin import ROOT, back_up, run, store_of

pytestmark = pytest.mark.usefixtures("quick_hashes")

BUMP = ("--bump-revision", "1000", "--mark-compacted")


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """A backup at revision 5, and what HashKV reported for it."""
    directory = tmp_path_factory.mktemp("v3")

    async def save():
        async with serving(directory) as (client,):
            await client.grant(600, 7)
            for key, value in ((b"a", b"1"), (b"a", b"2"), (b"b", b"3")):
                await client.put(key, value, 7)
            await client.delete(b"b")
            await client.compact(3)
            await client.call("Maintenance/Alarm", mvcc.AlarmRequest(mvcc.ALARM_ACTIVATE, 1, 1))
            checksum = (await client.call("Maintenance/HashKV", HashKvRequest())).checksum
            await protect(client)
            await back_up(client, directory / "backup", *ROOT)
            return checksum

    return directory / "backup", asyncio.run(save())


@pytest.mark.ci
def test_a_restore_keeps_everything_but_the_tokens(saved, tmp_path):
    file, checksum = saved
    run("restore", file, "--data-dir", tmp_path / "a", "--bump-revision=0")
    for path in (file, tmp_path / "a"):
        summary = " ".join(run("verify", path).split())
        assert f"v3 keys 1, revision 5 v3 leases 1 v3 hash {checksum}, compacted at 3" in summary
        assert "alarm NOSPACE v3 auth enabled, 2 users, 1 roles" in summary
    assert not store_of(tmp_path / "a").v3.auth.tokens


@pytest.mark.asyncio
@pytest.mark.ci
async def test_a_token_is_bound_to_its_cluster_id(tmp_path, monkeypatch):
    """A copy of a data directory has the tokens in its log, under a new cluster ID."""
    async with serving(tmp_path) as (client,):
        await protect(client)
        token = await login(client, "app")
        await client.call("KV/Range", READ, token=token)
        monkeypatch.setattr(client.member.member, "cluster_id", 1)
        code, _ = await failure(client.call("KV/Range", READ, token=token))
        assert code == Code.UNAUTHENTICATED


@pytest.mark.asyncio
@pytest.mark.ci
async def test_backup_includes_users_only_for_root_while_auth_is_disabled(tmp_path):
    file = tmp_path / "backup"
    async with serving(tmp_path) as (client,):
        root, _ = await protect(client)
        await client.call("Auth/AuthDisable", EMPTY, token=root)
        for words, users in (((), 0), (("--user", "app:secret"), 0), (ROOT, 2)):
            assert ("omitted the v3 users" in await back_up(client, file, *words)) == (not users)
            assert f"disabled, {users} users, 1 roles" in run("verify", file)


@pytest.mark.ci
def test_revision_bump_compacts_history_and_changes_the_cluster_id(saved, tmp_path):
    run("restore", saved[0], "--data-dir", tmp_path / "a", "--bump-revision=0")
    run("restore", saved[0], "--data-dir", tmp_path / "b", *BUMP[:2])
    plain, bumped = (store_of(tmp_path / name).v3 for name in "ab")
    everything = mvcc.RangeRequest(b"\0", b"\0")
    response = finish(bumped.range(everything))
    assert (response[0].revision, response[1]) == (1005, finish(plain.range(everything))[1])
    assert bumped.size_bytes < plain.size_bytes
    with pytest.raises(RpcError, match="compacted"):
        finish(bumped.range(everything._replace(revision=1004)))
    a, b = (datadir_status.read(PosixFiles(), str(tmp_path / name)).identity for name in "ab")
    assert a.cluster_id != b.cluster_id


@pytest.mark.parametrize("words", [("--bump-revision=0", BUMP[2]), ("--bump-revision=-1", BUMP[2])])
def test_invalid_bumps_are_usage_errors(tmp_path, words):
    with pytest.raises(SystemExit, match="2"):
        run("restore", tmp_path / "backup", "--data-dir", tmp_path / "a", *words)

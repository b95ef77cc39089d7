"""Recovery from the loss of members, data and whole clusters, with real processes."""

import shutil
import threading
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.cluster.members import KVRAFT, Member, wait_until
from kvraft.lib.limits import REVISION_BUMP
from tests.system.integration.conftest import NewCluster, StartCluster
from tests.system.integration.support import (
    add_member,
    kvraftctl,
    log_of,
    members_of,
    put,
    run,
    run_member,
    start,
    value_of,
    wait_exit,
)

pytestmark = pytest.mark.timeout(180)


tool = partial(run, *KVRAFT)


def tree(member: Member) -> dict[str, tuple[Any, ...]]:
    """All keys with value, indices and expiration."""
    found = {}
    waiting = [member.call("GET", "/v2/keys/?recursive=true&quorum=true").body["node"]]
    while waiting:
        node = waiting.pop()
        waiting += node.get("nodes", ())
        if "key" in node:
            found[node["key"]] = tuple(
                node.get(field)
                for field in ("value", "dir", "createdIndex", "modifiedIndex", "expiration")
            )
    return found


def member_names(member: Member) -> list[str]:
    return sorted(info["name"] for info in members_of(member))


class Writer:
    """Writes as fast as one client can, and remembers what was acknowledged."""

    def __init__(self, member: Member) -> None:
        self.acknowledged: dict[str, int] = {}
        self._member = member
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def has_written(self, count: int) -> bool:
        return len(self.acknowledged) >= count

    def _run(self) -> None:
        number = 0
        while not self._stop.is_set():
            number += 1
            key = f"load/{number % 50}/{number}"
            self.acknowledged[f"/{key}"] = put(self._member, key, str(number))


def test_surviving_member_forces_a_new_cluster_and_grows_again(
    start_cluster: StartCluster,
) -> None:
    cluster = start_cluster(3)
    lost, also_lost, last = cluster.members
    acknowledged = {f"/kept/{number}": put(last, f"kept/{number}", "v") for number in range(60)}
    put(last, "soon", "gone", ttl="1000")
    before = tree(last)
    cluster_id = last.call("GET", "/v2/keys/").headers["x-etcd-cluster-id"]
    for member in (lost, also_lost):
        member.kill()
    rescue = last.data_dir.with_name("rescue.backup")
    saved = tool("backup", "--endpoint", last.client_url, "--local", "--out", str(rescue))
    assert saved.returncode == 0, saved.stderr
    assert "keys            61" in tool("verify", str(rescue)).stdout
    last.kill()

    start(last, "--force-new-cluster")
    after = tree(last)
    assert after == before
    assert all(after[key][3] == index for key, index in acknowledged.items())
    assert member_names(last) == [last.name]
    response = last.call("GET", "/v2/keys/")
    assert response.headers["x-etcd-cluster-id"] == cluster_id
    text = log_of(last)
    assert "forcing restart of member" in text
    assert f"in cluster {cluster_id} at commit index" in text
    seen = max(acknowledged.values())
    assert put(last, "new", "life") > seen + REVISION_BUMP
    assert last.call("GET", f"/v2/keys/new?wait=true&waitIndex={seen + 1}").body["errorCode"] == 401
    last.terminate()
    start(last)
    assert "/new" in tree(last)

    # A lost member restarts, is notified of its removal, and exits.
    also_lost.start()
    assert wait_exit(also_lost) == 0
    assert "permanently removed from the cluster" in log_of(also_lost)

    for member in (lost, also_lost):
        shutil.rmtree(member.data_dir)
        assert add_member(last, member.peer_url) == 201
        known = [m for m in cluster.members if m.process is not None or m is member]
        member.initial_cluster = ",".join(f"{m.name}={m.peer_url}" for m in known)
        member.initial_cluster_state = "existing"
        start(member)
        wait_until("all have joined", lambda name=member.name: name in member_names(last))
    for member in cluster.members:
        assert tree(member).keys() == after.keys() | {"/new"}


def test_force_new_cluster_is_rejected_while_the_cluster_runs(start_cluster: StartCluster) -> None:
    cluster = start_cluster(3)
    stopped = cluster.followers()[0]
    put(stopped, "a", "1")
    stopped.terminate()
    done = run_member(stopped, "--force-new-cluster")
    assert done.returncode == 1
    assert "cannot use --force-new-cluster: the cluster is still running" in done.stderr
    assert "kvraftctl member remove" in done.stderr
    start(stopped)
    assert len(member_names(stopped)) == 3


def test_a_backup_under_load_restores_to_a_cluster_of_three(
    new_cluster: NewCluster, tmp_path: Path
) -> None:
    cluster = new_cluster(3).start()
    source = cluster.followers()[0]
    put(cluster.leader(), "fixed", "v", ttl="10000")
    file = tmp_path / "x.backup"
    with Writer(cluster.leader()) as writer:
        wait_until("there is load", lambda: len(writer.acknowledged) > 100)
        acknowledged_before = dict(writer.acknowledged)
        saved = tool("backup", "--endpoint", source.client_url, "--out", str(file))
        assert saved.returncode == 0, saved.stderr
    index = int(saved.stdout.split("etcd index ")[1].split(",")[0])
    assert (
        acknowledged_before.items()
        <= {k: i for k, i in writer.acknowledged.items() if i <= index}.items()
    )
    full = tree(source)
    expected = {k for k, row in full.items() if row[1] or row[3] <= index}
    expected = {k for k in expected if not full[k][1] or full[k][2] <= index}

    restored = new_cluster(3)
    for member in restored.members:
        done = tool(
            *("restore", str(file), "--data-dir", str(member.data_dir)),
            *("--name", member.name, "--initial-cluster", member.initial_cluster),
            *("--initial-advertise-peer-urls", member.peer_url),
        )
        assert done.returncode == 0, done.stderr
    restored.start()
    for member in restored.members:
        found = tree(member)
        assert found.keys() == expected
        assert all(found[key] == full[key] for key in expected if not full[key][1])
        assert member_names(member) == ["m1", "m2", "m3"]
    ids = {
        m.call("GET", "/v2/keys/").headers["x-etcd-cluster-id"] for m in (*restored.members, source)
    }
    assert len(ids) == 2  # the restored cluster's, and the old one's
    assert put(restored.members[0], "more", "v") > index
    restored.members[1].terminate()
    start(restored.members[1])


def test_verify_and_backup_work_on_the_data_dir_of_a_busy_member(
    one: Member, tmp_path: Path
) -> None:
    start(one, "--snapshot-count", "100", "--max-snapshots", "2", "--max-wals", "1")
    with Writer(one) as writer:
        for number in range(2):
            wait_until("there is load", partial(writer.has_written, 200 * (number + 1)))
            verified = tool("verify", str(one.data_dir))
            assert (verified.returncode, verified.stderr) == (0, "")
            acknowledged_before = set(writer.acknowledged)
            file = tmp_path / f"{number}.backup"
            saved = tool("backup", "--data-dir", str(one.data_dir), "--out", str(file))
            assert saved.returncode == 0, saved.stderr
            proved = tool("verify", str(file))
            assert proved.returncode == 0
            keys = int(proved.stdout.split("keys")[1].split()[0])
            assert keys >= len(acknowledged_before)
    snap = one.data_dir / "member" / "snap"
    wait_until("old files are purged", lambda: len(list(snap.glob("*.snap"))) == 2)


def test_force_new_cluster_is_rejected_without_data(one: Member) -> None:
    done = run_member(one, "--force-new-cluster")
    assert done.returncode == 1
    assert f"--force-new-cluster: {one.data_dir} contains no member data" in done.stderr


def test_kvraftctl_backup_of_one_member_starts_a_new_cluster(
    new_cluster: NewCluster, one: Member, tmp_path: Path
) -> None:
    """The documented recovery, with separate WAL directories."""
    cluster = new_cluster(3)
    for member in cluster.members:
        member.extra_flags = ("--wal-dir", str(tmp_path / f"{member.name}.wal"))
    first = cluster.start().members[0]
    for number in range(50):
        put(cluster.members[number % 3], f"k{number}", str(number))
    wait_until("the first member has all keys", lambda: value_of(first, "k49"))
    old_ids = {each["id"] for each in members_of(first)}
    directories = (
        *("--data-dir", str(first.data_dir), *first.extra_flags),
        *("--backup-dir", str(one.data_dir), "--backup-wal-dir", str(tmp_path / "copy.wal")),
    )
    done = kvraftctl("backup", *directories)  # while the member runs
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    again = kvraftctl("backup", *directories)
    assert again.returncode == 1
    assert again.stderr.endswith(" I | file already exists\n")
    cluster.kill()

    for forcing in (("--force-new-cluster",), ()):
        start(one, "--wal-dir", str(tmp_path / "copy.wal"), *forcing)
        values = {key: fields[0] for key, fields in tree(one).items()}
        assert values == {f"/k{number}": str(number) for number in range(50)}
        (own,) = members_of(one)
        assert own["id"] not in old_ids
        assert put(one, "k0", "0") // REVISION_BUMP == 1
        one.terminate()

"""Data of released versions: today's program opens, verifies, restores and imports all of it.

Each release has a folder here, named after its commit; `make.py` tells how it was made.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from kvraft.server.backup import open_directory

import kvraft
from jepsen_like.cluster.members import KVRAFT, Cluster, Member
from kvraft.core.storage import PosixFiles
from kvraft.server.bootstrap.replay import summarize_store
from tests.released.contents import ROOT_PASSWORD, SOON_GONE, ask, contents
from tests.released.counter import Counter

RELEASE = Path(__file__).parent / "eae3917"
EXPECTED = json.loads((RELEASE / "expected.json").read_text())
ALONE = "1-m1"
DIRECTORIES = sorted(EXPECTED["states"])  # named <size of the cluster>-<member>

Start = Callable[..., Member]


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """The data directories, as their members left them."""
    place = tmp_path / "data"
    with tarfile.open(RELEASE / "data.tar.xz") as packed:
        packed.extractall(place, filter="tar")  # keeps the modes, which `data` does not
    return place


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts a member of today on a data directory, alone."""
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        member = cluster.members[0]

        def begin(data_dir: Path, *flags: str) -> Member:
            member.data_dir, member.extra_flags = data_dir, flags
            member.start()
            member.wait_ready()
            return member

        yield begin
        print(cluster.logs())


def kvraft_(*words: object, module: str = "kvraft") -> str:
    """Run a command that has to succeed; what it says."""
    done = subprocess.run(
        [sys.executable, "-m", module, *map(str, words)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


def state_of(data_dir: Path) -> dict[str, Any]:
    store = open_directory(PosixFiles(), str(data_dir), None).replica.store
    *counts, digest = summarize_store(store)
    return {"index": store.index, "counts": counts, "digest": digest.hex()}


@pytest.mark.parametrize("name", DIRECTORIES)
def test_a_data_directory_is_read_to_the_last_bit(name: str, data: Path) -> None:
    """The digest covers every key with its indices and its time to live, users and roles."""
    assert state_of(data / name) == EXPECTED["states"][name]
    assert kvraft_("verify", data / name).endswith("no corruption found\n")


@pytest.mark.parametrize("name", DIRECTORIES)
def test_a_member_goes_on_with_its_data(name: str, data: Path, start: Start) -> None:
    alone = () if name == ALONE else ("--force-new-cluster",)
    member = start(data / name, *alone)
    expected = EXPECTED["contents"][name[0]]
    assert contents(member.client_url) == expected
    ask(member.client_url, "PUT", "/v2/keys/today", {"value": "written"})
    member.terminate()
    found = contents(start(data / name).client_url)
    assert found["nodes"].pop("/today")["value"] == "written"
    assert found == expected


def test_a_backup_is_verified_and_restored(tmp_path: Path, start: Start) -> None:
    backup = RELEASE / "all.backup"
    told = kvraft_("verify", backup)
    assert EXPECTED["backup"] in told
    assert told.endswith("no corruption found\n")
    kvraft_("restore", backup, "--data-dir", tmp_path / "restored")
    assert contents(start(tmp_path / "restored").client_url) == EXPECTED["contents"]["1"]


def test_an_export_is_imported(tmp_path: Path, start: Start) -> None:
    member = start(tmp_path / "new")
    url = member.client_url
    kvraft_("--endpoint", url, "import-json", RELEASE / "all.json", module="kvraft_cli.main")

    def without_indices(nodes: dict[str, Any]) -> dict[str, Any]:
        return {
            path: {name: value for name, value in node.items() if not name.endswith("Index")}
            for path, node in nodes.items()
        }

    nodes = contents(url)["nodes"]
    assert SOON_GONE not in nodes
    assert without_indices(nodes) == without_indices(EXPECTED["contents"]["1"]["nodes"])


def test_an_embedded_node_goes_on_with_its_state_machine(data: Path) -> None:
    machine = Counter()

    async def main() -> None:
        async with kvraft.Node(str(data / "embedded"), state_machine=machine) as node:
            assert (await node.get("/beside", quorum=True)).value == "the machine"
            assert await node.submit(b"1") == 56

    asyncio.run(main())
    assert machine.total == 56


def test_the_password_still_opens(data: Path, start: Start) -> None:
    member = start(data / ALONE)
    with kvraft.SyncClient(member.client_url, username="root", password=ROOT_PASSWORD) as root:
        root.set("/guarded", "by root")
    with (
        kvraft.SyncClient(member.client_url) as guest,
        pytest.raises(kvraft.Unauthorized),
    ):
        guest.set("/guarded", "by nobody")

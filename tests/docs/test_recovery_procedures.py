"""The procedures of the page on disaster recovery work as written, on three members with TLS."""

import re
from contextlib import closing
from functools import partial

import pytest

from jepsen_like.cluster.members import wait_until
from tests.docs import markdown
from tests.docs.machines import TIMEOUT_S, V2_TLS, Site
from tests.docs.runner import ROOT
from tests.support.admin import row

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PAGE = ROOT / "docs" / "operations" / "backup.md"
START = ["# on each", "systemctl start kvraft"]


def blocks_of(title):
    section = PAGE.read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    return [block.text for block in markdown.parse(section).blocks]


def checked_content(site):
    """Follow "Checking the data", and return the hash on which the members agree."""
    (check,) = blocks_of("Checking the data")
    output = site.run([line.replace("--out", f"{V2_TLS} --out") for line in check])
    rows = re.findall(r"cluster id +(\w+)\n +content +(\w+)", output)
    assert rows == rows[:1] * 3
    return rows[0][1]


def test_cluster_with_wal_directories_is_restored_and_then_forced(tmp_path):
    (save, force), (restore, start) = blocks_of("Quorum loss"), blocks_of("Cluster restore")
    with closing(Site(tmp_path)) as site:
        survivor, *others = site.machines
        connection = f"{survivor.client_url} {V2_TLS.replace('-file ', f'-file {tmp_path}/')}"

        def expect(command, output):
            wait_until(command, lambda: site.v2(command) == f"{output}\n", TIMEOUT_S)

        def content_of(path):
            return row(site.run([f"kvraft verify {path}"], survivor), "content")

        def expect_everywhere(value):
            for member in range(3):
                read = partial(site.v2, "--no-sync get --quorum /key", member=member)
                wait_until("a read", lambda read=read: read() == f"{value}\n", TIMEOUT_S)

        site.configure("kvraft", has_wal_dir=True, data_dir="var/lib/kvraft")
        site.on_each(START)
        expect("set /key good", "good")
        site.on_each(
            ["# on each", f"kvraft backup -C {connection} --out /var/backups/monday.backup"]
        )
        expect("set /key bad", "bad")
        expect_everywhere("bad")
        saved, latest = content_of("/var/backups/monday.backup"), checked_content(site)
        site.on_each(restore)
        # Repeat the restore, as after an interruption.
        printed, *_ = site.on_each([*restore[:-1], f"{restore[-1]} 2>&1"])
        # The old files show that the backup is outdated, although it has as many keys.
        (old_files,) = re.findall(r"run: kvraft verify (.*)", printed)
        assert content_of(old_files) == latest != saved
        assert content_of("/var/lib/kvraft --env-file /etc/kvraft/kvraft.env") == saved
        site.on_each(start)
        expect_everywhere("good")
        assert checked_content(site) == saved

        expect("set /key newer", "newer")
        expect_everywhere("newer")
        survivor.terminate()
        wait_until("a new leader", lambda: site.v2("set /a b", member=1) == "b\n", TIMEOUT_S)
        with pytest.raises(AssertionError, match="stop them first"):
            site.run(force, survivor)
        for machine in others:
            machine.kill()
        noted = site.run(save, survivor)
        site.run(force[:-1], survivor)
        site.run(force, survivor)
        expect("get --quorum /key", "newer")
        forced = content_of("/var/lib/kvraft --env-file /etc/kvraft/kvraft.env")
        assert forced == row(noted, "content")
        assert len(site.v2("member list").splitlines()) == 1

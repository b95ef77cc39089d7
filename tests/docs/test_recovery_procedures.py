"""The procedures of the page on disaster recovery work as written, on three members with TLS."""

import re
import shutil
from contextlib import closing

import pytest

from jepsen_like.cluster.members import wait_until
from tests.docs import markdown
from tests.docs.machines import TIMEOUT_S, V2_TLS, Site
from tests.docs.runner import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PAGE = ROOT / "docs" / "operations" / "backup.md"
START = ["# on each", "systemctl start kvraft"]


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_cluster_is_restored_and_then_forced(tmp_path, has_wal_dir):
    blocks = markdown.parse(PAGE.read_text()).blocks
    force, restore, check, *_ = (block.text for block in blocks if block.language == "sh")
    with closing(Site(tmp_path)) as site:
        survivor, *others = site.machines
        connection = f"{survivor.client_url} {V2_TLS.replace('-file ', f'-file {tmp_path}/')}"

        def expect(command, output):
            wait_until(command, lambda: site.v2(command) == f"{output}\n", TIMEOUT_S)

        def count_keys(lines):
            lines = [line.replace("https://10.0.0.1:2379", connection) for line in lines]
            return re.search(r"  keys +(\d+)", site.run(lines, survivor))[1]

        site.configure("kvraft", has_wal_dir, "var/lib/kvraft")
        site.on_each(START)
        expect("set /key good", "good")
        site.on_each(
            ["# on each", f"kvraft backup -C {connection} --out /var/backups/monday.backup"]
        )
        expect("set /key bad", "bad")
        expect("set /extra bad", "bad")
        saved = count_keys(["kvraft verify /var/backups/monday.backup"])
        assert count_keys(check) != saved
        for _ in range(2):  # as after an interruption
            site.on_each(restore)
        site.on_each(START)
        expect("get --quorum /key", "good")
        assert count_keys(check) == saved

        expect("set /key newer", "newer")
        survivor.terminate()
        wait_until("a new leader", lambda: site.v2("set /a b", member=1) == "b\n", TIMEOUT_S)
        with pytest.raises(AssertionError, match="stop them first"):
            site.run(force[2:], survivor)
        for machine in others:
            machine.kill()
        site.run(force[2:], survivor)
        site.run(force, survivor)
        expect("get --quorum /key", "newer")
        assert len(site.v2("member list").splitlines()) == 1


def test_lost_root_password_is_reset(tmp_path):
    blocks = markdown.parse(PAGE.read_text()).blocks
    *_, save, restore = (block.text for block in blocks if block.language == "sh")
    with closing(Site(tmp_path)) as site:
        first, *others = site.machines

        def expect(command, output, *login):
            wait_until(command, lambda: site.v2(command, *login).endswith(output), TIMEOUT_S)

        site.configure("kvraft", has_wal_dir=False, data_dir="var/lib/kvraft")
        for machine in site.machines:
            with (machine.root / "etc/kvraft/kvraft.env").open("a") as settings:
                settings.write("ETCD_ENABLE_V3=true\n")
        site.on_each(START)
        expect("auth setup", "v2 and v3; anonymous requests are rejected\n")
        expect("auth grant web /app <<<pw", "/app/ in v2 and v3\n")
        expect("set /app/k two", "two\n", "web:pw")
        assert site.v3("put /app/k three", "web:pw") == "OK\n"
        wait_until(
            "the member has synced its commit index",
            lambda: "omitted" not in site.run(save, first),
            TIMEOUT_S,
        )
        for machine in others:
            shutil.copy(first.root / "var/backups/locked.backup", machine.root / "var/backups")
        site.on_each([*restore[:-1], f"{restore[-1]} <<<new"])
        site.on_each(START)

        for member in range(3):
            for user in ("root:new", "web:pw"):
                expect("get --quorum /app/k", "two\n", user, member)
                assert site.v3("get /app/k", user, member) == "/app/k\nthree\n"
            assert "Insufficient credentials" in site.v2("get /app/k", "root:secret", member)
            assert "authentication failed" in site.v3("get /app/k", "root:secret", member)

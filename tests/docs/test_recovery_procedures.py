"""The procedures of the page on disaster recovery work as written, on three members with TLS."""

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
def test_cluster_is_restored_and_then_forced_and_its_keys_are_copied(tmp_path, has_wal_dir):
    blocks = markdown.parse(PAGE.read_text()).blocks
    force, restore, copy = (block.text for block in blocks if block.language == "sh")
    with closing(Site(tmp_path)) as site:
        survivor, *others = site.machines
        connection = f"{survivor.client_url} {V2_TLS.replace('-file ', f'-file {tmp_path}/')}"

        def expect(command, output):
            wait_until(command, lambda: site.v2(command) == f"{output}\n", TIMEOUT_S)

        site.configure("kvraft", has_wal_dir)
        site.on_each(START)
        expect("set /key good", "good")
        site.on_each(
            ["# on each", f"kvraft backup -C {connection} --out /var/backups/monday.backup"]
        )
        expect("set /key bad", "bad")
        for _ in range(2):  # as after an interruption
            site.on_each(restore)
        site.on_each(START)
        expect("get --quorum /key", "good")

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

        expect("set /_hidden value", "value")
        wal_dir = " --wal-dir /var/lib/wal" if has_wal_dir else ""
        site.run([copy[1] + wal_dir], survivor)
        assert "Error" not in site.v2("rm /_hidden")
        site.run([copy[2].replace("http://10.0.0.4:2379", connection)], survivor)
        expect("get /_hidden", "value")

"""Commands at a member whose advertised URL reaches another store on this machine."""

import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster
from tests.cli.conftest import kvraftctl
from tests.system.integration.support import TIMEOUT_FLAGS, put, value_of

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("equal_ids", [False, True])
def test_commands_leave_the_other_store_alone(tmp_path, equal_ids):
    with Cluster(KVRAFT, 2, tmp_path) as cluster:
        other, meant = cluster.members
        meant.extra_flags = ("--advertise-client-urls", other.client_url)
        if equal_ids:
            meant.listen_peer_url, meant.peer_url = meant.peer_url, other.peer_url
            meant.name = other.name
        for member in cluster.members:
            member.initial_cluster = f"{member.name}={member.peer_url}"
        cluster.start()
        index = put(other, "k", "other")
        put(meant, "k", "meant")

        export = str(tmp_path / "export")
        for words in (
            ("set", "/job", "1"),
            ("rm", "--recursive", "/job"),
            ("bench", "--kinds=put", "--seconds=0.1", "--keys=50"),
            ("export", "-o", export),
            ("import-json", "--to=/copy", export),
            ("-u", "root:pw", "auth", "setup"),
        ):
            ran = kvraftctl("--endpoints", meant.client_url, *TIMEOUT_FLAGS, *words)
            assert ran.code == 0, ran
            assert other.client_url in ran.err
        assert value_of(meant, "k") is None, "auth is enabled"
        assert put(other, "k", "other") == index + 1

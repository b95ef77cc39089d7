"""The test suites of three Python clients, and a script for Node's etcd3, against one member.

Before changing a pinned version, read its suite for fixed ports, default endpoints and pgrep.
"""

import subprocess
from pathlib import Path

import pytest

from jepsen_like.cluster.members import Member
from tests.system.integration.conftest import StartCluster
from tests.system.v3_clients.support import client_environment, installed

pytestmark = [pytest.mark.v3clients, pytest.mark.timeout(900)]


@pytest.fixture
def member(start_cluster: StartCluster) -> Member:
    return start_cluster(1).members[0]


def run(command: list[str | Path], directory: Path, **variables: str) -> str:
    environment = client_environment(**variables)
    done = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def run_suite(arguments: list[str], directory: Path, **variables: str) -> str:
    """Return pytest's summary: a suite that cannot reach the server may skip its tests."""
    program = installed("python/bin/pytest", "pip")
    output = run([program, "-q", "-rs", "-o", "addopts=", *arguments], directory, **variables)
    print(output)
    return output.splitlines()[-1]


def test_etcd3gw_suite_passes(member: Member, tmp_path: Path) -> None:
    summary = run_suite(
        ["--pyargs", "etcd3gw.tests.test_etcd3gw"],
        tmp_path,
        TOOZ_TEST_HTTP_URL=member.client_url,
        TOOZ_TEST_ETCD_PORT=str(member.ports[0]),
    )
    assert summary.startswith("23 passed")


def test_tooz_suite_passes(member: Member, tmp_path: Path) -> None:
    # That test connects to port 1 instead of the server.
    arguments = ["--pyargs", "tooz.tests.test_coordination", "-k", "not connection_error_bad_host"]
    summary = run_suite(arguments, tmp_path, TOOZ_TEST_URL=f"etcd3+{member.client_url}")
    assert summary.startswith("65 passed")


@pytest.mark.etcdctl
def test_aetcd_suite_passes(member: Member) -> None:
    arguments = [
        "tests/integration",
        "--ignore=tests/integration/test_auth.py",  # connects to port 2379
        *("-k", "not serializable"),  # signals processes that it finds with pgrep
    ]
    source = installed("python/aetcd", "pip")
    summary = run_suite(arguments, source, TEST_ETCD_HTTP_URL=member.client_url)
    assert summary.startswith("60 passed")


def test_node_etcd3_checks_pass(member: Member, tmp_path: Path) -> None:
    modules = installed("node/node_modules/etcd3", "npm").parent
    script = Path(__file__).with_name("etcd3.js")
    output = run(["node", script, member.client_url], tmp_path, NODE_PATH=str(modules))
    assert output.split() == ["watch", "lease", "stm", "lock", "election"]

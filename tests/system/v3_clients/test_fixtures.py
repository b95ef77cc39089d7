"""The pytest fixtures with real v3 clients, and beside libraries that patch a test's process."""

import os
import sysconfig
from pathlib import Path

import pytest

from tests.docs import markdown
from tests.system.v3_clients.support import installed

pytest_plugins = "pytester"
pytestmark = [pytest.mark.v3clients, pytest.mark.timeout(300)]

DOCS = Path(__file__).parents[3] / "docs"


@pytest.fixture(autouse=True)
def project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """A project that has kvraft from this environment, and the clients from theirs."""
    version = sysconfig.get_python_version()
    packages = installed(f"python/lib/python{version}/site-packages", "the same Python as here")
    pytester.makeconftest(f"import sys; sys.path.append({str(packages)!r})")
    pytester.makeini("[pytest]\nasyncio_default_fixture_loop_scope = function\n")
    for name in list(os.environ):  # they could redirect a client, or replace its CA
        if name.lower().endswith(("_proxy", "_ca_bundle")):
            monkeypatch.delenv(name)


@pytest.mark.parametrize(
    ("page", "arguments", "passed"),
    [("guide/testing.md", (), 7), ("testing.md", ("test_secure.py",), 1)],
)
def test_examples_of_the_manual_pass(
    pytester: pytest.Pytester, page: str, arguments: tuple[str, ...], passed: int
) -> None:
    for block in markdown.parse((DOCS / page).read_text()).blocks:
        if block.mark == "file":
            (pytester.path / block.argument).write_text("\n".join(block.text))
    pytester.runpytest_subprocess(*arguments).assert_outcomes(passed=passed)


def test_gateway_client_sees_a_lease_expire_and_outlives_its_test(
    pytester: pytest.Pytester,
) -> None:
    pytester.makepyfile(
        """
        import etcd3gw, pytest

        @pytest.fixture(scope="session")
        def client(kvraft_v3_session_server):
            return etcd3gw.client(kvraft_v3_session_server.host, kvraft_v3_session_server.port)

        def test_lease_expires(kvraft_v3_clean_server, client):
            client.put("session", "alice", lease=client.lease(ttl=60))
            assert client.get("session") == [b"alice"]
            kvraft_v3_clean_server.advance(61)
            assert client.get("session") == []

        @pytest.mark.parametrize("name", ["alice", "bob"])
        def test_first_owner(kvraft_v3_clean_server, client, name):
            assert client.create("owner", name)
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=3)


def test_clients_outlive_resets_and_learn_of_a_wrong_fixture(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import aetcd, etcd3gw, pytest

        @pytest.mark.asyncio
        async def test_resets(kvraft_v3_server):
            server = kvraft_v3_server
            gateway = etcd3gw.client(server.host, server.port)
            async with aetcd.Client(server.host, server.port) as client:
                for _ in range(50):
                    assert await client.get(b"a") is None
                    assert gateway.create("a", "1")
                    server.reset()

        def test_wrong_fixture(kvraft_server):
            with pytest.raises(Exception, match="use the fixture kvraft_v3_server"):
                etcd3gw.client(kvraft_server.host, kvraft_server.port).put("a", "1")
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=2)


def test_fixtures_work_beside_patching_libraries(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest, pytest_socket, responses, time_machine
        from pyfakefs.fake_filesystem_unittest import Patcher

        @pytest.mark.parametrize("patch", [
            Patcher,  # first, so that the servers' process starts under it
            lambda: time_machine.travel(0, tick=False),
            lambda: time_machine.travel(4e9),
            responses.RequestsMock,
        ])
        def test_patched(request, patch):
            with patch():
                cluster = request.getfixturevalue("kvraft_cluster")(3)
                cluster.client(timeout_s=60).set("/a", "1", ttl=600)
                cluster.kill_leader()
                cluster.wait_leader()
            assert 300 < cluster.client(timeout_s=60).get("/a", quorum=True).node.ttl <= 600

        def test_without_sockets(request):
            request.addfinalizer(pytest_socket.enable_socket)
            pytest_socket.disable_socket()
            cluster = request.getfixturevalue("kvraft_cluster")(3)
            assert cluster.kill_leader() != cluster.wait_leader()
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=5)

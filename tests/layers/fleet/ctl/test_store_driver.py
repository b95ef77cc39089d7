"""fleetctl on a store in this process, without any fleetd."""

from jepsen_like.cluster.members import free_ports, release_ports
from kvraft.layers.fleet import records
from kvraft.layers.fleet.ctl.store_driver import newest
from kvraft.layers.fleet.model import Machine
from kvraft.lib.versions import FLEET_VERSION
from tests.layers.fleet.ctl.fakes import run

KEYS = records.Keys()


def on_store(url, *words):
    """Run fleetctl on a store."""
    return run("--driver=etcd", f"--endpoint={url}", *words)


def test_a_unit_in_the_registry(kvraft_server, tmp_path):
    url, client = kvraft_server.url, kvraft_server.shared_client
    (tmp_path / "web.service").write_text("[Service]\nExecStart=/bin/sleep 9\n")
    (tmp_path / "web@.service").write_text("[Service]\nExecStart=/bin/sleep 9\n")
    assert on_store(url, "list-units") == (0, "UNIT\tMACHINE\tACTIVE\tSUB\n", "")

    machine = Machine("a" * 32, "10.0.0.1", {"role": "web"}, version="v9.1.0")
    client.set(KEYS.machine(machine.id), records.write_machine(machine))
    ran = on_store(url, "list-machines")
    assert ran.out.splitlines()[1:] == ["aaaaaaaa...\t10.0.0.1\trole=web"]
    assert f"fleetctl ({FLEET_VERSION}) is older than the latest registered" in ran.err
    assert "(v9.1.0)" in ran.err
    client.delete(KEYS.machine(machine.id))

    started = on_store(url, "start", "--no-block", f"{tmp_path}/web")
    assert started == (0, "Unit web.service inactive\nTriggered unit web.service start\n", "")
    assert client.get(KEYS.job("web.service", "target-state")).value == "launched"
    assert on_store(url, "cat", "web").out == "[Service]\nExecStart=/bin/sleep 9\n"
    assert on_store(url, "submit", f"{tmp_path}/web@").code == 0
    refused = on_store(url, "start", "web@")
    assert refused == (1, "", 'Error starting units: cannot activate template "web@.service"\n')
    assert on_store(url, "destroy", "web", "web@").out.count("Destroyed") == 2


def test_a_store_that_is_not_there():
    (port,) = free_ports(1)
    try:
        ran = on_store(f"http://127.0.0.1:{port}", "--request-timeout=0.5", "list-units")
    finally:
        release_ports([port])
    assert ran.code == 1
    assert ran.err.startswith("Error retrieving list of units from repository: ")


def test_newer_machines():
    assert newest([]) == ""
    assert newest(["0.11.7", FLEET_VERSION, "unknown", ""]) == ""
    assert newest(["1.0.1", "v1.10.0", "1.9.9"]) == "v1.10.0"

"""The drivers: responses of a fleetd, errors without one, and direct access to the store."""

import asyncio
import json
import ssl
from contextlib import closing

import pytest

from jepsen_like.cluster.members import free_ports, release_ports
from kvraft.layers.fleet import records
from kvraft.layers.fleet.ctl.api_driver import ApiDriver
from kvraft.layers.fleet.ctl.connect import connect
from kvraft.layers.fleet.ctl.driver import DriverError, NoFleetd
from kvraft.layers.fleet.ctl.store_driver import StoreDriver, newer_version
from kvraft.layers.fleet.ctl.table import GLOBAL_FLAGS, LEGACY_FLAGS
from kvraft.layers.fleet.model import DesiredState, Machine
from kvraft.layers.fleet.unit_file import parse
from kvraft.lib.cli.errors import TransportError
from kvraft.lib.cli.flags import parse as parse_flags
from kvraft.lib.cli.http import Transport
from kvraft.lib.cli.url import parse_url
from kvraft.lib.versions import FLEET_VERSION
from kvraft.testing import fakekeys
from kvraft.testing.fakekeys import Fault
from tests.layers.fleet.ctl.fakes import run, serving_once
from tests.layers.fleet.fleets import KEYS
from tests.support.scripted import Stub, http_response

UNIT = {
    "name": "web.service",
    "desiredState": "launched",
    "currentState": "launched",
    "machineID": "m1",
    "options": [{"section": "Service", "name": "ExecStart", "value": "/bin/true"}],
}


def driver_for(endpoint):
    args = [f"--endpoint={endpoint}", "--request-timeout=5"]
    return closing(connect(parse_flags((*GLOBAL_FLAGS, *LEGACY_FLAGS), args).flags, pytest.fail))


def test_list_fetches_all_pages():
    def page(request):
        assert request.target.startswith("/base/fleet/v1/units?alt=json")
        if "nextPageToken=more" in request.target:
            return http_response(200, {"units": [{**UNIT, "name": "a.service"}]})
        return http_response(200, {"units": [UNIT], "nextPageToken": "more"})

    with Stub(page) as stub, driver_for(f"{stub.url}/base/") as driver:
        units = driver.fleet("units").units
    assert sorted(units) == ["a.service", "web.service"]
    unit = units["web.service"]
    assert (unit.desired, unit.target, unit.started_by) == (DesiredState.LAUNCHED, "m1", "m1")
    assert unit.file == parse("[Service]\nExecStart=/bin/true\n")


def test_missing_unit_is_omitted_from_lookup_and_fails_destroy():
    rejection = {"error": {"code": 404, "message": "unit does not exist"}}

    def found(request):
        exists = "/units/web.service?" in request.target
        return http_response(200, UNIT) if exists else http_response(404, rejection)

    with Stub(found) as stub, driver_for(stub.url) as driver:
        assert list(driver.fleet("units", names=["no.service", "web.service"]).units) == [
            "web.service"
        ]
        with pytest.raises(DriverError, match="^googleapi: Error 404: unit does not exist$"):
            driver.destroy("no.service")


def test_create_and_set_metadata_send_expected_bodies():
    with Stub(lambda _request: http_response(204)) as stub, driver_for(stub.url) as driver:
        driver.create(
            "web.service", parse("[Service]\nExecStart=/bin/true\n"), DesiredState.INACTIVE
        )
        driver.set_metadata("m1", "role", "web")
        driver.set_metadata("m1", "role", None)
    created, added, removed = (json.loads(request.body) for request in stub.seen)
    assert created == {
        "name": "web.service",
        "desiredState": "inactive",
        "options": UNIT["options"],
    }
    path = "/m1/metadata/role"
    assert added == [{"op": "add", "path": path, "value": {"value": "web"}}]
    assert removed == [{"op": "remove", "path": path}]


@pytest.mark.parametrize(
    ("status", "body", "output"),
    [
        (404, "404 page not found\n", "googleapi: got HTTP response code 404 with body: 404 page"),
        (200, "<html>", "the response is not a JSON object"),
        (200, "[]", "the response is not a JSON object"),
        (503, '{"error":{"code":503,"message":"no etcd"}}', "googleapi: Error 503: no etcd"),
    ],
)
def test_unexpected_response_raises_driver_error(status, body, output):
    with (
        Stub(lambda _request: http_response(status, body)) as stub,
        driver_for(stub.url) as driver,
        pytest.raises(DriverError) as failed,
    ):
        driver.fleet("machines")
    assert str(failed.value).startswith(output)


def test_missing_socket_error_names_operation_and_fix(tmp_path):
    path = f"{tmp_path}/fleet.sock"
    output = (
        f"cannot connect to kvraft-fleetd: dial unix {path}: connect: no such file or directory; "
        "start the daemon with --api-listen, or set --endpoint to its address\n"
    )
    for args, prefix in (
        (["list-units"], "Error retrieving list of units from repository: "),
        (["list-machines"], "Error retrieving list of machines: "),
        (
            ["start", "s1"],
            "Error creating units: error retrieving Unit(s1.service) from Registry: ",
        ),
    ):
        assert run(f"--endpoint=unix://{path}", *args) == (1, "", prefix + output)


def test_permission_denied_on_socket_suggests_root():
    def rejected(_timeout_s):
        raise TransportError("dial unix /x: connect: permission denied", dialing=True)

    transport = Transport(ssl.create_default_context, 1.0, rejected)
    driver = ApiDriver(transport, parse_url("http://x"), "unix:///x", 1.0)
    with pytest.raises(NoFleetd, match="permission denied; run as root"):
        driver.fleet("machines")


def test_closed_connection_is_reported_as_no_response(tmp_path):
    endpoint = f"unix://{tmp_path}/fleet.sock"
    with serving_once(f"{tmp_path}/fleet.sock", b""):
        result = run(f"--endpoint={endpoint}", "list-units")
    output = f"no response from kvraft-fleetd at {endpoint}: EOF\n"
    assert result.err == "Error retrieving list of units from repository: " + output


def fleetd_error(message):
    return http_response(503, {"error": {"code": 503, "message": message}})


@pytest.mark.parametrize(
    ("response", "may_take_effect"),
    [
        (None, True),
        (fleetd_error("no etcd; the change may have been made"), True),
        (fleetd_error("no etcd"), False),
    ],
)
def test_unknown_outcome_says_to_check_the_unit(response, may_take_effect):
    with (
        Stub(lambda _request: response) as stub,
        driver_for(stub.url) as driver,
        pytest.raises(DriverError) as failed,
    ):
        driver.set_desired_state("web.service", DesiredState.LOADED)
    assert ("check the unit" in str(failed.value)) == may_take_effect


@pytest.mark.parametrize(("fault", "may_take_effect"), [(Fault.LATE, True), (Fault.REFUSED, False)])
def test_unknown_outcome_at_the_store_says_to_check_the_unit(monkeypatch, fault, may_take_effect):
    monkeypatch.setattr(fakekeys, "CALLER_TIMEOUT_S", 0)
    store = fakekeys.FakeKeys({1: fault})
    store.put("set", KEYS.job("web.service", "object"), "{}", None)
    store.close = lambda: asyncio.sleep(0)
    with (
        closing(StoreDriver(store, KEYS, pytest.fail)) as driver,
        pytest.raises(DriverError) as failed,
    ):
        driver.destroy("web.service")
    assert ("check the unit" in str(failed.value)) == may_take_effect


@pytest.mark.parametrize(
    ("args", "output"),
    [
        (["--endpoint=foo"], "URL scheme undefined"),
        (["--endpoint=unix://var/run/x"], 'unable to connect to host "var" with scheme "unix"'),
        (["--driver=foo"], 'unrecognized driver "foo"'),
        (["--driver=etcd", "--endpoint=http://127.0.0.1:0", "--ca-file=/none"], "/none"),
    ],
)
def test_invalid_connection_options_fail_client_initialization(args, output):
    result = run(*args, "list-units")
    assert (result.code, result.out) == (1, "")
    assert result.err.startswith("Unable to initialize client: ")
    assert output in result.err


# --- fleetctl on a store in this process, without any fleetd --------------------------------------


def on_store(url, *args):
    """Run fleetctl on a store."""
    return run("--driver=etcd", f"--endpoint={url}", *args)


def test_etcd_driver_manages_units_directly_in_registry(kvraft_server, tmp_path):
    url, client = kvraft_server.url, kvraft_server.shared_client
    (tmp_path / "web.service").write_text("[Service]\nExecStart=/bin/sleep 9\n")
    (tmp_path / "web@.service").write_text("[Service]\nExecStart=/bin/sleep 9\n")
    assert on_store(url, "list-units") == (0, "UNIT\tMACHINE\tACTIVE\tSUB\n", "")

    machine = Machine("a" * 32, "10.0.0.1", {"role": "web"}, version="v9.1.0")
    client.set(KEYS.machine(machine.id), records.encode_machine(machine))
    result = on_store(url, "list-machines")
    assert result.out.splitlines()[1:] == ["aaaaaaaa...\t10.0.0.1\trole=web"]
    assert f"fleetctl ({FLEET_VERSION}) is older than the latest registered" in result.err
    assert "(v9.1.0)" in result.err
    client.delete(KEYS.machine(machine.id))

    started = on_store(url, "start", "--no-block", f"{tmp_path}/web")
    assert started == (0, "Unit web.service inactive\nTriggered unit web.service start\n", "")
    assert client.get(KEYS.job("web.service", "target-state")).value == "launched"
    assert on_store(url, "cat", "web").out == "[Service]\nExecStart=/bin/sleep 9\n"
    assert on_store(url, "submit", f"{tmp_path}/web@").code == 0
    rejected = on_store(url, "start", "web@")
    assert rejected == (1, "", 'Error starting units: cannot activate template "web@.service"\n')
    assert on_store(url, "destroy", "web", "web@").out.count("Destroyed") == 2


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_endpoint_without_a_scheme_uses_http(kvraft_server, host):
    endpoint = kvraft_server.url.replace("http://127.0.0.1", host)
    assert on_store(f"{endpoint},{endpoint}", "list-units").code == 0
    assert run(f"--endpoint={endpoint}", "list-units").err == (
        run(f"--endpoint=http://{endpoint}", "list-units").err
    )


def test_etcd_driver_reports_unreachable_store():
    (port,) = free_ports(1)
    try:
        result = on_store(f"http://127.0.0.1:{port}", "--request-timeout=0.5", "list-units")
    finally:
        release_ports([port])
    assert result.code == 1
    assert result.err.startswith("Error retrieving list of units from repository: ")


def test_newer_version_returns_highest_version_above_own():
    assert newer_version([]) == ""
    assert newer_version(["0.11.7", FLEET_VERSION, "unknown", ""]) == ""
    assert newer_version(["1.0.1", "v1.10.0", "1.9.9"]) == "v1.10.0"

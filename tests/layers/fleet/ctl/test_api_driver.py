"""Answers of a fleetd, and errors without one."""

import json
import ssl
from contextlib import closing

import pytest

from kvraft.layers.fleet.ctl.api_driver import ApiDriver
from kvraft.layers.fleet.ctl.connect import connect
from kvraft.layers.fleet.ctl.driver import DriverError, NoFleetd
from kvraft.layers.fleet.ctl.table import GLOBAL_FLAGS, OLD_FLAGS
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.unit_file import parse
from kvraft.lib.cli.errors import TransportError
from kvraft.lib.cli.flags import parse as parse_flags
from kvraft.lib.cli.http import Transport
from kvraft.lib.cli.url import parse_url
from tests.layers.fleet.ctl.fakes import run, serving_once
from tests.support.scripted import Stub, answer

UNIT = {
    "name": "web.service",
    "desiredState": "launched",
    "currentState": "launched",
    "machineID": "m1",
    "options": [{"section": "Service", "name": "ExecStart", "value": "/bin/true"}],
}


def at(endpoint):
    words = [f"--endpoint={endpoint}", "--request-timeout=5"]
    return closing(connect(parse_flags((*GLOBAL_FLAGS, *OLD_FLAGS), words).flags, pytest.fail))


def test_all_pages_of_a_list():
    def page(asked):
        assert asked.target.startswith("/base/fleet/v1/units?alt=json")
        if "nextPageToken=more" in asked.target:
            return answer(200, {"units": [{**UNIT, "name": "a.service"}]})
        return answer(200, {"units": [UNIT], "nextPageToken": "more"})

    with Stub(page) as stub, at(f"{stub.url}/base/") as driver:
        units = driver.fleet("units").units
    assert sorted(units) == ["a.service", "web.service"]
    unit = units["web.service"]
    assert (unit.desired, unit.target, unit.started_by) == (DesiredState.LAUNCHED, "m1", "m1")
    assert unit.file == parse("[Service]\nExecStart=/bin/true\n")


def test_one_unit_and_one_that_does_not_exist():
    refusal = {"error": {"code": 404, "message": "unit does not exist"}}

    def found(asked):
        there = "/units/web.service?" in asked.target
        return answer(200, UNIT) if there else answer(404, refusal)

    with Stub(found) as stub, at(stub.url) as driver:
        assert list(driver.fleet("units", names=["no.service", "web.service"]).units) == [
            "web.service"
        ]
        with pytest.raises(DriverError, match="^googleapi: Error 404: unit does not exist$"):
            driver.destroy("no.service")


def test_requests_that_change_units():
    with Stub(lambda _asked: answer(204)) as stub, at(stub.url) as driver:
        driver.create(
            "web.service", parse("[Service]\nExecStart=/bin/true\n"), DesiredState.INACTIVE
        )
        driver.set_metadata("m1", "role", "web")
        driver.set_metadata("m1", "role", None)
    created, given, taken = (json.loads(asked.body) for asked in stub.seen)
    assert created == {
        "name": "web.service",
        "desiredState": "inactive",
        "options": UNIT["options"],
    }
    path = "/m1/metadata/role"
    assert given == [{"op": "add", "path": path, "value": {"value": "web"}}]
    assert taken == [{"op": "remove", "path": path}]


@pytest.mark.parametrize(
    ("status", "body", "said"),
    [
        (404, "404 page not found\n", "googleapi: got HTTP response code 404 with body: 404 page"),
        (200, "<html>", "the answer is not that of a fleetd"),
        (200, "[]", "the answer is not that of a fleetd"),
        (503, '{"error":{"code":503,"message":"no etcd"}}', "googleapi: Error 503: no etcd"),
    ],
)
def test_an_answer_that_is_none(status, body, said):
    with (
        Stub(lambda _asked: answer(status, body)) as stub,
        at(stub.url) as driver,
        pytest.raises(DriverError) as failed,
    ):
        driver.fleet("machines")
    assert str(failed.value).startswith(said)


def test_a_socket_that_is_not_there(tmp_path):
    path = f"{tmp_path}/fleet.sock"
    said = (
        f"no kvraft-fleetd answers: dial unix {path}: connect: no such file or directory; "
        "start one there with --api-listen, or say with --endpoint where one is\n"
    )
    for words, doing in (
        (["list-units"], "Error retrieving list of units from repository: "),
        (["list-machines"], "Error retrieving list of machines: "),
        (
            ["start", "s1"],
            "Error creating units: error retrieving Unit(s1.service) from Registry: ",
        ),
    ):
        assert run(f"--endpoint=unix://{path}", *words) == (1, "", doing + said)


def test_a_socket_of_another_user():
    def refused(_timeout_s):
        raise TransportError("dial unix /x: connect: permission denied", dialing=True)

    transport = Transport(ssl.create_default_context, 1.0, refused)
    driver = ApiDriver(transport, parse_url("http://x"), "unix:///x", 1.0)
    with pytest.raises(NoFleetd, match="permission denied; it may be there for root"):
        driver.fleet("machines")


def test_a_fleetd_that_hangs_up(tmp_path):
    endpoint = f"unix://{tmp_path}/fleet.sock"
    with serving_once(f"{tmp_path}/fleet.sock", b""):
        ran = run(f"--endpoint={endpoint}", "list-units")
    said = f"no answer from the kvraft-fleetd at {endpoint}: EOF\n"
    assert ran.err == "Error retrieving list of units from repository: " + said


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--endpoint=foo"], "URL scheme undefined"),
        (["--endpoint=unix://var/run/x"], 'unable to connect to host "var" with scheme "unix"'),
        (["--driver=foo"], 'unrecognized driver "foo"'),
        (["--driver=etcd", "--endpoint=http://127.0.0.1:0", "--ca-file=/none"], "/none"),
    ],
)
def test_options_that_name_no_fleet(words, said):
    ran = run(*words, "list-units")
    assert (ran.code, ran.out) == (1, "")
    assert ran.err.startswith("Unable to initialize client: ")
    assert said in ran.err

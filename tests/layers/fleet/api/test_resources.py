"""The fleet v1 API: the response and the registry changes for each request."""

import hashlib
import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.layers.fleet.api.documents import (
    PageError,
    decode_page_token,
    encode_page_token,
    paginate,
)
from kvraft.layers.fleet.api.resources import (
    ApiRequest,
    ApiResponse,
    Destroy,
    SetDesiredState,
    SetMetadata,
    Submit,
    handle,
)
from kvraft.layers.fleet.model import DesiredState, Fleet, Machine
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.fleets import NOTHING, a_fleet, a_state, a_unit

ONE = "0682a8f2b6f04ae5a1bbdc6ce4a49a65"
TWO = "72bda15890c14ee89b15214c1b87d71f"
SLEEPER = parse("[Unit]\nDescription=via api\n[Service]\nExecStart=/bin/sleep 3000\n")
EVERYWHERE = parse("[Service]\nExecStart=/bin/true\n[X-Fleet]\nGlobal=true\n")
FLEET = a_fleet(
    Machine(TWO, "192.168.0.11", {"role": "worker"}, {"GRPC": False}, "1.0.0"),
    Machine(ONE, "192.168.0.10"),
    a_unit("web.service", SLEEPER, target=TWO, started_by=TWO),
    a_unit("all.service", EVERYWHERE),
    a_unit("idle.service", SLEEPER, desired=DesiredState.INACTIVE),
    a_unit("tt@.service", SLEEPER, desired=DesiredState.INACTIVE),
    a_state("web.service", TWO, SLEEPER),
    a_state("all.service", TWO, EVERYWHERE),
    a_state("all.service", ONE, EVERYWHERE),
)
SLEEPER_OPTIONS = (
    '[{"name":"Description","section":"Unit","value":"via api"},'
    '{"name":"ExecStart","section":"Service","value":"/bin/sleep 3000"}]'
)


def send(line, body="", fleet=FLEET, limit=100, content_types=("application/json",)):
    """Handle a request such as `GET /state?unitName=a`; the default root is `/fleet/v1`."""
    method, _, target = line.partition(" ")
    path, _, query = target.partition("?")
    if not path.startswith(("/fleet", "/v1-alpha", "//")):
        path = "/fleet/v1" + path
    pairs = [pair.partition("=") for pair in query.split("&") if pair]
    values = {name: [value for key, _, value in pairs if key == name] for name, _, _ in pairs}
    request = ApiRequest(method, path.replace("//", "/", 1), values, content_types, body.encode())
    return handle(fleet, request, limit)


def rejection(status, message):
    text = json.dumps({"error": {"code": status, "message": message}}, separators=(",", ":"))
    return ApiResponse(status, text)


@pytest.mark.parametrize("root", ["/fleet/v1", "/v1-alpha"])
def test_get_machines_lists_machines_under_both_roots(root):
    assert send(f"GET {root}/machines") == ApiResponse(
        200,
        f'{{"machines":[{{"id":"{ONE}","primaryIP":"192.168.0.10"}},'
        f'{{"id":"{TWO}","metadata":{{"role":"worker"}},"primaryIP":"192.168.0.11"}}]}}',
    )


def test_get_unit_returns_state_machine_and_options():
    assert send("GET /units/web.service") == ApiResponse(
        200,
        f'{{"currentState":"launched","desiredState":"launched","machineID":"{TWO}",'
        f'"name":"web.service","options":{SLEEPER_OPTIONS}}}',
    )


def test_a_global_unit_has_neither_machine_nor_state():
    found = json.loads(send("GET /units/all.service").body)
    assert list(found) == ["desiredState", "name", "options"]


def test_units_are_listed_by_name():
    units = json.loads(send("GET /units").body)["units"]
    names = [unit["name"] for unit in units]
    assert names == ["all.service", "idle.service", "tt@.service", "web.service"]


def test_get_state_returns_systemd_states():
    assert send("GET /state/web.service") == ApiResponse(
        200,
        f'{{"hash":"{SLEEPER.hash}","machineID":"{TWO}","name":"web.service",'
        '"systemdActiveState":"active","systemdLoadState":"loaded","systemdSubState":"running"}',
    )


@pytest.mark.parametrize(
    ("query", "found"),
    [
        ("", ["all 0682", "all 72bd", "web 72bd"]),
        (f"?machineID={TWO}", ["all 72bd", "web 72bd"]),
        ("?unitName=all.service", ["all 0682", "all 72bd"]),
        (f"?unitName=all.service&machineID={ONE}", ["all 0682"]),
        ("?unitName=&machineID=", ["all 0682", "all 72bd", "web 72bd"]),
    ],
)
def test_states_are_filtered_by_unit_and_machine(query, found):
    states = json.loads(send(f"GET /state{query}").body)["states"]
    assert [f"{state['name'][:3]} {state['machineID'][:4]}" for state in states] == found


@pytest.mark.parametrize("path", ["/units", "/state", "/machines", "/state?machineID=nosuch"])
def test_listing_an_empty_fleet_returns_an_empty_json_object(path):
    assert send(f"GET {path}", fleet=Fleet()) == ApiResponse(200, "{}")


def test_full_page_includes_next_page_token():
    page = json.loads(send("GET /units", limit=3).body)
    assert len(page["units"]) == 3
    page = json.loads(send(f"GET /units?nextPageToken={page['nextPageToken']}", limit=3).body)
    assert [unit["name"] for unit in page["units"]] == ["web.service"]
    assert "nextPageToken" not in page


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [
        ("GET /units/nosuch.service", 404, "unit does not exist"),
        ("DELETE /units/nosuch.service", 404, "unit does not exist"),
        ("GET /state/nosuch.service", 404, "unit state does not exist"),
        ("POST /units", 405, "only GET supported against this resource"),
        ("POST /units/a.service", 405, "only GET, PUT and DELETE supported against this resource"),
        ("POST /state", 405, "only GET supported against this resource"),
        ("DELETE /machines", 405, "only GET and PATCH supported against this resource"),
        ("PUT /discovery", 400, "only HTTP GET supported against this resource"),
        ("GET /discovery.json", 404, ""),
        ("GET /fleet/v1", 405, ""),
        ("GET /fleet/v1/", 404, ""),
        ("GET //", 405, ""),
        ("GET //else", 404, ""),
        ("GET /fleet/v12/units", 404, ""),
        ("GET /units/", 404, ""),
        ("GET /units/a.service/b", 404, ""),
        ("GET /units?nextPageToken=!", 400, "illegal base64 data at input byte 0"),
    ],
)
def test_invalid_request_returns_fleet_error(line, status, message):
    assert send(line) == rejection(status, message)


# --- PUT ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "body", "status", "change"),
    [
        (
            "new.service",
            f'{{"desiredState":"launched","options":{SLEEPER_OPTIONS}}}',
            201,
            Submit("new.service", SLEEPER, DesiredState.LAUNCHED),
        ),
        (
            "new.service",
            f'{{"name":"new.service","options":{SLEEPER_OPTIONS}}}',
            201,
            Submit("new.service", SLEEPER, DesiredState.INACTIVE),
        ),
        (
            "web.service",
            '{"options":[{"section":"Service","name":"ExecStart","value":"/bin/true"}]}',
            201,
            Submit("web.service", NOTHING, DesiredState.INACTIVE),
        ),
        (
            "web.service",
            f'{{"desiredState":"loaded","options":{SLEEPER_OPTIONS}}}',
            204,
            SetDesiredState("web.service", DesiredState.LOADED),
        ),
        (
            "web.service",
            '{"desiredState":"loaded"}',
            204,
            SetDesiredState("web.service", DesiredState.LOADED),
        ),
        (
            "web.service",
            '{"DesiredState":"loaded"}',
            204,
            SetDesiredState("web.service", DesiredState.LOADED),
        ),
        (
            "tt@.service",
            '{"desiredState":"inactive"}',
            204,
            SetDesiredState("tt@.service", DesiredState.INACTIVE),
        ),
        (
            "t2@.service",
            f'{{"desiredState":"launched","options":{SLEEPER_OPTIONS}}}',
            201,
            Submit("t2@.service", SLEEPER, DesiredState.LAUNCHED),
        ),
    ],
)
def test_units_are_submitted_replaced_and_started(name, body, status, change):
    assert send(f"PUT /units/{name}", body) == ApiResponse(status, "", (change,))


def options(*lines):
    names = ("section", "name", "value")
    return json.dumps(
        {"options": [dict(zip(names, line.split("|"), strict=True)) for line in lines]}
    )


@pytest.mark.parametrize(
    ("name", "body", "status", "message"),
    [
        (
            "api1.service",
            '{"name":"x.service"}',
            400,
            'name in URL "api1.service" differs from unit name in request body "x.service"',
        ),
        ("nodot", options("Service|ExecStart|/bin/true"), 400, 'unit name must contain "."'),
        ("a b.service", "{}", 400, "invalid character ' ' in unit name"),
        (
            "api2.service",
            '{"desiredState":"launched"}',
            409,
            "unit does not exist and options field empty",
        ),
        (
            "api2.service",
            options("X-Fleet|MachineID|a", "X-Fleet|Global|true"),
            400,
            "MachineID cannot be used with Global",
        ),
        (
            "api2.service",
            options("Service|ExecStart|a\nb=c"),
            400,
            'option cannot be written to a unit file: "ExecStart=a\\nb=c"',
        ),
        ("web.service", "{}", 409, "must provide DesiredState to update existing unit"),
        ("web.service", '{"desiredState":"bogus"}', 400, 'invalid value "bogus" for JobState'),
        (
            "tt@.service",
            '{"desiredState":"launched"}',
            400,
            'cannot activate template "tt@.service"',
        ),
    ],
)
def test_put_rejects_invalid_unit(name, body, status, message):
    assert send(f"PUT /units/{name}", body) == rejection(status, message)


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("{bad", "invalid character 'b' looking for beginning of object key string"),
        ("", "EOF"),
        ('{"name":', "unexpected end of JSON input"),
        (
            "[" * 10_000 + "]" * 10_000,
            "the JSON is nested too deeply, or contains a number that is too long",
        ),
        ("[]", "json: cannot unmarshal array into Go value of type Unit"),
        (
            '{"name":1}',
            "json: cannot unmarshal number into Go struct field Unit.name of type string",
        ),
        (
            '{"options":{}}',
            "json: cannot unmarshal object into Go struct field Unit.options of type []options",
        ),
    ],
)
def test_undecodable_body_returns_400(body, reason):
    found = send("PUT /units/api2.service", body)
    assert found == rejection(400, f"unable to decode body: {reason}")


def test_put_replaces_a_lone_surrogate_in_unit_options():
    body = options("Service|ExecStart|/bin/echo \ud800")
    (change,) = send("PUT /units/new.service", body).changes
    assert change.file.values("Service", "ExecStart") == ["/bin/echo \ufffd"]


@pytest.mark.parametrize(
    ("content_types", "message"),
    [
        ([], "expected 1 Content-Type, got 0"),
        (["application/json"] * 2, "expected 1 Content-Type, got 2"),
        (["application/x-www-form-urlencoded"], "only acceptable Content-Type is application/json"),
    ],
)
def test_put_requires_json_content_type(content_types, message):
    found = send("PUT /units/api2.service", "{}", content_types=content_types)
    assert found == rejection(415, message)


def test_content_type_may_include_charset():
    found = send(
        "PUT /units/web.service",
        '{"desiredState":"loaded"}',
        content_types=["application/JSON; charset=utf-8"],
    )
    assert found.status == 204


# --- DELETE, PATCH and discovery ------------------------------------------------------------------


def test_delete_destroys_the_unit_and_returns_204():
    assert send("DELETE /units/web.service") == ApiResponse(204, "", (Destroy("web.service"),))


def test_a_unit_with_an_unknown_desired_state_can_be_seen_and_repaired():
    fleet = a_fleet(a_unit("odd.service", desired=None))
    assert "desiredState" not in json.loads(send("GET /units/odd.service", fleet=fleet).body)
    found = send("PUT /units/odd.service", '{"desiredState":"loaded"}', fleet=fleet)
    assert found.changes == (SetDesiredState("odd.service", DesiredState.LOADED),)


def test_patch_adds_replaces_and_removes_machine_metadata():
    body = (
        f'[{{"op":"add","path":"/{TWO}/metadata/region","value":{{"value":"us-east-1"}}}},'
        '{"op":"replace","path":"/away/metadata/a.b-c_D","value":{"value":"x"}},'
        f'{{"op":"remove","path":"/{TWO}/metadata/role"}}]'
    )
    assert send("PATCH /machines", body, content_types=["text/plain"]) == ApiResponse(
        204,
        "",
        (
            SetMetadata(TWO, "region", "us-east-1"),
            SetMetadata("away", "a.b-c_D", "x"),
            SetMetadata(TWO, "role", None),
        ),
    )


@pytest.mark.parametrize(
    ("operation", "message"),
    [
        ('{"op":"move"}', "invalid op: expect add, remove, or replace"),
        ('{"op":"remove","path":"/a/metadata/b/c"}', "machine metadata path invalid"),
        ('{"op":"remove","path":"/a/metadata/b c"}', "machine metadata path invalid"),
        ('{"op":"remove","path":"/../metadata/b"}', "machine metadata path invalid"),
        ('{"op":"remove","path":"/a/metadata/.."}', "machine metadata path invalid"),
        ('{"op":"add","path":"/a/metadata/b"}', "invalid value: add and replace require a value"),
        (
            '{"op":"add","path":"/a/metadata/b","value":"x"}',
            "json: cannot unmarshal string into Go value of type machineMetadataOp.value",
        ),
    ],
)
def test_one_invalid_operation_rejects_whole_patch(operation, message):
    body = f'[{{"op":"remove","path":"/a/metadata/b"}},{operation}]'
    assert send("PATCH /machines", body) == rejection(400, message)


def test_discovery_document_is_identical_to_fleetd_1_0_0():
    document = send("GET /discovery").body
    digest = hashlib.md5(document.encode(), usedforsecurity=False).hexdigest()
    assert digest == "a1cf38cd57f39ef78909990abaf0bd13"


# --- Arbitrary JSON bodies ------------------------------------------------------------------------

WORDS = st.sampled_from(
    ["name", "options", "section", "value", "desiredState", "op", "path", "launched", "remove"]
)
SCALARS = st.none() | st.booleans() | st.integers() | WORDS
DOCUMENTS = st.recursive(
    SCALARS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(WORDS, inner, max_size=4),
    max_leaves=5,
)


@pytest.mark.ci
@settings(max_examples=50)
@given(
    DOCUMENTS,
    st.sampled_from(["PUT /units/web.service", "PUT /units/x.service", "PATCH /machines"]),
)
def test_any_document_gets_a_response_and_rejected_ones_change_nothing(document, line):
    api_response = send(line, json.dumps(document))
    assert api_response.status in (201, 204, 400, 409)
    if api_response.status >= 400:
        assert api_response.changes == ()
        assert json.loads(api_response.body)["error"]["code"] == api_response.status


# --- Pagination -----------------------------------------------------------------------------------


def test_page_token_encodes_limit_and_page():
    assert encode_page_token(2, 100) == "ZAACAA=="
    for tokens, page in ((["ZAACAA=="], 2), ([""], 1), ([], 1)):
        assert decode_page_token(tokens, 100) == page


@pytest.mark.parametrize(
    ("tokens", "reason"),
    [
        (["ZAACAA==", "ZAACAA=="], "too many values for page token"),
        ([encode_page_token(2, 50)], "token limit must be 100"),
        ([encode_page_token(0, 100)], "token page must be greater than zero"),
        (["!"], "illegal base64 data at input byte 0"),
        (["ZAA!AA=="], "illegal base64 data at input byte 3"),
        (["ZAACA"], "illegal base64 data at input byte 4"),
        (["ZAACé"], "illegal base64 data at input byte 4"),
        (["ZAA="], "unexpected EOF"),
    ],
)
def test_invalid_page_token_is_rejected(tokens, reason):
    with pytest.raises(PageError) as error:
        decode_page_token(tokens, 100)
    assert str(error.value) == reason


@pytest.mark.parametrize(
    ("count", "sizes"),
    [(0, [0]), (9, [9]), (10, [10, 0]), (25, [10, 10, 5]), (30, [10, 10, 10, 0])],
)
def test_pagination_returns_each_entry_once(count, sizes):
    pages, token = [], ""
    while not pages or token:
        page, token = paginate(range(count), decode_page_token([token], 10), 10)
        pages.append(list(page))
    assert [len(page) for page in pages] == sizes
    assert sum(pages, []) == list(range(count))


def test_pagination_stops_at_maximum_page_number():
    assert paginate(range(0x10000), 0xFFFF, 1) == (range(0xFFFE, 0xFFFF), "")

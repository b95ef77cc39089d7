"""The routes of the web UI, which change no response for other clients."""

import json
import re

import pytest

from kvraft.core.store.view import PREVIEW_BYTES
from kvraft.lib.http.guards import Guards
from kvraft.server.webui.routes import MAX_FIELDS, MAX_TEXT_BYTES, _load_files, add_web_ui
from tests.server.api.protected import basic, protect, put_user
from tests.server.api.wire import Wire
from tests.support.raw_http import put, request

BROWSER = b"Accept: text/html,application/xhtml+xml;q=0.9,*/*;q=0.8"
# This is about twice the size of the UI. It only has to catch a stray file, such as an image.
MAX_SIZE = 400_000


def wire(mode: str) -> Wire:
    wire = Wire(Guards())
    add_web_ui(wire.port, mode)
    return wire


def test_browsers_get_the_ui_and_other_clients_see_no_change() -> None:
    read = wire("read")
    page = read.request(b"GET", b"/", None, BROWSER)
    assert (page.status, page.headers[b"Content-Type"]) == (200, b"text/html; charset=utf-8")
    assert b'data-mode="read"' in page.body
    assert b"default-src 'self'" in page.headers[b"Content-Security-Policy"]
    assert read.request(b"GET", b"/ui/").body == page.body
    assert read.request(b"GET", b"/mod/dashboard/", None, BROWSER).body == page.body
    plain = Wire()
    for target in (b"/", b"/nothing", b"/ui", b"/mod/dashboard/"):
        for method in (b"GET", b"POST", b"PUT"):
            sent = request(method, target)
            with_ui, without_ui = (
                re.sub(rb"\r\nDate: [^\r]*", b"", each.client().round_trip(sent))
                for each in (read, plain)
            )
            assert with_ui == without_ui
    assert read.request(b"GET", b"/nothing", None, BROWSER).status == 404


def test_browsers_get_404_if_the_ui_is_off() -> None:
    assert wire("off").request(b"GET", b"/", None, BROWSER).status == 404
    assert wire("off").request(b"GET", b"/ui/").status == 404


def test_all_files_are_served_and_small() -> None:
    read = wire("read")
    for name in _load_files():
        file = read.request(b"GET", b"/ui/" + name.encode())
        assert file.status == 200
        assert file.headers[b"X-Content-Type-Options"] == b"nosniff"
    assert sum(map(len, _load_files().values())) < MAX_SIZE
    assert read.request(b"GET", b"/ui/../routes.py").status == 301
    assert read.request(b"GET", b"/ui/%2e%2e/routes.py").status in (301, 404)


def test_names_are_listed_with_the_store_index() -> None:
    read = wire("read")
    read.client().round_trip(put(b"/v2/keys/a%20b/c", b"value=1"))
    found = read.request(b"GET", b"/ui/names/a%20b/")
    assert json.loads(found.body)["names"] == [["c", False, 1]]
    assert found.headers[b"Cache-Control"] == b"no-store"
    assert found.headers[b"X-Etcd-Index"] == b"%d" % read.service.store.index
    assert (
        json.loads(read.request(b"GET", b"/ui/names/?recursive=1&text=B%2FC&limit=5").body)["count"]
        == 1
    )
    assert json.loads(read.request(b"GET", b"/ui/names/?limit=1").body)["complete"]


def test_detailed_listing_includes_value_preview_index_and_ttl() -> None:
    read = wire("read")
    read.client().round_trip(put(b"/v2/keys/a", b"ttl=50&value=%22" + b"x" * 500))
    first = read.service.store.index
    read.client().round_trip(put(b"/v2/keys/d/b", b"value=1"))
    assert json.loads(read.request(b"GET", b"/ui/names/?details=1").body)["names"] == [
        ["a", False, 501, '"' + "x" * (PREVIEW_BYTES - 1), first, 50],
        ["d", True, 1, "", first + 1, 0],
    ]


def test_login_checks_the_password_regardless_of_permissions() -> None:
    edit = wire("edit")
    protect(edit.service)
    put_user(edit.service, "alice")
    for header, known in (
        (basic("alice:p"), b"true"),
        (basic("root:wrong"), b"false"),
        (basic("nobody:p"), b"false"),
        (b"Authorization: Bearer x", b"false"),
        (b"X-Nothing: 1", b"false"),
    ):
        response = edit.request(b"GET", b"/ui/login", None, header)
        assert (response.status, response.body.strip()) == (200, known)


@pytest.mark.parametrize(
    ("target", "status", "code"),
    [
        (b"/ui/names/nowhere/", 404, 100),
        (b"/ui/names/a/", 400, 104),
        (b"/ui/names/?limit=many", 400, 210),
        (b"/ui/names/?limit=-1", 400, 210),
        (b"/ui/names/?" + b"a=1&" * (MAX_FIELDS + 1), 400, 210),
        (b"/ui/names/?text=" + b"a" * (MAX_TEXT_BYTES + 1), 400, 210),
    ],
)
def test_invalid_names_request_is_rejected(target: bytes, status: int, code: int) -> None:
    read = wire("read")
    read.client().round_trip(put(b"/v2/keys/a", b"value=1"))
    rejected = read.request(b"GET", target)
    assert (rejected.status, json.loads(rejected.body)["errorCode"]) == (status, code)


@pytest.mark.parametrize(
    ("mode", "referer", "status"),
    [
        ("read", b"http://127.0.0.1:2379/ui/", 403),
        ("read", b"http://127.0.0.1:2379/ui/?a", 403),
        ("read", b"http://127.0.0.1:2379/", 201),  # another page, which a proxy serves there
        ("read", None, 201),
        ("edit", b"http://127.0.0.1:2379/ui/", 201),
        ("off", b"http://127.0.0.1:2379/ui/", 201),
    ],
)
def test_read_mode_rejects_only_writes_from_the_ui(
    mode: str, referer: bytes | None, status: int
) -> None:
    headers = [b"Origin: http://127.0.0.1:2379"]
    if referer is not None:
        headers.append(b"Referer: " + referer)
    sent = request(b"PUT", b"/v2/keys/a", b"value=1", *headers, host=b"Host: 127.0.0.1:2379\r\n")
    assert wire(mode).client().request(sent).status == status

"""Export, import, rename and copy in the web UI."""

import hashlib
import json
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft.client.errors import KeyNotFound
from kvraft_cli.mirror.export_file import ExportHeader, KeyRecord, encode
from tests.cli.conftest import Ran, kvraftctl
from tests.server.webui.conftest import (
    choose_action,
    choose_file,
    click,
    go_to,
    hold,
    lose_response,
    open_key,
    preview,
    row,
    values,
    write_export,
)

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


def ctl(cluster, *words) -> Ran:
    """Run kvraftctl in another thread, because Playwright's event loop occupies this one."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(kvraftctl, "--endpoints", cluster.urls[0], *words).result()


def rename(page, to, expected):
    """Rename the selected key, check the preview, and confirm."""
    choose_action(page, "Rename or copy")
    preview(page, to)
    expect(page.get_by_role("dialog")).to_contain_text(expected)
    click(page, "Write")


def fill(client):
    client.set("/app/colour", 'green "ü"\r\n<b>\u2028')
    client.set("/app/size", "7", ttl=5000)
    client.make_dir("/app/empty")
    client.set("/app/deep/er", "")


def subtree(client, key):
    nodes = client.get(key, recursive=True, sorted=True).node.walk()
    return [(node.key.removeprefix(key), node.dir, node.value or None) for node in nodes]


def exists(client, key):
    try:
        client.get(key)
    except KeyNotFound:
        return False
    return True


@pytest.mark.slow
def test_sha256_digest_matches_hashlib(page, seed):
    rng = random.Random(seed)
    texts = [
        "".join(rng.choices("ab ü€😀\n", k=length))
        for length in (*range(130), rng.randrange(10_000))
    ]
    script = "async (texts) => texts.map((await import('/ui/digest.js')).sha256)"
    wanted = [hashlib.sha256(text.encode()).hexdigest() for text in texts]
    assert page.evaluate(script, texts) == wanted, f"seed {seed}"


def test_exported_directory_can_be_imported_by_kvraftctl(page, cluster, tmp_path):
    client = cluster.client()
    fill(client)
    open_key(page, "app/")
    with page.expect_download() as download:
        choose_action(page, "Export")
    assert download.value.suggested_filename == "app.json"
    path = tmp_path / "app.json"
    download.value.save_as(path)
    ran = ctl(cluster, "import-json", "--to", "/copy", str(path))
    assert (ran.code, ran.err) == (0, "imported: 6 keys written\n")
    assert subtree(client, "/copy") == subtree(client, "/app")
    assert 0 < client.get("/copy/size").node.ttl <= 5000
    for text in reformatted(path.read_text()):
        path.write_text(text)
        assert ctl(cluster, "import-json", "--dry-run", str(path)).code == 0


def reformatted(text):
    """An export as `jq .`, `jq -Sa .`, `jq -s .`, `jq -sc .` and `jq -cj .` print it."""
    documents = [json.loads(line) for line in text.split("\n") if line]
    return [
        "\n".join(json.dumps(each, indent=2, ensure_ascii=False) for each in documents),
        "\n".join(json.dumps(each, indent=2, sort_keys=True) for each in documents),
        json.dumps(documents, indent=2),
        json.dumps(documents),
        "".join(map(json.dumps, documents)),
    ]


@pytest.mark.parametrize("time_s", [1795289388.0, 1795289388.125])
def test_a_reformatted_export_is_read_as_unchanged(page, time_s):
    values = ['}{ "] \\', "ü😀\x7f\x85\u2028\0\n"]
    records = [KeyRecord(f"/{number}", value) for number, value in enumerate(values)]
    records += [KeyRecord("/_d", None, 5, "2026-11-21T20:29:46Z", 3, 2)]
    header = ExportHeader("/", ("/_d",), 3, time_s, "2.3.8", "kvraftctl")
    text = b"".join(encode(header, records)).decode()
    script = """async (text) => {
        const { decode } = await import("/ui/exported.js");
        const { nodes, isChanged } = decode(new TextEncoder().encode(text));
        return [nodes.map((node) => node.value ?? null), isChanged];
    }"""
    for each in reformatted(text):
        assert page.evaluate(script, each) == [[*values, None], False]
        assert page.evaluate(script, each.replace('"/1"', '"/2"'))[1]


@pytest.mark.parametrize(
    "saved",
    [
        "plain",
        pytest.param("edited elsewhere", marks=pytest.mark.slow),
    ],
)
def test_kvraftctl_export_can_be_imported(page, cluster, tmp_path, saved):
    client = cluster.client()
    fill(client)
    text = ctl(cluster, "export", "-q", "/app").out
    path = tmp_path / "app.json"
    if saved == "edited elsewhere":
        path.write_bytes(b"\xef\xbb\xbf\r\n" + text.replace("\n", "\r\n").encode() + b"\r\n")
    else:
        path.write_text(text, encoding="utf-8", newline="")
    client.set("/copy/size", "8")
    client.set("/copy/deep/er", "")
    go_to(page, "/")
    choose_file(page, path)
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Import 3 keys and 3 directories from app.json")
    expect(dialog).not_to_contain_text("was modified")
    preview(page, "/copy/")
    expect(dialog).to_contain_text(
        "1 new key and 1 new directory, 1 with a different value, 3 unchanged."
    )
    page.get_by_label("Replace 1 value").check()
    click(page, "Write")
    expect(page.locator("#notice")).to_have_text("2 keys and 1 directory written.")
    expect(row(page, "colour")).to_be_visible()
    assert subtree(client, "/copy") == subtree(client, "/app")


def test_importing_a_corrupt_file_changes_nothing(page, cluster, tmp_path):
    client = cluster.client()
    fill(client)
    text = ctl(cluster, "export", "-q", "/app").out
    path = tmp_path / "app.json"
    cut = "".join(text.splitlines(keepends=True)[:3])
    go_to(page, "/")
    for corrupt, problem in (
        (cut, "The file is truncated"),
        (cut[:-9], "Line 3 of the file is not valid JSON"),
        (text.replace('"/app/size"', '"/app/../size"'), "is not a valid key record"),
        (text.replace('"/app/size"', '"/apple/size"'), "is not in /app: /apple/size"),
        (text.encode("utf-16"), "Export it again, not as UTF-16"),
        ('{"a": 1}\n', "This is not a `kvraftctl export` file"),
        ("", "This is not a `kvraftctl export` file"),
    ):
        path.write_bytes(corrupt if isinstance(corrupt, bytes) else corrupt.encode())
        choose_file(page, path)
        expect(page.locator("#notice")).to_contain_text(problem)
    path.write_text(text.replace('"7"', '"8"'))
    choose_file(page, path)
    expect(page.get_by_role("dialog")).to_contain_text("This file was modified")
    click(page, "Cancel")
    assert client.get("/app/size").value == "7"


def test_directory_can_be_renamed(page, cluster):
    client = cluster.client()
    fill(client)
    before = subtree(client, "/app")
    open_key(page, "app/")
    rename(page, "/new/app", "3 new keys and 3 new directories")
    expect(page.locator("#notice")).to_have_text("3 keys and 3 directories written.")
    expect(row(page, "app/")).to_have_count(1)
    assert subtree(client, "/new/app") == before
    assert not exists(client, "/app")


@pytest.mark.slow
def test_rename_keeps_the_keys_that_were_not_moved(page, cluster):
    client = cluster.client()
    client.set("/a/b", "1")
    client.set("/a/c", "2")
    client.set("/a/_hidden", "3")
    client.set("/new/c", "other")
    open_key(page, "a/")
    rename(page, "/new", "1 new key, 1 with a different value")
    expect(page.locator("#notice")).to_contain_text(
        "1 key written. 1 key and 1 directory not moved"
    )
    assert {key: client.get(key).value for key in ("/new/b", "/new/c", "/a/c", "/a/_hidden")} == {
        "/new/b": "1",
        "/new/c": "other",
        "/a/c": "2",
        "/a/_hidden": "3",
    }
    assert not exists(client, "/a/b")


@pytest.mark.slow
def test_keep_the_original_option_copies_a_key(page, cluster):
    client = cluster.client()
    client.set("/a", "1")
    open_key(page, "a")
    choose_action(page, "Rename or copy")
    page.get_by_label("Keep the original").check()
    preview(page, "/folder/b")
    click(page, "Write")
    expect(page.locator("#value")).to_have_text("1")
    expect(page.locator("#chosen h1")).to_have_text("/folder/b")
    assert client.get("/a").value == client.get("/folder/b").value == "1"


def plan_rename(page, client, keys, to):
    """Create the keys, and open the preview of a rename of /app."""
    for key, value in keys.items():
        client.set(key, value)
    go_to(page, "/app/")
    choose_action(page, "Rename or copy")
    preview(page, to)
    expect(page.get_by_role("dialog")).to_contain_text("The originals are deleted")


@pytest.mark.parametrize(
    ("method", "notice", "directory"),
    [
        ("PUT", "Stopped: 1 directory written, 0 keys deleted.", "app"),
        ("DELETE", "It was too late to cancel. 9 keys and 1 directory written.", "new"),
    ],
)
def test_cancel_stops_a_rename_until_it_deletes(page, cluster, method, notice, directory):
    client = cluster.client()
    plan_rename(page, client, {f"/app/{n}": "x" for n in range(9)}, "/new")
    with hold(page, method, "Write"):
        click(page, "Cancel")
        expect(page.locator("dialog")).to_have_count(0)
    expect(page.locator("#notice")).to_have_text(notice)
    assert values(client) == {f"/{directory}/{n}": "x" for n in range(9)}


def test_a_rename_that_fails_reports_what_it_has_written(page, cluster):
    plan_rename(page, cluster.client(), {"/app/a": "1", "/app/b": "2"}, "/new")
    page.route("**/keys/new/b?*", lambda route: route.fulfill(status=507, body="no space left"))
    click(page, "Write")
    text = "Stopped: 1 key and 1 directory written, 0 keys deleted. no space left"
    expect(page.get_by_role("alert")).to_have_text(text)


def test_an_original_stays_if_its_copy_is_deleted_during_the_preview(page, cluster):
    client = cluster.client()
    plan_rename(page, client, {"/app/a": "1", "/app/b": "2", "/new/a": "1"}, "/new")
    client.delete("/new/a")
    lose_response(page)
    click(page, "Write")
    expect(page.locator("#notice")).to_contain_text(
        "1 key written. 1 key and 1 directory not moved"
    )
    assert values(client) == {"/app/a": "1", "/new/b": "2"}


@pytest.mark.parametrize(("inner", "is_taken"), [("1", False), ("2", False), ("2", True)])
def test_a_move_onto_its_own_originals_loses_no_value(page, cluster, inner, is_taken):
    client = cluster.client()
    before = {"/app/port": "1", "/app/app/port": inner}
    plan_rename(page, client, before, "/")
    if inner != "1":
        page.get_by_label("Replace 1 value").check()
    if is_taken:
        client.set("/port", "theirs")
    click(page, "Write")
    expect(page.locator("#notice")).to_contain_text("written")
    moved = {"/port": "1", "/app/port": inner}
    assert values(client) == ({**before, "/port": "theirs"} if is_taken else moved)


def test_an_import_has_only_the_hidden_keys_that_its_header_names(page, cluster, tmp_path):
    client = cluster.client()
    client.set("/_own/same", "1")
    wanted, skipped = ["/a", "/_own/a", "/_own/same"], ["/_coreos.com/a", "/_own/_b", "/_owner"]
    keys = dict.fromkeys(wanted + skipped, "1")
    go_to(page, "/")
    choose_file(page, write_export(tmp_path / "all.json", keys, hidden=("/_own",)))
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("3 hidden keys will be skipped; use kvraftctl import-json.")
    preview(page)
    expect(dialog).to_contain_text("2 new keys, 0 with a different value, 1 unchanged.")
    click(page, "Write")
    expect(dialog).to_have_count(0)
    expect(page.locator("#notice")).to_have_text("2 keys written.")
    assert [key for key in keys if exists(client, key)] == wanted


def test_an_export_reports_what_it_omits_and_replaces(page, cluster):
    assert page.request.put(f"{cluster.urls[0]}/v2/keys/app/a?value=%ff&anyBytes=true").ok
    open_key(page, "app/")
    choose_action(page, "Export")
    expect(page.locator("#notice")).to_contain_text("without any hidden keys")
    expect(page.locator("#notice")).to_contain_text("not UTF-8 were replaced, first in /app/a")


@pytest.mark.parametrize("expiring", ["/b", "/b/x"])
def test_preview_names_a_destination_that_expires(page, cluster, expiring):
    client = cluster.client()
    client.set("/a/x", "1")
    client.set("/b/x", "1")
    client.refresh(expiring, 5000)
    open_key(page, "a/")
    rename(page, "/b", f"{expiring} has a TTL")
    expect(page.locator("#notice")).to_contain_text("0 keys written")
    assert not exists(client, "/a")

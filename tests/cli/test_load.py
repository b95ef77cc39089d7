"""`load`, and the `--delete` and `--dry-run` that it shares with `import-json`."""

from contextlib import closing
from http.client import HTTPConnection

import pytest

from kvraft.client.client import Client
from kvraft_cli.mirror.export_file import ExportHeader, KeyRecord, encode
from tests.cli.conftest import interrupt


def load(member, text, *flags, layout="tree"):
    return member.ctl("load", "--layout", layout, *flags, "-", "/s", typed=text.encode())


def test_mapping_reads_what_was_loaded_and_a_rerun_writes_nothing(target, tmp_path):
    (path := tmp_path / "flags.json").write_text('{"v": "1.10", "db": {"port": 1e3}}')
    assert target.ctl("load", "--layout", "json", str(path), "/s").code == 0
    assert dict(target.client.mapping("/s")) == {"v": "1.10", "db": {"port": 1000}}
    before = target.client.get("/").etcd_index
    ran = target.ctl("load", "--layout", "json", "--delete", str(path), "/s")
    assert ran.err == "imported: 0 keys written, 2 already present\n"
    assert target.client.get("/").etcd_index == before


def test_error_in_the_last_line_writes_nothing(target):
    ran = load(target, "a: 1\nb: no\n", layout="json")
    assert (ran.code, target.keys()) == (2, {})
    assert ran.err.startswith("kvraftctl load: stdin: /s/b: no is ambiguous")


def test_delete_is_previewed_and_spares_hidden_keys_and_neighbors(target):
    for key in ("/s/a", "/s/old", "/s/dir/x", "/s/dir/_hidden", "/s/to-dir", "/s2"):
        target.client.set(key, "0")
    before, text = target.keys(), f"a: {'1' * 50}x\nto-dir: {{x: 1}}"
    assert "/s/dir is a directory" in load(target, "dir: 1", "--delete").err
    assert load(target, text, "--delete", "--dry-run").out.splitlines() == [
        f'replace /s/a "0" -> "{"1" * 50}x"',
        'replace /s/to-dir "0" -> directory',
        'create /s/to-dir/x "1"',
        "delete /s/dir directory",
        'delete /s/dir/x "0"',
        'delete /s/old "0"',
        "dry run: 3 keys would be written, and 3 deleted",
    ]
    assert target.keys() == before
    assert load(target, text, "--delete").code == 0
    files = {key for key, value in target.keys().items() if value is not None}
    assert files == {"/s/a", "/s/to-dir/x", "/s2"}
    assert target.client.get("/s/dir/_hidden").value == "0"


@pytest.mark.parametrize("rest", ["", "?dir=true", "/child"])
def test_delete_reports_a_name_that_is_not_utf8(target, rest):
    connection = HTTPConnection(target.url.removeprefix("http://"))
    with closing(connection):
        connection.request("PUT", "/v2/keys/s/a%FF" + rest)
        assert connection.getresponse().status == 201
    ran = load(target, "x: 1", "--delete")
    assert (ran.code, "its name is not UTF-8" in ran.err) == (1, True)
    assert "another client" not in ran.err
    assert target.ctl("rm", "--recursive", "/s/a\udcff").code == 0
    assert load(target, "x: 1", "--delete").code == 0


def test_delete_uses_the_bulk_writer(target, monkeypatch):
    assert load(target, "\n".join(f"d{n}: {{a: 1, b: 2}}" for n in range(20))).code == 0
    monkeypatch.setattr(Client, "delete", None)
    assert load(target, "x: 1", "--delete").err == "imported: 1 key written, 60 deleted\n"
    assert target.keys() == {"/s": None, "/s/x": "1"}


@pytest.mark.parametrize("text", ["", "\n", "# nothing\n", "---\n", "null"])
def test_empty_file_deletes_nothing(target, text):
    target.client.set("/s/a", "0")
    ran = load(target, text, "--delete")
    assert (ran.code, "the file is empty" in ran.err) == (2, True)
    assert load(target, text).code == 0
    assert target.keys() == {"/s": None, "/s/a": "0"}


@pytest.mark.parametrize(("text", "layout"), [("{}", "json"), ("{}", "tree"), ("a: []", "tree")])
def test_map_without_values_deletes_the_last_key(target, text, layout):
    target.client.set("/s/old", "0")
    assert load(target, text, "--delete", layout=layout).code == 0
    assert target.keys() == {"/s": None}


def values(member):
    return {key: value for key, value in member.keys().items() if value is not None}


@pytest.mark.parametrize(
    ("before", "after", "items"),
    [
        ("[ann, bob, eve]", "[ann, bob]", {"0": "ann", "1": "bob"}),
        ("[ann, bob]", "[]", {}),
        ("[ann, bob]", "[~, bob]", {"1": "bob"}),
        ("[{name: ann, admin: true}, {name: bob}]", "[{name: bob}]", {"0/name": "bob"}),
        ("[[a, b], [c]]", "[[a]]", {"0/0": "a"}),
    ],
)
def test_list_is_replaced_whole_and_other_keys_stay(target, before, after, items):
    others = dict.fromkeys(("/s/l/note", "/s/l/007", "/s/l/old/1", "/s/map/1", "/s/l2/5"), "x")
    for key, value in others.items():
        target.client.set(key, value)
    assert load(target, f"l: {before}").code == 0
    assert load(target, f"l: {after}\nmap: {{0: x}}").code == 0
    wanted = {f"/s/l/{name}": value for name, value in items.items()}
    assert values(target) == wanted | others | {"/s/map/0": "x"}


def test_leftover_item_is_previewed(target):
    assert load(target, "l: [a, b]").code == 0
    assert load(target, "l: [a]", "--dry-run").out.splitlines() == [
        'delete /s/l/1 "b"',
        "dry run: 0 keys would be written, and 1 deleted",
    ]
    assert values(target) == {"/s/l/0": "a", "/s/l/1": "b"}


def test_list_that_sorts_out_of_order_gets_a_note(target):
    ten, eleven = (f"l: {list(range(length))}" for length in (10, 11))
    assert "/s/l has more than 10 items" in load(target, eleven).err
    assert "note" not in load(target, ten).err
    assert load(target, eleven, "--quiet").err == ""


def test_file_at_the_key_itself_is_kept(target):
    target.client.set("/s", "0")
    assert load(target, "a: 1", "--dry-run").code == load(target, "a: 1", "--delete").code == 1
    assert target.keys() == {"/s": "0"}


@pytest.mark.ci
def test_rerun_completes_an_interrupted_load(target):
    target.client.set("/s/old", "0")
    text = "".join(f"k{number}: {number}\n" for number in range(20_000))
    target.at_next_write(interrupt)
    assert load(target, text, "--delete").code == 130
    assert target.client.get("/s/old").value == "0"
    assert load(target, text, "--delete").code == 0
    assert len(target.keys()) == 1 + 20_000


def test_import_json_promotes_a_deletion_within_its_key(target):
    for key in ("/staging/a", "/production/a", "/production/b", "/other", "/_h/x"):
        target.client.set(key, key)
    export = target.ctl("export", "--hidden", "/_h", "/staging").out.encode()
    words = ("import-json", "--overwrite", "--delete")
    assert target.ctl(*words, "--prefix", "/_h", "-", typed=export).code == 2
    assert target.ctl(*words, "--to", "/production", "-", typed=export).code == 0
    assert {key: value for key, value in target.keys().items() if value} == {
        "/staging/a": "/staging/a",
        "/production/a": "/staging/a",
        "/other": "/other",
    }


def test_empty_key_is_not_the_root(target):
    ran = target.ctl("load", "--layout", "tree", "--delete", "-", "", typed=b"a: 1")
    assert (ran.code, "the key is empty" in ran.err, target.keys()) == (2, True, {})


def test_expiring_directory_gets_a_warning(target):
    target.client.make_dir("/s", ttl=600)
    assert "warning: the TTL of 1 key differs" in load(target, "a: 1").err


def test_delete_spares_what_the_import_skips(target):
    records = [KeyRecord("/s/a", "1"), KeyRecord("/s/expired", "1", 1, "2020-01-01T00:00:00Z")]
    export = b"".join(encode(ExportHeader("/s", (), 1, 1.0, "", ""), records))
    for key in ("/s/a/sub", "/s/expired", "/s/other"):
        target.client.set(key, "0")
    assert target.ctl("import-json", "--if-absent", "--delete", "-", typed=export).code == 0
    assert set(target.keys()) == {"/s", "/s/a", "/s/a/sub", "/s/expired"}

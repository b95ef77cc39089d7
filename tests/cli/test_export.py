"""`export`: the output file, how it is replaced, and errors."""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvraft_cli.commands import export
from tests.cli.conftest import on_one_terminal


def test_export_writes_to_stdout_or_an_owner_only_file(source, tmp_path):
    ran = source.ctl("export", "--hidden", "/_hidden")
    assert ran.code == 0
    documents = [json.loads(line) for line in ran.out.splitlines()]
    assert documents[0]["kvraft_export"] == 1
    assert documents[-1]["count"] == 11
    assert {d["key"] for d in documents[1:-1]} >= {"/app/name", "/_hidden/key", "/empty"}
    path = tmp_path / "all.json"
    ran = source.ctl("export", "-o", str(path), "--hidden", "/_hidden")
    assert (ran.code, ran.out) == (0, "")
    assert "exported 11 keys at index" in ran.err
    assert path.stat().st_mode & 0o777 == 0o600
    assert os.listdir(tmp_path) == ["all.json"]


def test_key_is_exported_once_with_its_ttl_relative_to_the_first_read(source, monkeypatch):
    source.client.set("/_hidden/timed", "x", ttl=300)
    moments = iter((1000.0, 1000.0, 1100.5, 1200.5))
    monkeypatch.setattr(export, "time", SimpleNamespace(time=lambda: next(moments)))
    hidden = ("--hidden", "/_hidden", "--hidden", "/_hidden/timed")
    lines = source.ctl("export", "/lock", *hidden).out.splitlines()
    found = {document.get("key"): document for document in map(json.loads, lines[1:-1])}
    assert list(found) == ["/_hidden", "/_hidden/key", "/_hidden/timed", "/lock"]
    assert len(lines) == 6
    assert found["/lock"]["ttl"] in range(290, 301)
    assert found["/_hidden/timed"]["ttl"] in range(390, 401)


def test_export_accepts_a_directory_or_a_single_key(source):
    keys = [json.loads(line).get("key") for line in source.ctl("export", "/app").out.splitlines()]
    assert keys == ["/app", "/app", "/app/name", "/app/text", None]
    keys = [json.loads(line).get("key") for line in source.ctl("export", "/lock").out.splitlines()]
    assert keys == ["/lock", "/lock", None]


def test_a_failed_export_keeps_the_old_file(source, tmp_path, monkeypatch):
    path = tmp_path / "all.json"
    path.write_text("the export of yesterday")

    def full(*arguments):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    ran = source.ctl("export", "-o", str(path))
    assert ran.code == 2
    assert ran.err == (
        f"kvraftctl export: --output: cannot write {path}: no space left on device\n"
    )
    assert os.listdir(tmp_path) == ["all.json"]
    assert path.read_text() == "the export of yesterday"


@pytest.mark.linux
def test_export_writes_through_pipes_symlinks_and_devices(source, tmp_path):
    pipe, link, link_target = tmp_path / "pipe", tmp_path / "link", tmp_path / "behind"
    os.mkfifo(pipe)
    link.symlink_to(link_target)
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(pipe.read_bytes)
        assert source.ctl("export", "-q", "-o", str(pipe)).code == 0
        assert reading.result().count(b"\n") == 11
    assert source.ctl("export", "-q", "-o", str(link)).code == 0
    assert pipe.is_fifo()
    assert link.is_symlink()
    assert link_target.read_bytes().count(b"\n") == 11
    ran = source.ctl("export", "-o", "/dev/full")
    assert (ran.code, ran.err) == (
        2,
        "kvraftctl export: --output: cannot write /dev/full: no space left on device\n",
    )
    assert Path("/dev/full").is_char_device()


def test_a_closed_standard_output_is_an_error(source, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("sys.stdout", None)
        ran = source.ctl("export")
    assert (ran.code, "standard output is closed" in ran.err) == (2, True)


def test_the_password_prompt_is_not_part_of_an_export(source):
    ran = source.ctl("--username", "root", "export", "-q", typed=b"secret\n")
    assert (ran.code, ran.err) == (0, "Password: \n")
    assert json.loads(ran.out.splitlines()[0])["kvraft_export"] == 1


def test_export_names_the_argument_that_is_wrong(source):
    for words, text in (
        (["/nope"], "kvraftctl export: KEY: key /nope not found; "),
        (["--hidden", "/_no"], "kvraftctl export: --hidden: key /_no not found; "),
        (["-o", ""], "kvraftctl export: --output: '' is a directory or empty; specify a file name"),
        (
            ["-o", "/no/such/place"],
            "kvraftctl export: --output: cannot write /no/such/place: no such",
        ),
        (["/a/../b"], "argument key: '/a/../b' must be a key without `..`\nsee: "),
        (["--outputt"], "unrecognized arguments: --outputt\nsee: kvraftctl export --help\n"),
    ):
        ran = source.ctl("export", *words)
        assert (ran.code, ran.out) == (2, ""), words
        assert text in ran.err


def test_progress_bar_appears_only_on_a_terminal(source, tmp_path):
    ran = source.ctl("export", "-o", str(tmp_path / "x"), terminal=True)
    assert ran.code == 0
    assert "\x1b[" in ran.err
    assert "\x1b[" not in source.ctl("export", "-o", str(tmp_path / "x")).err


def test_progress_bar_is_erased_before_the_keys_are_printed(source):
    before = on_one_terminal("--endpoints", source.url, "export").partition('{"kvraft_export"')[0]
    assert before.endswith("\x1b[2K"), "the progress line must be erased"


def test_export_warns_about_invalid_utf8(source):
    source.set_bytes("/bytes", b"\xff")
    ran = source.ctl("export")
    assert "warning: 1 key with invalid UTF-8" in ran.err
    assert "(first: /bytes)" in ran.err


@pytest.mark.ci
def test_permission_below_a_directory_suffices_to_export_import_and_compare_it(source):
    auth, expected = source.client.auth, source.keys("/app")
    records = source.ctl("export", "/app").out.splitlines()[1:-1]
    auth.add_user("root", "secret")
    auth.add_role("guest")
    auth.grant("guest", read=["/app/*", "/lock/*"], write=["/app/*"])
    auth.enable()
    exported = source.ctl("export", "/app/").out
    assert exported.splitlines()[1:-1] == records
    for missing in ("/app/name", "/app/"):
        source.client.delete(missing, recursive=True)
        assert source.ctl("import-json", "-", typed=exported.encode()).code == 0
        assert source.keys("/app/") == expected
    assert source.ctl("diff", "--prefix", "/app/", source.url, source.url).code == 0
    for denied in ("/", "/session/", "/lock/"):
        assert source.ctl("export", denied)[:2] == (2, "")

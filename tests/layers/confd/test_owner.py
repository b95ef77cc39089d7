"""The `uid` and `gid` of a resource become the owner and the group of its file."""

import os

from kvraft.layers.confd import toml
from kvraft.layers.confd.resource import build
from kvraft.layers.confd.update import read_group
from tests.layers.confd.fakes import FakeStore, updater_for


def test_file_gets_the_configured_owner_and_group(tmp_path, monkeypatch):
    owners = {}

    # Only root may give a file to another user.
    def fchown(handle, uid, gid):
        owners[os.fstat(handle).st_ino] = (uid, gid)

    monkeypatch.setattr(os, "fchown", fchown)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.tmpl").write_text("text")
    document = toml.parse(b'[template]\nsrc = "a.tmpl"\ndest = "out"\nuid = 12\ngid = 34')
    store, group = FakeStore({}), (build("a.toml", document, "."),)
    updater_for(store).make(group, read_group(store, group)[0])
    assert owners[os.stat("out").st_ino] == (12, 34)

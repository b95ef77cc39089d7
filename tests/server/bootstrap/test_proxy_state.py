"""The file in which a proxy saves the peer URLs of its cluster."""

import os

import pytest

from kvraft.errors import Corrupt, DiskFailed
from kvraft.lib.files import PosixFiles
from kvraft.server.bootstrap import proxy_state
from kvraft.server.bootstrap.proxy_state import SavedCluster

URLS = ("http://127.0.0.1:2380", "http://127.0.0.1:7001")
SAVED, OTHER = SavedCluster(URLS, "c1"), SavedCluster(URLS[:1])


def test_saved_urls_are_loaded(tmp_path):
    data_dir = str(tmp_path / "deep" / "p.etcd")
    proxy_state.prepare(data_dir)
    assert proxy_state.load(data_dir) is None
    proxy_state.save(data_dir, SAVED)
    proxy_state.prepare(data_dir)  # leaves an existing directory alone
    assert proxy_state.load(data_dir) == SAVED
    proxy_state.save(data_dir, OTHER)
    assert proxy_state.load(data_dir) == OTHER


def test_file_format_extends_that_of_etcd(tmp_path):
    proxy_state.prepare(str(tmp_path))
    proxy_state.save(str(tmp_path), SAVED)
    file = tmp_path / "proxy" / "cluster"
    assert file.read_bytes() == (
        b'{"PeerURLs":["http://127.0.0.1:2380","http://127.0.0.1:7001"],'
        b'"Version":2,"ClusterID":"c1"}'
    )
    assert file.stat().st_mode & 0o777 == 0o600
    assert file.parent.stat().st_mode & 0o777 == 0o700
    assert os.listdir(file.parent) == ["cluster"]


@pytest.mark.parametrize("more", ["", ',"Version":3,"ClusterID":[]'])
def test_other_formats_open_without_a_cluster_id(tmp_path, more):
    proxy_state.prepare(str(tmp_path))
    (tmp_path / "proxy" / "cluster").write_text(f'{{"PeerURLs":["{URLS[0]}"]{more}}}')
    assert proxy_state.load(str(tmp_path)) == OTHER


def test_data_directory_may_be_relative(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    proxy_state.prepare("p.etcd")
    proxy_state.save("p.etcd", SAVED)
    assert (tmp_path / "p.etcd" / "proxy" / "cluster").exists()


@pytest.mark.parametrize(
    "text",
    ["", "{", "[]", "{}", '{"PeerURLs":[]}', '{"PeerURLs":"x"}', '{"PeerURLs":[1]}', "null",
     '{"PeerURLs":["ftp://x:1"]}', '{"PeerURLs":null}', "[" * 100_000,
     '{"PeerURLs":["http://x:1"],"Version":2,"ClusterID":1}'],
)  # fmt: skip
def test_corrupt_file_is_rejected_with_advice(tmp_path, text):
    proxy_state.prepare(str(tmp_path))
    (tmp_path / "proxy" / "cluster").write_text(text)
    with pytest.raises(Corrupt, match="remove the file"):
        proxy_state.load(str(tmp_path))


class RecordingFiles(PosixFiles):
    """Records the calls whose order matters for crash safety, and can fail one of them."""

    def __init__(self, fails_at=""):
        self.calls = []
        self._fails_at = fails_at
        self.sync = self._sync

    def _record(self, call):
        self.calls.append(call)
        if call == self._fails_at:
            raise OSError(5, "Input/output error")

    def create(self, path):
        self._record("create " + os.path.basename(path))
        return super().create(path)

    def _sync(self, handle):
        self._record("sync")
        os.fsync(handle)

    def rename(self, old, new):
        self._record("rename")
        super().rename(old, new)

    def sync_dir(self, path):
        self._record("sync_dir")
        super().sync_dir(path)


def test_the_new_file_is_durable_before_it_replaces_the_old_one(tmp_path):
    proxy_state.prepare(str(tmp_path))
    files = RecordingFiles()
    proxy_state.save(str(tmp_path), SAVED, files)
    assert files.calls == ["create cluster.tmp", "sync", "rename", "sync_dir"]


@pytest.mark.parametrize("call", ["create cluster.tmp", "sync", "rename"])
def test_a_failed_save_leaves_the_old_file(tmp_path, call):
    proxy_state.prepare(str(tmp_path))
    proxy_state.save(str(tmp_path), SAVED)
    with pytest.raises(DiskFailed):
        proxy_state.save(str(tmp_path), OTHER, RecordingFiles(call))
    assert proxy_state.load(str(tmp_path)) == SAVED


def test_prepare_fails_if_the_directory_cannot_be_created(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(DiskFailed):
        proxy_state.prepare(str(tmp_path / "file" / "p.etcd"))

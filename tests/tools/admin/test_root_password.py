"""`kvraft restore --root-password-file`."""

import asyncio
import io

import bcrypt
import pytest

from kvraft.core.auth.model import stored_user, user_record
from kvraft.core.storage import PosixFiles
from kvraft.server.bootstrap.replay import summarize_store
from kvraft.tools.admin import new_cluster
from tests.server.v3.services import http, login, protect, serving
from tests.support import admin
from tests.support.admin import THREE, URLS, store_of, values_of

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("quick_hashes")]


@pytest.fixture(autouse=True)
def _quick_reset(monkeypatch):
    monkeypatch.setattr("kvraft.tools.admin.root_password.BCRYPT_COST", 4)


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """Backups from before any user (`open`), and with auth in both APIs (`kvraft`, `etcd`)."""
    directory = tmp_path_factory.mktemp("locked")

    async def save():
        async with serving(directory) as (client,):
            await client.put(b"a", b"1")
            await http(client, "PUT", "/v2/keys/a?value=1")
            await admin.back_up(client, directory / "open")
            for name in ("root", "app"):
                user = {"user": name, "password": "secret", "roles": ["r"]}
                await http(client, "PUT", f"/v2/auth/users/{name}", user)
            await http(client, "PUT", "/v2/auth/enable")
            await protect(client, await login(client, "root"))
            for kind in ("kvraft", "etcd"):
                await admin.back_up(client, directory / kind, "--format", kind, *admin.ROOT)

    asyncio.run(save())
    return directory


@pytest.fixture
def restore(run, saved, tmp_path, monkeypatch):
    def restore(name, content, source="kvraft", *, piped=False):
        (tmp_path / "password").write_bytes(content)
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))
        return run(
            *("restore", saved / source, "--data-dir", tmp_path / name, "--name", name),
            *("--initial-cluster", THREE, "--initial-advertise-peer-urls", URLS[name]),
            *("--root-password-file", "-" if piped else tmp_path / "password"),
        )

    return restore


def cluster_id(ran):
    assert ran.code == 0, ran.err
    return ran.out.splitlines()[0].split()[-1]


def v2_root(store):
    return stored_user("root", store.records()[user_record("root")])


@pytest.mark.parametrize("source", ["kvraft", "etcd"])
def test_members_get_the_same_state_and_only_roots_password_changes(
    restore, saved, tmp_path, source
):
    runs = [
        restore("a", b"n3w pw", source),
        restore("b", b"\xef\xbb\xbfn3w pw\r\n", source),
        restore("c", b" n3w pw \n", source, piped=True),
    ]
    assert len(set(map(cluster_id, runs))) == 1
    assert len({summarize_store(store_of(tmp_path / name)).digest for name in "abc"}) == 1
    assert all(
        "password in v2 and v3" in ran.err and "n3w" not in ran.out + ran.err for ran in runs
    )

    old = new_cluster.verify_backup(PosixFiles(), str(saved / "kvraft")).store
    new = store_of(tmp_path / "a")
    for password_hash in (v2_root(new).password, new.v3.auth.users["root"].password_hash):
        assert bcrypt.checkpw(b"n3w pw", password_hash.encode())
    assert v2_root(new).roles == v2_root(old).roles
    auth_records = {name for name in old.records() if name.startswith(b"/2")}
    changed = {name for name in auth_records if old.records()[name] != new.records()[name]}
    assert changed == {user_record("root")}
    assert (new.v3.auth.is_enabled, new.v3.auth.roles) == (True, old.v3.auth.roles)
    assert new.v3.auth.users["app"] == old.v3.auth.users["app"]
    assert new.v3.auth.users["root"].roles == ("root",)
    assert not new.v3.auth.tokens
    assert (values_of(tmp_path / "a"), new.v3.keyspace.index.live_count()) == ({b"/a": b"1"}, 1)


def test_members_with_different_passwords_do_not_form_one_cluster(restore):
    assert cluster_id(restore("a", b"x" * 72)) != cluster_id(restore("b", b"other"))


def test_a_source_without_root_is_rejected(restore, tmp_path):
    ran = restore("a", b"new", "open")
    assert (ran.code, "the source has no user root" in ran.err) == (1, True)
    assert not (tmp_path / "a/member").exists()


@pytest.mark.parametrize(
    "content", [b"", b" \r\n", b"a\nb\n", "pw".encode("utf-16"), b"p\0w\0", b"x" * 73, b"x" * 5000]
)
def test_an_unusable_password_changes_nothing(restore, tmp_path, content):
    ran = restore("a", content)
    assert ran.code == 1
    assert ran.err.startswith("kvraft: cannot reset root's password: ")
    assert not (tmp_path / "a").exists()


def test_a_password_in_place_of_its_file_is_not_printed(run, saved, tmp_path):
    ran = run("restore", saved / "kvraft", "--data-dir", tmp_path, "--root-password-file=hunter2")
    assert ran.code == 1
    assert "No such file" in ran.err
    assert "hunter2" not in ran.err


@pytest.mark.parametrize(("repeated", "code"), [("new", 0), ("wen", 1)])
def test_a_typed_password_must_be_repeated(run, saved, tmp_path, monkeypatch, repeated, code):
    typed = iter(("new", repeated))
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("getpass.getpass", lambda _: next(typed))
    ran = run("restore", saved / "kvraft", "--data-dir", tmp_path, "--root-password-file=-")
    assert (ran.code, "the passwords differ" in ran.err) == (code, bool(code))

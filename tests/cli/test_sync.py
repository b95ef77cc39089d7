"""`sync`: the plan, the copy, the safety checks, and the final verdict."""

import asyncio
import ssl
from contextlib import ExitStack

import pytest

from kvraft.client.client import Client
from kvraft.client.errors import KeyNotFound
from kvraft.client.sync import SyncClient
from kvraft.embedded.sync import SyncNode
from kvraft.lib.http.message import basic_auth
from kvraft_cli.mirror.engine import Mirror
from tests.cli.conftest import interrupt, kvraftctl
from tests.server.transport.authority import Authority
from tests.support.scripted import Stub, http_response
from tests.support.sockets import closed_url, free_ports


def test_dry_run_writes_nothing_and_sync_once_copies_and_verifies(source, target):
    ran = kvraftctl("sync", "--dry-run", source.url, target.url)
    assert ran.code == 0
    assert 'create  /app/name "web"\n' in ran.out
    assert ran.out.endswith("dry run: 9 changes, nothing was written\n")
    assert target.keys() == {}
    ran = kvraftctl("sync", "--once", "--hidden", "/_hidden", source.url, target.url)
    assert ran.code == 0, ran
    assert "IDENTICAL: 11 keys at the source's index" in ran.out
    assert "it is safe to switch\n" in ran.out
    assert target.keys() == source.keys()
    assert target.keys("/_hidden") == source.keys("/_hidden")
    assert target.client.get("/lock").node.ttl in range(290, 302)
    again = kvraftctl("sync", "--once", source.url, target.url)
    assert "writes 0, removals 0" in again.out


def test_target_with_different_keys_requires_merge_or_force(source, target):
    target.client.set("/app/name", "other")
    target.client.set("/mine", "1")
    ran = kvraftctl("sync", "--once", source.url, target.url)
    assert ran.code == 2
    assert "TARGET: not empty: 2 keys below / differ from the source" in ran.err
    assert set(target.keys()) == {"/app", "/app/name", "/mine"}
    ran = kvraftctl("sync", "--once", "--merge", source.url, target.url)
    assert ran.code == 0
    assert "1 more keys only at the target" in ran.out
    assert target.keys() == source.keys() | {"/mine": "1"}
    ran = kvraftctl("sync", "--once", "--force", "--delete", source.url, target.url)
    assert ran.code == 0
    assert target.keys() == source.keys()


KNOWN = (
    "/_coreos.com/fleet/job/a",
    "/_elections/a/1",
    "/_etcd/registry/token/_config/size",
    "/_locks/a/1",
)


def set_known(member):
    for key in KNOWN:
        member.client.set(key, "x")


def has_known(member):
    return all(member.client.get(key).value == "x" for key in KNOWN)


@pytest.mark.ci
def test_well_known_hidden_keys_are_compared_and_copied(source, target):
    urls = source.url, target.url
    set_known(source)
    assert kvraftctl("sync", "--once", "--prefix", "/app", *urls).code == 0
    ran = kvraftctl("sync", "--once", "--no-auto-hidden", *urls)
    assert "not copied: the hidden keys /_coreos.com, /_elections, /_etcd, /_locks, " in ran.out
    assert (ran.code, "safe to switch" in ran.out) == (0, False)
    assert kvraftctl("diff", "--no-auto-hidden", *urls).code == 0
    assert kvraftctl("diff", "-q", *urls).code == 1
    for words, code in ((["diff"], 1), (["sync", "--dry-run"], 0)):
        ran = kvraftctl(*words, *urls)
        assert (ran.code, [key for key in KNOWN if key not in ran.out]) == (code, [])
    *_, omitted, _, verdict = kvraftctl("sync", "--once", *urls).out.splitlines()
    assert omitted.startswith("not copied: any other hidden keys")
    assert verdict.endswith("it is safe to switch")
    assert has_known(target)
    assert kvraftctl("diff", *urls).code == 0


OWN = {"/_coreos.com/fleet/job/a": "mine", "/_elections/b/1": "mine", "/_locks/a/9": "mine"}


def set_own(member):
    for key, value in OWN.items():
        member.client.set(key, value)


def hidden_files(member):
    tops = ("/_coreos.com", "/_elections", "/_locks")
    return {key: value for top in tops for key, value in member.keys(top).items() if value}


@pytest.mark.ci
@pytest.mark.parametrize("flags", ["--once", "--once --merge --delete", "--until-idle .1 --delete"])
def test_sync_keeps_the_hidden_keys_of_the_target(source, target, flags):
    set_known(source)
    set_own(target)
    ran = kvraftctl("sync", *flags.split(), source.url, target.url)
    assert ran.code == 0, ran
    assert hidden_files(target) == OWN
    assert target.client.get("/_etcd/registry/token/_config/size").value == "x"
    assert "not copied: the hidden keys /_locks, since the target has its own" in ran.out
    assert "safe to switch" not in ran.out
    ran = kvraftctl("diff", source.url, target.url)
    assert (ran.code, "not compared: the hidden keys /_locks" in ran.err) == (0, True)


@pytest.mark.ci
def test_a_lock_that_is_acquired_at_the_target_during_sync_is_kept(source, target):
    set_known(source)
    writer = target.at_next_write(lambda: (set_own(target), interrupt()))
    ran = kvraftctl("sync", "--delete", source.url, target.url)
    writer.join()
    assert (ran.code, hidden_files(target)) == (0, OWN)


@pytest.mark.ci
def test_a_second_sync_reports_hidden_keys_that_the_source_has_deleted(source, target):
    for member in (source, target):
        set_known(member)
    target.client.set("/_coreos.com/fleet/job/destroyed", "x")
    ran = kvraftctl("sync", "--once", "--delete", source.url, target.url)
    assert (ran.code, "safe to switch" in ran.out) == (0, False)
    assert "not copied: the hidden keys /_coreos.com, since the target has its own" in ran.out
    assert target.client.get("/_coreos.com/fleet/job/destroyed").value == "x"


@pytest.mark.ci
def test_sync_and_diff_ignore_directories_of_released_locks(source, target):
    target.client.lock("theirs").acquire().release()
    source.client.set("/_locks/held/1", "x", ttl=300)
    ran = kvraftctl("sync", "--once", source.url, target.url)
    assert (ran.code, "it is safe to switch" in ran.out) == (0, True)
    assert target.client.get("/_locks/held/1").node.ttl
    source.client.lock("ours").acquire().release()
    assert kvraftctl("diff", source.url, target.url).code == 0


@pytest.mark.ci
def test_merge_and_delete_apply_only_to_hidden_keys_named_by_flag(source, target):
    set_known(source)
    set_own(target)
    words = ("--hidden", "/_locks", source.url, target.url)
    assert kvraftctl("sync", "--once", "--merge", "--delete", *words).code == 0
    assert target.keys("/_locks") == source.keys("/_locks")
    assert target.client.get("/_coreos.com/fleet/job/a").value == "mine"
    assert kvraftctl("diff", *words).code == 0


@pytest.mark.ci
@pytest.mark.parametrize(
    ("export_flags", "import_flags", "value"),
    [
        ("", "", "mine"),
        ("", "--overwrite", "mine"),
        ("--hidden /_coreos.com", "--overwrite", "x"),
        ("", "--overwrite --prefix /_coreos.com", "x"),
    ],
)
def test_import_overwrites_hidden_keys_only_if_named_by_a_flag(
    source, target, export_flags, import_flags, value
):
    set_known(source)
    set_own(target)
    exported = source.ctl("export", *export_flags.split()).out.encode()
    ran = target.ctl("import-json", *import_flags.split(), "-", typed=exported)
    assert ran.code == 0, ran
    assert hidden_files(target) == OWN | {"/_coreos.com/fleet/job/a": value}


def test_sync_of_a_discovery_token_copies_its_hidden_size_key(source, target):
    set_known(source)
    ran = kvraftctl("sync", "--once", "--prefix", "/_etcd/registry/token", source.url, target.url)
    assert ran.code == 0, ran
    assert target.client.get("/_etcd/registry/token/_config/size").value == "x"


@pytest.mark.ci
def test_well_known_hidden_keys_are_exported(source, target):
    set_known(source)
    source.client.auth.add_user("alice", "secret")
    ran = source.ctl("export")
    assert ran.err.startswith("not exported: user alice; ")
    assert target.ctl("import-json", "-", typed=ran.out.encode()).code == 0
    assert has_known(target)
    assert "/_locks" not in source.ctl("export", "--no-auto-hidden").out


def test_hidden_keys_that_appear_during_the_run_are_copied(source, target):
    writer = target.at_next_write(lambda: (set_known(source), interrupt()))
    ran = kvraftctl("sync", source.url, target.url)
    writer.join()
    assert ran.code == 0, ran
    assert has_known(target)


def test_sync_reports_a_source_write_made_during_verification(source, target, monkeypatch):
    reread = Mirror._reread

    async def write_then_reread(self, root):
        if root.key == "/_hidden":
            await self._source.set("/late", "x")
        await reread(self, root)

    monkeypatch.setattr(Mirror, "_reread", write_then_reread)
    ran = kvraftctl("sync", "--once", "--hidden", "/_hidden", source.url, target.url)
    assert "the source's index has since advanced" in ran.out


@pytest.mark.ci
def test_sync_reports_users_and_roles_missing_at_the_target(source, target):
    for member in (source, target):
        member.client.auth.add_user("root", "secret")
    source.client.auth.add_role("web")
    source.client.auth.add_user("alice", "secret")
    for mode in ("--dry-run", "--once"):
        ran = kvraftctl("sync", mode, source.url, target.url)
        assert "not copied: role web, user alice; recreate " in ran.out
        assert (ran.code, "safe to switch" in ran.out) == (0, False)
    assert "not compared: role web, user alice; " in kvraftctl("diff", source.url, target.url).err
    source.client.auth.add_role("guest", read=["/*"])
    source.client.auth.enable()
    ran = kvraftctl("sync", "--once", source.url, target.url)
    assert "not copied: authentication is enabled at the source; " in ran.out
    assert "not copied: users and roles, which cannot be listed (" in ran.out


def test_sync_warns_that_v3_keys_and_keys_outside_the_prefix_are_not_copied(
    source, target, monkeypatch
):
    async def version(_self):
        return {"etcdserver": "3.4.23"}

    monkeypatch.setattr(Client, "version", version)
    ran = kvraftctl("sync", "--once", "--prefix", "/app", source.url, target.url)
    assert "not copied: any keys outside /app\nnot copied: any v3 keys; " in ran.out
    assert "it is safe to switch" in ran.out


def test_sync_of_a_cluster_to_itself_is_rejected(source):
    ran = kvraftctl("sync", "--once", source.url, source.url)
    assert ran.code == 2
    assert "TARGET: shares the member" in ran.err
    assert "with SOURCE" in ran.err
    assert "--same-ids" in ran.err


@pytest.mark.ci
def test_sync_names_the_argument_that_is_wrong(source):
    for words, text in (
        ([source.url], "the following arguments are required: TARGET"),
        ([source.url, closed_url()], "kvraftctl sync: TARGET: "),
        (["--grace", "3", source.url, source.url], "--grace: 3 s is too short"),
        (
            ["--check", "x", source.url, source.url],
            "argument --check: invalid value 'x': expected a duration",
        ),
        (["--once", "--live", source.url, source.url], "not allowed with"),
    ):
        ran = kvraftctl("sync", *words)
        assert ran.code == 2, words
        assert text in ran.err


@pytest.mark.ci
def test_auth_error_names_the_side_that_requires_credentials(source, target):
    auth = target.client.auth
    auth.add_user("root", "secret")
    auth.enable()
    with SyncClient(target.url, username="root", password="secret") as root:
        root.auth.revoke("guest", read=["/*"], write=["/*"])
        words = ("sync", "--once", source.url, target.url)
        ran = kvraftctl(*words)
        assert (ran.code, ran.out) == (2, "")
        assert ran.err.startswith("kvraftctl sync: TARGET: 110: ")
        assert ran.err.endswith("; pass --target-user NAME[:PASSWORD]\n")
        ran = kvraftctl(*words, "--target-user", "root:secret")
        assert ran.code == 0, ran
        assert root.get("/app/name").value == "web"


@pytest.mark.ci
def test_changes_are_followed_until_the_source_is_idle(source, target):
    def write():
        for number in range(40):
            source.client.set(f"/live/{number % 10}", str(number))
        source.client.delete("/app", recursive=True)

    writer = target.at_next_write(write)
    ran = kvraftctl("sync", "--until-idle", "1.5", "--interval", "0.2", source.url, target.url)
    writer.join()
    assert ran.code == 0, ran
    assert " following: difference 0" in ran.out
    assert target.keys() == source.keys()
    with pytest.raises(KeyNotFound):
        target.client.get("/app")


@pytest.mark.parametrize("terminal", [False, True])
def test_interrupt_verifies_the_copy_and_prints_the_verdict(source, target, terminal, monkeypatch):
    monkeypatch.setenv("TERM", "xterm")  # a dumb terminal gets no table
    target.at_next_write(interrupt)
    ran = kvraftctl("sync", source.url, target.url, terminal=terminal)
    assert ran.code == 0, ran
    assert "it is safe to switch" in ran.out
    assert target.keys() == source.keys()
    if terminal:
        assert "difference" in ran.out
        assert "Ctrl-C: verify and exit" in ran.out


def test_key_above_the_prefix_is_kept_and_reported(source, target):
    target.client.set("/app", "mine")
    for mode, code in (("--dry-run", 0), ("--once", 1)):
        ran = kvraftctl("sync", mode, "--delete", "--prefix", "/app/name", source.url, target.url)
        assert "/app/name: /app is not a directory at the target; remove that key" in ran.out
        assert (ran.code, target.keys()) == (code, {"/app": "mine"})


@pytest.mark.ci
@pytest.mark.parametrize("name", ["old", "new"])
def test_source_that_restarts_empty_ends_the_sync_and_deletes_nothing(target, monkeypatch, name):
    """Under a new name, the source also has a new cluster ID."""
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    running = ExitStack()

    def restart():
        running.close()
        running.enter_context(SyncNode(name=name, client_url=url))

    async def restart_and_wait(mirror, _seconds):
        await asyncio.to_thread(restart)
        await wait_idle(mirror, 60)

    wait_idle = Mirror.wait_idle
    monkeypatch.setattr(Mirror, "wait_idle", restart_and_wait)
    with running:
        node = running.enter_context(SyncNode(name="old", client_url=url))
        # The index must exceed that of a new store, which makes a few writes of its own.
        for number in range(10):
            node.set("/a", str(number))
        ran = kvraftctl("sync", url, target.url)
    assert (ran.code, target.keys()) == (2, {"/a": "9"})
    assert "the source has lost data or was replaced" in ran.err


@pytest.mark.ci
def test_merge_warns_that_extra_keys_expire_with_their_directory(source, target):
    source.client.update_dir("/app", ttl=300)
    target.client.set("/app/deep/mine", "1")
    words = ("sync", "--merge", source.url, target.url)
    assert kvraftctl(*words, "--dry-run", "--delete").err == ""
    for mode in ("--dry-run", "--once"):
        ran = kvraftctl(*words, mode)
        assert (ran.code, ran.err.count("\n")) == (0, 1)
        assert "the directory /app gets the source's TTL" in ran.err


def test_a_queue_that_new_keys_would_overtake_is_not_safe_to_switch(source, target):
    source.client.set("/jobs/00000000000000005000", "job")
    source.client.set("/done/00000000000000000001", "job")
    ran = kvraftctl("sync", "--once", source.url, target.url)
    assert (ran.code, "safe to switch" in ran.out) == (0, False)
    assert "not copied: the order of the queue /jobs:" in ran.out
    assert "queue /done" not in ran.out


@pytest.mark.parametrize("command", ["sync", "diff"])
@pytest.mark.parametrize(
    ("endpoints", "words", "is_sent"),
    [
        ("https://new:2379", [], False),
        ("https://new:2379", ["--username", "root"], False),
        ("https://new:2379", ["--username", "root:secret"], True),
        ("http://new:2379", [], True),
    ],
)
def test_the_password_of_an_https_cluster_is_not_sent_over_http(
    monkeypatch, command, endpoints, words, is_sent
):
    for name, value in {"ENDPOINTS": endpoints, "USER": "root", "PASSWORD": "secret"}.items():
        monkeypatch.setenv(f"ETCDCTL_{name}", value)
    with Stub(lambda _: http_response(404)) as old, Stub(lambda _: http_response(404)) as new:
        assert kvraftctl(*words, command, old.url, new.url).code == 2
    sent = {request.headers.get("Authorization") for request in (*old.seen, *new.seen)}
    assert sent
    assert (basic_auth("root:secret") in sent) is is_sent


@pytest.mark.ci
def test_merge_removes_only_the_copies_of_a_deleted_directory(source, target):
    target.client.set("/app/mine", "1")

    def delete():
        for key in ("/app", "/session"):
            source.client.delete(key, recursive=True)
        interrupt()

    writer = target.at_next_write(delete)
    ran = kvraftctl("sync", "--merge", source.url, target.url)
    writer.join()
    assert ran.code == 0, ran
    assert target.keys() == source.keys() | {"/app": None, "/app/mine": "1"}


@pytest.mark.ci
@pytest.mark.parametrize("command", ["sync", "diff"])
@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize(
    ("status", "enabled", "is_named", "is_sent"),
    [
        pytest.param(200, False, False, False, id="no auth"),
        pytest.param(200, True, False, True, id="auth"),
        pytest.param(200, False, True, True, id="own user"),
        pytest.param(401, None, False, True, id="gateway with a password"),
        pytest.param(404, None, False, True, id="gateway for keys"),
        pytest.param(503, None, False, False, id="outage"),
    ],
)
def test_http_side_without_auth_gets_no_password_beside_an_https_side(
    tmp_path, monkeypatch, command, side, status, enabled, is_named, is_sent
):
    monkeypatch.setattr("kvraft_cli.extra_command.TREE_TIMEOUT_S", 0.0)
    authority = Authority(tmp_path)
    files = authority.issue("server", "127.0.0.1")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(files.cert_file, files.key_file)

    def respond(request):
        if request.target == "/v2/auth/enable":
            return http_response(status, {"enabled": enabled})
        return http_response(404, {"errorCode": 100, "message": "Key not found"})

    with Stub(respond) as plain, Stub(respond, tls=tls) as encrypted:
        urls = (plain.url, encrypted.url) if side == "source" else (encrypted.url, plain.url)
        flags = [f"--{side}-user=root:secret"] * is_named
        flags += ["--dry-run", "--same-ids"] * (command == "sync")
        access = ["--ca-file", str(authority.file), "-u", "root:secret"]
        access += ["--total-timeout=1s"] * (status == 503)
        ran = kvraftctl(*access, command, "--prefix=/a", *flags, *urls)
    sent = [
        basic_auth("root:secret") in [request.headers.get("Authorization") for request in stub.seen]
        for stub in (plain, encrypted)
    ]
    assert sent == [is_sent, status != 503]
    assert (f"{side.upper()}: " in ran.err) is (status == 503)


@pytest.mark.ci
@pytest.mark.parametrize("key", ["/bytes", "/_locks/bytes"])
def test_value_that_is_not_utf8_is_listed_as_not_copied(source, target, key):
    source.set_bytes(key, b"\xff")
    for mode in ("--dry-run", "--once"):
        ran = kvraftctl("sync", mode, source.url, target.url)
        assert f"not copied: the invalid UTF-8 in {key}, which " in ran.out
        assert (ran.code, ran.err, "safe to switch" in ran.out) == (0, "", False)


@pytest.mark.ci
def test_verdict_lists_the_values_that_are_not_utf8_at_the_end(source, target):
    def change():
        source.client.set("/corrected", "text")
        source.set_bytes("/late", b"\xff")
        interrupt()

    source.set_bytes("/corrected", b"\xff")
    writer = target.at_next_write(change)
    ran = kvraftctl("sync", source.url, target.url)
    writer.join()
    assert "not copied: the invalid UTF-8 in /late, which " in ran.out

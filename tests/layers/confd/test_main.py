"""The confd process: signals, resource loading, store connections, `-diff` and `-explain`."""

import base64
import signal
import threading

import pytest

from kvraft.errors import CallerError
from kvraft.layers.confd import main, settings, toml
from kvraft.layers.confd.main import open_backend
from kvraft.layers.confd.preview import diff_files, explain
from kvraft.layers.confd.settings import ConfdSettings
from kvraft.lib.net.srv import SrvLookupError, SrvRecord
from tests.layers.confd.fakes import FakeStore, resource, updater_for
from tests.server.transport.authority import Authority
from tests.support.scripted import Stub, http_response

LISTING = {
    "action": "get",
    "node": {"key": "/a", "value": "secret", "modifiedIndex": 5, "createdIndex": 5},
}


def parse(*args):
    parsed = settings.parse(["-config-file", "/none", *args], {}, toml.load)
    assert isinstance(parsed, ConfdSettings)
    return parsed


@pytest.fixture
def pause():
    before = signal.signal(signal.SIGTERM, main._on_signal)
    descriptor = signal.set_wakeup_fd(-1)
    yield main._Pause()
    signal.set_wakeup_fd(descriptor)
    signal.signal(signal.SIGTERM, before)


def test_signal_delivered_to_another_thread_interrupts_pause(pause):
    """This happens while that thread starts a command. The main thread must wake up."""

    def interrupt():
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

    thread = threading.Thread(target=interrupt)

    def start_and_pause():
        thread.start()
        pause()

    with pytest.raises(main._Signalled) as caught:
        start_and_pause()
    assert caught.value.number == signal.SIGTERM
    thread.join()


def test_pause_returns_after_timeout(pause):
    pause(0.001)


@pytest.mark.parametrize("same", ["{{.name}}", "./{{.name}}", "../out//{{.name}}"])
def test_two_each_resources_with_same_dest_are_rejected(tmp_path, same):
    """Each resource would keep pruning the files of the other."""
    directory = tmp_path / "conf.d"
    directory.mkdir()
    for name, dest in (("a", "{{.name}}"), ("b", same), ("c", "c-{{.name}}")):
        text = f'[template]\nsrc = "a"\neach = "/{name}/*"\ndest = "/out/{dest}"'
        (directory / f"{name}.toml").write_text(text)
    groups, error = main._load_groups(parse("-confdir", str(tmp_path)))
    assert [group[0].each for group in groups] == ["/a/*", "/c/*"]
    assert str(error) == f"{directory}/b.toml and {directory}/a.toml have the same dest: change one"


@pytest.mark.parametrize("copy", ["a-copy", "z-copy"])
@pytest.mark.parametrize(
    ("keys", "is_pruned"),
    [
        ('each = "/users/*"', True),
        ('each = "/admins/*"', False),
        ('each = "/users/*"\nprefix = "/test"', False),
    ],
)
def test_a_copy_with_the_same_dest_stops_pruning_only_if_its_keys_differ(
    tmp_path, copy, keys, is_pruned
):
    for name in ("conf.d", "templates", "out"):
        (tmp_path / name).mkdir()
    (tmp_path / "templates/any").write_text("{{.name}}")
    common = f'[template]\nsrc = "any"\ndest = "{tmp_path}/out/{{{{.name}}}}"\nprune = true\n'

    def render(*names):
        store = FakeStore({f"/users/{name}": "1" for name in names})
        main._run_each(parse(f"-confdir={tmp_path}", "-onetime"), store, updater_for(store))
        return sorted(path.name for path in (tmp_path / "out").glob("[!.]*"))

    (tmp_path / "conf.d/original.toml").write_text(f'{common}each = "/users/*"')
    assert render("ann", "bob") == ["ann", "bob"]
    (tmp_path / f"conf.d/{copy}.toml").write_text(common + keys)
    assert render("ann") == (["ann"] if is_pruned else ["ann", "bob"])
    (tmp_path / f"conf.d/{copy}.toml").unlink()
    assert render("ann") == ["ann"]


@pytest.mark.parametrize("values", [{}, {"/sites/*.org": "1"}])
def test_a_missing_directory_or_a_skipped_key_does_not_delay_exec(tmp_path, values):
    """`-exec` waits for a pass without an error; `-onetime` reports a skipped key."""
    (tmp_path / "conf.d").mkdir()
    text = f'[template]\nsrc = "a"\neach = "/sites/*"\ndest = "{tmp_path}/{{{{.name}}}}"'
    (tmp_path / "conf.d" / "a.toml").write_text(text)
    store, confdir = FakeStore(values), f"-confdir={tmp_path}"
    updater = updater_for(store)
    assert main._run_each(parse(confdir, "-watch", "-exec=true"), store, updater) is None
    assert bool(main._run_each(parse(confdir, "-onetime"), store, updater)) == bool(values)


def require_password(seen):
    """Respond like a store that requires basic authentication."""
    if seen.headers.get("authorization") == f"Basic {base64.b64encode(b'me:word').decode()}":
        return http_response(200, LISTING, X_Etcd_Index=5)
    return http_response(401, {"message": "Insufficient credentials"})


@pytest.fixture
def port(tmp_path):
    """The port of a store that also requires a client certificate."""
    with Stub(require_password, Authority(tmp_path).server_context(auth=True)) as server:
        yield server.port


def tls_settings(directory, *args):
    """Settings with a client certificate and a password."""
    certificates = {"cert": "server.cert.pem", "key": "server.key.pem", "ca-keys": "ca.pem"}
    flags = [f"-client-{name}={directory / file}" for name, file in certificates.items()]
    return parse(*flags, "-basic-auth", "-username=me", "-password=word", *args)


def test_backend_authenticates_with_certificate_and_password(port, tmp_path):
    backend, _ = open_backend(tls_settings(tmp_path, f"-node=https://127.0.0.1:{port}"), {})
    assert backend.read(["/a"]).values == {"/a": "secret"}
    backend.close()


def test_backend_discovers_members_from_srv_records(port, tmp_path, monkeypatch):
    def look_up(name):
        if name != "_etcd._tcp.example.com.":
            raise SrvLookupError("lookup x on 127.0.0.1:53: connection refused")
        return [SrvRecord("localhost.", port, 0, 0)]

    monkeypatch.setattr("kvraft.lib.net.srv.look_up", look_up)
    found = tls_settings(tmp_path, "-srv-domain=example.com", "-scheme=https")
    backend, _ = open_backend(found, {})
    assert backend.read(["/a"]).values == {"/a": "secret"}
    backend.close()
    with pytest.raises(CallerError, match=r"^Cannot get nodes from SRV records lookup .*refused"):
        open_backend(tls_settings(tmp_path, "-srv-record=_none._tcp.example.com"), {})


def test_diff_files_returns_unified_diff(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    new.write_text("a\nc")
    shown = f"--- {old}\n+++ {old} (new)\n"
    assert diff_files(str(old), str(new)) == (
        shown + "@@ -0,0 +1,2 @@\n+a\n+c\n\\ No newline at end of file\n"
    )
    old.write_text("a\nb\n")
    assert diff_files(str(old), str(new)) == (
        shown + "@@ -1,2 +1,2 @@\n a\n-b\n+c\n\\ No newline at end of file\n"
    )


def test_explain_lists_keys_available_to_template(tmp_path):
    store = FakeStore({"/a/name": "x", "/a/port": "1", "/b": "2"})
    config = resource(tmp_path, '{{getv "/a/name"}}')
    text, is_complete = explain(config, store)
    assert is_complete
    assert text.splitlines()[1:] == ["  /a/name", "  /a/port"]


def test_explain_suggests_similar_key_for_missing_key(tmp_path):
    store = FakeStore({"/a/name": "x", "/a/port": "1"})
    text, is_complete = explain(resource(tmp_path, '{{getv "/a/nmae"}}'), store)
    assert not is_complete
    assert text.endswith("key does not exist: /a/nmae; did you mean /a/name?\n")
    text, is_complete = explain(resource(tmp_path, keys=("/a/prot",)), store)
    assert not is_complete
    assert "100: Key not found (/a/prot) [1]; did you mean /a/port?\n" in text


def test_explain_reports_too_few_keys(tmp_path):
    text, is_complete = explain(resource(tmp_path, min_keys=2), FakeStore({"/a": "1"}))
    assert ("min_keys is 2, but found 1" in text, is_complete) == (True, False)

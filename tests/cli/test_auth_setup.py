"""`auth setup`, `grant`, `revoke` and `remove`, against members in this process."""

import json
import re
import shlex
from base64 import b64encode
from contextlib import ExitStack
from http.client import HTTPConnection

import pytest

from jepsen_like.cluster.members import ETCD, Cluster, wait_until
from kvraft.embedded.sync import SyncNode
from kvraft.lib.cli.errors import DeadlineExceeded
from kvraft.lib.cli.http import Transport
from kvraft.lib.http.message import basic_auth
from kvraft.server.api.client_port import ClientPort
from kvraft_cli import main
from kvraft_cli.session import Session
from tests.cli.conftest import Ran, Stream, kvraftctl

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("quick_hashes")]

PATIENT = ("--timeout", "60s", "--total-timeout", "60s")
DONE = "Auth is enabled for v2 and v3; anonymous requests are rejected\n"
ROOT = ("-u", "root:pw")
BOTH = {"v2", "v3"}


class Server:
    """One member, with requests that share no code with the commands."""

    def __init__(self, url):
        self.url = url

    def ctl(self, *words, typed=b""):
        return kvraftctl("--endpoints", self.url, *PATIENT, *words, typed=typed)

    def root(self, line):
        """Run a command as root; a new user gets the password `s`."""
        return self.ctl(*ROOT, *shlex.split(line), typed=b"s\n")

    def prepare(self, *lines):
        for line in lines:
            assert self.root(line).code == 0, line

    def prepare_v3(self, method, **request):
        token = self.v3("auth/authenticate", name="root", password="pw")[1]["token"]
        assert self.v3(f"auth/{method}", token, **request)[0] == 200

    def allow_v3_reads(self, role, key, end):
        key, end = (b64encode(each.encode()).decode() for each in (key, end))
        self.prepare_v3("role/grant", name=role, perm={"key": key, "range_end": end})

    def send(self, method, target, login="", body=None):
        connection = HTTPConnection(self.url.removeprefix("http://"), timeout=60)
        try:
            connection.request(method, target, body, {"Authorization": login} if login else {})
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def v2(self, method, target, user=""):
        return self.send(method, f"/v2/keys{target}", user and basic_auth(user))[0]

    def v3(self, method, login="", **request):
        status, body = self.send("POST", f"/v3/{method}", login, json.dumps(request))
        return status, json.loads(body)

    def v3_put(self, key, user=""):
        name, _, password = user.partition(":")
        token = user and self.v3("auth/authenticate", name=name, password=password)[1].get("token")
        return self.v3("kv/put", token, key=b64encode(key.encode()).decode())[0]

    def writable(self, key, user=""):
        """The APIs in which the user can write the key."""
        statuses = {"v2": self.v2("PUT", f"{key}?value=1", user), "v3": self.v3_put(key, user)}
        return {api for api, status in statuses.items() if status < 300}

    def enable_v2(self, password="pw"):
        assert self.ctl(*ROOT, "user", "add", f"root:{password}").code == 0
        assert self.ctl(*ROOT, "auth", "enable").code == 0
        # As after a move from etcd, whose guests have full access.
        assert self.ctl(*ROOT, "role", "grant", "guest", "--path", "/*", "--readwrite").code == 0

    def enable_v3(self, password="pw"):
        token = self.v3("auth/authenticate", name="root", password="pw")[1].get("token")
        self.v3("auth/user/add", token, name="root", password=password)
        self.v3("auth/user/grant", token, user="root", role="root")
        assert self.v3("auth/enable", token)[0] == 200

    def assert_protected(self):
        assert self.writable("/k") == set()
        assert self.v2("GET", "/") == 401
        assert self.writable("/k", "root:pw") == {"v2", "v3"}


@pytest.fixture
def start():
    with ExitStack() as running:

        def start(**options):
            node = SyncNode(name="n", client_url="http://127.0.0.1:0", **options)
            return Server(running.enter_context(node).client_url)

        yield start


@pytest.fixture
def server(start):
    return start(enable_v3=True)


@pytest.fixture
def protected(server):
    assert server.ctl(*ROOT, "auth", "setup").code == 0
    return server


@pytest.fixture
def granted(protected):
    protected.prepare("auth grant web /app")
    return protected


def test_setup_protects_both_apis_and_a_second_run_changes_nothing(server):
    assert server.ctl("auth", "setup", typed=b"pw\n") == Ran(
        0,
        "Password for root: \n"
        "v2: created the user root\n"
        "v2: created the role guest without permissions\n"
        "v2: enabled auth\n"
        "v3: created the user root\n"
        "v3: created the role root\n"
        "v3: granted the role root to the user root\n"
        "v3: enabled auth\n" + DONE,
        "",
    )
    server.assert_protected()
    assert server.ctl(*ROOT, "auth", "setup") == Ran(0, DONE, "")


@pytest.mark.parametrize("command", ["setup", "enable"])
def test_the_new_guest_role_has_lists_that_python_etcd_can_read(start, command):
    server = start()
    server.prepare("user add root:pw", f"auth {command}")
    _, body = server.send("GET", "/v2/auth/roles/guest", basic_auth("root:pw"))
    assert json.loads(body)["permissions"] == {"kv": {"read": [], "write": []}}


def test_setup_without_v3_protects_v2(start):
    server = start()
    ran = server.ctl(*ROOT, "auth", "setup")
    assert ran.out.endswith("Auth is enabled for v2; anonymous requests are rejected\n")
    assert (server.v2("GET", "/"), server.v2("GET", "/", "root:pw")) == (401, 200)


def test_setup_protects_v3_if_only_a_later_endpoint_serves_it(start, server, monkeypatch):
    monkeypatch.setattr("kvraft_cli.session.shuffled", list)
    endpoints = f"{start().url},{server.url}"
    ran = kvraftctl("--no-sync", "--endpoints", endpoints, *PATIENT, *ROOT, "auth", "setup")
    assert ran.out.endswith(DONE)
    assert "v3" not in server.writable("/k")


@pytest.mark.parametrize(
    ("variables", "words", "typed"),
    [
        ({"ETCDCTL_USER": "root", "ETCDCTL_PASSWORD": "pw"}, (), b"other\n"),
        ({"ETCDCTL_PASSWORD": "pw"}, (), b""),
        ({"ETCDCTL_USER": "root"}, (), b"pw\n"),
        ({"ETCDCTL_USER": "web", "ETCDCTL_PASSWORD": "other"}, ("-u", "root"), b"pw\n"),
    ],
)
def test_setup_password_sources(server, monkeypatch, variables, words, typed):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    ran = server.ctl(*words, "auth", "setup", typed=typed)
    assert (ran.code, ran.err) == (0, "")
    server.assert_protected()


def test_setup_rejects_a_mistyped_new_password(server, monkeypatch):
    monkeypatch.setattr("kvraft.lib.system.without_echo", lambda *_, **__: ExitStack())
    stdin, stderr = Stream(b"pw\npq\n", terminal=True), Stream()
    assert main.run(("--endpoints", server.url, "auth", "setup"), stdin, Stream(), stderr) == 1
    assert stderr.text() == "cannot set up auth: the passwords differ\n"
    assert server.ctl("user", "list").out == ""


@pytest.mark.parametrize("api", ["v2", "v3"])
def test_setup_completes_a_half_protected_cluster_only_with_its_password(server, api):
    getattr(server, f"enable_{api}")()
    before = server.writable("/k")
    ran = server.ctl("-u", "root:other", "auth", "setup")
    assert (ran.code, ran.out) == (1, "")
    assert ran.err.startswith(f"cannot set up auth: {api} rejects this password for root;")
    assert server.writable("/k") == before
    ran = server.ctl(*ROOT, "auth", "setup")
    assert ("v2: revoked from the role guest: read /*; write /*\n" in ran.out) is (api == "v2")
    server.assert_protected()


def test_a_password_that_is_too_long_for_the_second_api_changes_nothing(server):
    password = "p" * 72
    server.enable_v2()
    assert server.ctl(*ROOT, "user", "passwd", "root", typed=f"{password}\n".encode()).code == 0
    ran = server.ctl("-u", f"root:{password}x", "auth", "setup")
    assert (ran.code, ran.out) == (1, "")
    assert "its first 72 bytes" in ran.err
    assert server.v2("GET", "/") == 200
    assert server.ctl("-u", f"root:{password}", "auth", "setup").code == 0
    assert server.ctl("-u", f"root:{password}x", "auth", "setup").code == 0
    ran = server.ctl("-u", f"root:{password}", "auth", "grant", "web", "/app", typed=b"w" * 73)
    assert (ran.code, ran.out) == (1, "Password for web: \n")
    assert "more than 72 bytes" in ran.err


def test_setup_reports_different_root_passwords_before_any_change(server):
    server.enable_v2()
    server.enable_v3("other")
    ran = server.ctl(*ROOT, "auth", "setup")
    assert (ran.code, ran.out) == (1, "")
    assert "`etcdctl --user root user passwd root`" in ran.err


def test_setup_reports_that_it_replaces_a_password_that_protected_nothing(server):
    server.ctl("user", "add", "root:old")
    server.v3("auth/user/add", name="root", password="old")
    ran = server.ctl(*ROOT, "auth", "setup")
    assert ran.out.count("replaced the password of the existing user root\n") == 2
    server.assert_protected()


def test_commands_interrupted_after_each_change_can_be_repeated(server, monkeypatch):
    request, changes = Session.request, set()

    def lose_response(session, method, path, body=None, *arguments, **options):
        response = request(session, method, path, body, *arguments, **options)
        is_change = method == "PUT" or path.endswith(("/add", "/grant", "/enable")) and body
        if is_change and (path, body) not in changes:
            changes.add((path, body))
            raise DeadlineExceeded
        return response

    monkeypatch.setattr(Session, "request", lose_response)
    failures = 0
    for words in (("setup",), ("grant", "web", "/app")):
        while server.ctl(*ROOT, "auth", *words, typed=b"s\n").code:
            failures += 1
            assert failures == len(changes)
            if b"true" in server.send("GET", "/v2/auth/enable")[1]:
                assert server.v2("GET", "/") == 401, "guests have access at no moment"
    assert failures == 15
    server.assert_protected()
    assert server.writable("/app/k", "web:s") == {"v2", "v3"}


def test_setup_fails_if_anonymous_requests_still_succeed(start, monkeypatch):
    server = start(enable_v3=True, enable_v2=True)
    monkeypatch.setattr("kvraft_cli.auth_apis.V3.protect", lambda _: None)
    ran = server.ctl(*ROOT, "auth", "setup")
    assert ran.code == 1
    assert ran.err.startswith("cannot set up auth: v3 still accepts anonymous requests\n")


def test_grant_gives_one_prefix_in_both_apis_and_a_second_run_changes_nothing(protected):
    done = "User web can read and write /app/ in v2 and v3\n"
    assert protected.ctl("-u", "root", "auth", "grant", "web", "/app", typed=b"pw\ns\n") == Ran(
        0,
        "Password: \nPassword for web: \n"
        "v2: created the user web\n"
        "v2: created the role rw:app\n"
        "v2: allowed the role rw:app to read and write /app and /app/*\n"
        "v2: granted the role rw:app to the user web\n"
        "v3: created the user web\n"
        "v3: created the role rw:app\n"
        "v3: allowed the role rw:app to read and write the prefix /app/\n"
        "v3: granted the role rw:app to the user web\n" + done,
        "",
    )
    for method, target, status in (
        ("GET", "/app/?recursive=true", 404),
        ("PUT", "/app?dir=true", 201),
        ("POST", "/app?value=1", 201),
        ("GET", "/app", 200),
        ("GET", "/app/?recursive=true", 200),
        ("GET", "/app/?recursive=true&wait=true&waitIndex=1", 200),
        ("DELETE", "/app/?recursive=true", 200),
        ("GET", "/", 401),
    ):
        assert protected.v2(method, target, "web:s") == status, target
    assert protected.writable("/app/a/b", "web:s") == {"v2", "v3"}
    again = protected.ctl(*ROOT, "auth", "grant", "web", "/app/", typed=b"s\n")
    assert again == Ran(0, f"Password for web: \n{done}", "")


def test_grant_covers_no_sibling_that_begins_with_the_same_name(granted):
    # These sort before and after `/app/`, so they test both ends of the v3 range.
    for key in ("/app-secrets", "/app-secrets/k", "/app.", "/app0", "/apple"):
        assert granted.writable(key, "web:s") == set(), key
        assert granted.v2("GET", key, "web:s") == 401, key
    assert granted.writable("/app/k", "web:s") == BOTH


def test_grant_keeps_the_password_of_an_existing_user(protected):
    grant = (*ROOT, "auth", "grant", "web")
    protected.ctl(*grant, "/a", typed=b"s\n")
    ran = protected.ctl(*grant, "/b", typed=b"other\n")
    assert ran.err.startswith("cannot grant access: v2 rejects this password for web;")
    assert protected.writable("/b/k", "web:s") == set()
    assert protected.ctl(*grant, "/b").code == 0
    assert protected.writable("/b/k", "web:s") == {"v2", "v3"}


def test_grant_with_an_empty_password_serves_a_v3_user_without_one(protected):
    protected.prepare_v3("user/add", name="web", options={"no_password": True})
    protected.prepare("user add web:s")
    ran = protected.ctl(*ROOT, "auth", "grant", "web", "/app")
    assert (ran.code, "v3: granted the role rw:app to the user web" in ran.out) == (0, True)
    assert protected.writable("/app/k", "web:s") == {"v2"}


def test_grant_keeps_similar_prefixes_apart(protected):
    prefixes = "/a/b", "/a:b", "/a%3Ab", "/ü ?#"
    for number, prefix in enumerate(prefixes):
        assert protected.ctl(*ROOT, "auth", "grant", f"u{number}", prefix, typed=b"s\n").code == 0
    allowed = [protected.v3_put(f"{prefix}/k", "u1:s") == 200 for prefix in prefixes]
    assert allowed == [False, True, False, False]
    protected.ctl(*ROOT, "auth", "grant", "bare", "a/b", typed=b"s\n")
    assert (protected.v3_put("a/b/k", "bare:s"), protected.v3_put("/a/b/k", "bare:s")) == (200, 403)


@pytest.mark.parametrize("api", ["v2", "v3"])
def test_grant_rejects_an_existing_role_with_other_permissions(server, api):
    if api == "v2":
        server.ctl("role", "add", "rw:app")
        server.ctl("role", "grant", "rw:app", "--path", "/*", "--read")
    else:
        server.v3("auth/role/add", name="rw:app")
        server.v3("auth/role/grant", name="rw:app", perm={"key": "AA==", "range_end": "AA=="})
    ran = server.ctl("auth", "grant", "web", "/app", typed=b"s\n")
    assert (ran.code, ran.out) == (1, "")
    assert f"the role rw:app has other permissions in {api}, which web" in ran.err
    assert server.ctl("user", "list").out == ""


def test_grant_warns_if_guests_can_read_the_prefix(start):
    server = start()
    server.enable_v2()
    ran = server.ctl(*ROOT, "auth", "grant", "web", "/app", typed=b"s\n")
    warning = "warning: the role guest lets any client read /app/; run `kvraftctl auth setup`\n"
    assert (ran.code, ran.err) == (0, warning)


def test_setting_a_password_may_outlast_the_header_timeout(server, monkeypatch):
    exchange = Transport.exchange

    def hash_slowly(transport, method, url, **options):
        if b'"password"' in (options.get("body") or b"") and options["header_timeout_s"]:
            raise DeadlineExceeded
        return exchange(transport, method, url, **options)

    monkeypatch.setattr(Transport, "exchange", hash_slowly)
    assert server.ctl(*ROOT, "auth", "setup").out.endswith(DONE)


def test_a_grant_in_the_closed_v3_api_takes_effect_after_setup(server):
    server.prepare("user add root:pw", "auth enable")
    ran = server.root("auth grant web /app")
    warning = "warning: the v3 keys stay closed to web until you run `kvraftctl auth setup`\n"
    assert (ran.code, ran.err) == (0, warning)
    assert server.writable("/app/k", "web:s") == {"v2"}
    ran = server.root("--debug auth setup")
    assert ran.out.endswith("v3: enabled auth\n" + DONE)
    assert "/v3/auth/enable" in ran.err
    assert f".{b'pw'.hex()}" not in ran.out + ran.err, "the token contains the password"
    assert server.writable("/app/k", "web:s") == BOTH


def test_grant_before_setup_warns_and_takes_effect_later(server):
    ran = server.ctl("auth", "grant", "web", "/app", typed=b"s\n")
    warning = "warning: any client can read and write v2 and v3 keys; run `kvraftctl auth setup`\n"
    assert (ran.code, ran.err) == (0, warning)
    server.ctl(*ROOT, "auth", "setup")
    assert server.writable("/app/k", "web:s") == {"v2", "v3"}


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (("auth", "setup"), "the password is empty"),
        (("auth", "setup", "pw"), "takes no arguments"),
        (("-u", "web:pw", "auth", "setup"), "needs the user root, not web"),
        (("-u", "root:\udce9", "auth", "setup"), "not UTF-8"),
        (("auth", "grant", "web", "/app"), "needs an administrator"),
        (("-u", "root:other", "auth", "grant", "web", "/app"), "rejects this password for root"),
        ((*ROOT, "auth", "grant", "web", "/app"), "the password is empty"),
        ((*ROOT, "auth", "grant", "web"), "expected a user and a prefix"),
        *(
            ((*ROOT, "auth", "grant", user, "/a"), "needs a name")
            for user in ("root", "a/b", "a:b")
        ),
        *(((*ROOT, "auth", "grant", "web", path), "plain path") for path in ("", "/a*", "/a/..")),
    ],
)
def test_bad_input_changes_nothing(protected, words, cause):
    ran = protected.ctl(*words)
    assert ran.code == 1
    assert cause in ran.err
    assert protected.ctl(*ROOT, "user", "list").out == "root\n"


def test_debug_output_masks_passwords(server, monkeypatch):
    monkeypatch.setenv("ETCDCTL_USER", "root")
    monkeypatch.setenv("ETCDCTL_PASSWORD", 'secret"secret')
    for line in ("setup", "grant web /app", "revoke web /app", "remove web"):
        ran = server.ctl("--debug", "auth", *line.split(), typed=b"secret2\n")
        assert (ran.code, "***" in ran.err) == (0, True)
        assert "secret" not in ran.out + ran.err


@pytest.mark.parametrize(
    "withdraw",
    [
        lambda server: server.prepare("role revoke rw:app --path /app/* --write"),
        lambda server: server.allow_v3_reads("rw:app", "/app/", "/app0"),
    ],
    ids=["narrowed", "narrowed in v3"],
)
def test_grant_does_not_restore_the_access_of_another_user(granted, withdraw):
    withdraw(granted)
    before = granted.writable("/app/k", "web:s"), granted.root("role list")
    ran = granted.root("auth grant shop /app")
    assert (ran.code, ran.out) == (1, "")
    assert "would also give access to web;" in ran.err
    assert (granted.writable("/app/k", "web:s"), granted.root("role list")) == before
    granted.prepare(*re.findall("`kvraftctl (.*?)`", ran.err), "auth grant shop /app")
    assert granted.writable("/app/k", "web:s") == set()
    assert granted.writable("/app/k", "shop:s") == BOTH


def test_a_deleted_role_blocks_neither_other_prefixes_nor_its_only_user(granted):
    granted.prepare("user grant root --roles rw:app", "role remove rw:app", "auth grant shop /b")
    assert granted.writable("/b/k", "web:s") == set()
    granted.prepare("auth grant web /app")
    assert granted.writable("/app/k", "web:s") == BOTH


def test_revoke_affects_one_user_and_one_prefix(granted):
    granted.prepare("auth grant shop /app", "auth grant web /apple")
    assert granted.root("auth revoke web /app") == Ran(
        0,
        "v2: revoked the role rw:app from the user web\n"
        "v3: revoked the role rw:app from the user web\n"
        "User web can no longer read or write /app/ in v2 and v3\n",
        "",
    )
    assert granted.writable("/app/k", "web:s") == set()
    assert granted.writable("/app/k", "shop:s") == granted.writable("/apple/k", "web:s") == BOTH


def test_remove_affects_one_user_even_if_it_has_a_deleted_role(granted):
    granted.prepare("auth grant shop /app", "auth grant web /b", "role remove rw:b")
    assert granted.root("auth remove web") == Ran(
        0,
        "v2: removed the user web\n"
        "v3: removed the user web\n"
        "User web no longer exists in v2 or v3\n",
        "",
    )
    assert granted.writable("/app/k", "web:s") == set()
    assert granted.writable("/app/k", "shop:s") == BOTH


@pytest.mark.parametrize("line", ["auth revoke web /app", "auth remove web"])
@pytest.mark.parametrize("api", ["v2", "v3"])
def test_a_withdrawal_also_covers_an_api_without_auth(server, api, line):
    getattr(server, f"enable_{api}")()
    server.prepare("auth grant web /app", "auth grant shop /app")
    server.root(line)
    server.prepare("auth setup")
    assert server.writable("/app/k", "web:s") == set()
    assert server.writable("/app/k", "shop:s") == BOTH


@pytest.fixture
def without_v2(start, monkeypatch):
    """A member with `--enable-v2=false` and v3 auth, on which ann is a v3 user."""
    monkeypatch.setattr(ClientPort, "__init__", disabling_v2(ClientPort.__init__))
    server = start(enable_v3=True)
    server.prepare("auth setup", "auth grant ann /app")
    assert server.v2("GET", "/") == 404
    return server


def disabling_v2(init):
    return lambda *arguments, **options: init(*arguments, **options | {"enable_v2": False})


def add_v2_administrator(server):
    server.enable_v2()
    server.prepare("user add ann:s", "user grant ann --roles root")
    assert is_v2_administrator(server)


def is_v2_administrator(server):
    return server.send("GET", "/v2/auth/users", basic_auth("ann:s"))[0] == 200


@pytest.mark.parametrize("is_in_v3", [False, True])
def test_remove_deletes_a_v2_administrator_while_v2_is_disabled(without_v2, is_in_v3):
    add_v2_administrator(without_v2)
    if not is_in_v3:
        without_v2.prepare_v3("user/delete", name="ann")
    ran = without_v2.root("auth remove ann")
    assert (ran.code, ran.err) == (0, "")
    assert not is_v2_administrator(without_v2)
    assert without_v2.writable("/app/k", "ann:s") == set()


def test_remove_warns_if_the_disabled_v2_rejects_the_administrator(without_v2):
    add_v2_administrator(without_v2)
    without_v2.prepare("user passwd root")
    ran = without_v2.root("auth remove ann")
    assert (ran.code, ran.out.splitlines()[-1]) == (0, "User ann no longer exists in v3")
    assert ran.err.startswith("warning: ann may remain in v2,")
    (advice,) = re.findall("`kvraftctl (.*?)`", ran.err)
    assert without_v2.ctl("-u", "root:s", *advice.split()).code == 0
    assert not is_v2_administrator(without_v2)


def test_remove_does_not_mention_a_disabled_v2_that_lacks_the_user(without_v2):
    out = "v3: removed the user ann\nUser ann no longer exists in v3\n"
    assert without_v2.root("auth remove ann") == Ran(0, out, "")


@pytest.mark.realetcd
def test_commands_find_a_v2_user_that_etcd_does_not_list(tmp_path):
    with Cluster(ETCD, 1, tmp_path) as cluster:
        server = Server(cluster.start().members[0].client_url)
        wait_until("auth is served", lambda: server.send("GET", "/v2/auth/enable")[0] == 200)
        server.prepare("auth setup", "auth grant _svc /a", "auth grant _svc /b")
        server.prepare("auth revoke _svc /a")
        assert server.writable("/a/k", "_svc:s") == set()
        assert server.writable("/b/k", "_svc:s") == BOTH
        server.prepare("auth grant _old /c", "role remove rw:c")
        for user in ("_svc", "_old"):
            assert f"v2: removed the user {user}" in server.root(f"auth remove {user}").out
            assert "there is no user" in server.root(f"auth remove {user}").err
        assert server.writable("/b/k", "_svc:s") == set()


def test_revoke_suggests_an_earlier_run_only_if_no_access_remains(granted):
    for prefix, remains in (("/app/sub", True), ("/other", False)):
        ran = granted.root(f"auth revoke web {prefix}")
        assert ran.code == 1
        assert ("can still access" in ran.err) is remains
        assert ("already revoked" in ran.err) is not remains


@pytest.mark.parametrize("line", ["auth revoke web /app", "auth remove web"])
def test_an_interrupted_withdrawal_can_be_repeated(granted, monkeypatch, line):
    request = Session.request

    def time_out_in_v3(session, method, path, *arguments, **options):
        if path.endswith(("/revoke", "/delete")):
            raise DeadlineExceeded
        return request(session, method, path, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Session, "request", time_out_in_v3)
        ran = granted.root(line)
    assert (ran.code, ran.out.count("\n"), "repeat the command" in ran.err) == (1, 1, True)
    assert granted.writable("/app/k", "web:s") == {"v3"}
    granted.prepare(line)
    assert granted.writable("/app/k", "web:s") == set()


def test_a_withdrawal_with_bad_input_fails_and_changes_nothing(granted):
    for line, cause in (
        ("revoke wbe /app", "there is no user 'wbe'"),
        ("revoke web /ap", "web has no grant for /ap/"),
        ("revoke web app", "v2: the role rw:app gives web access"),
        ("revoke web /app/sub", "v3: the role rw:app gives web access"),
        ("revoke web /app/sub", "run `kvraftctl auth revoke web /app`"),
        ("revoke web", "expected a user and a prefix"),
        ("revoke root /app", "root always has full access"),
        ("remove root", "root always has full access"),
        ("remove web /app", "expected a user"),
        *((f"remove {user}", "there is no user") for user in ("wbe", "web/", "''", "../enable")),
    ):
        ran = granted.root(f"auth {line}")
        assert (ran.code, ran.out, cause in ran.err) == (1, "", True), line
    assert granted.writable("/app/k", "web:s") == BOTH


def check_revoke(server, remaining):
    """The command fails and names the remaining access, if there is any."""
    ran = server.root("auth revoke web /app")
    assert "revoked the role rw:app" in ran.out
    assert (ran.code, "no longer" in ran.out) == ((1, False) if remaining else (0, True))
    assert remaining in ran.err


@pytest.mark.parametrize(
    ("role", "permission", "remains"),
    [
        *(("other", f"{path} --write", True) for path in ("/*", "/ap*", "/app", "/app/a/b")),
        *(("other", f"{path} --read", False) for path in ("/", "/apple*", "/ap/*")),
        ("guest", "/app/a --write", True),
        ("guest", "/ --read", True),
        ("guest", "/ap --read", False),
    ],
)
def test_revoke_reports_other_v2_roles(granted, role, permission, remains):
    granted.prepare("role add other", "user grant web --roles other")
    granted.prepare(f"role grant {role} --path {permission}")
    check_revoke(granted, f"v2: the role {role} gives" if remains else "")


@pytest.mark.parametrize(
    ("key", "end", "remains"),
    [
        *((*keys, True) for keys in (("/app/a", ""), ("/", "\0"), ("/", "/app/a"))),
        *((*keys, False) for keys in (("/app", ""), ("/app0", "\0"), ("/", "/app/"))),
    ],
)
def test_revoke_reports_other_v3_roles(granted, key, end, remains):
    granted.prepare_v3("role/add", name="other")
    granted.prepare_v3("user/grant", user="web", role="other")
    granted.allow_v3_reads("other", key, end)
    check_revoke(granted, "v3: the role other gives" if remains else "")


@pytest.mark.parametrize("api", ["v2", "v3"])
def test_revoke_reports_the_role_root(granted, api):
    if api == "v2":
        granted.prepare("user grant web --roles root")
    else:
        granted.prepare_v3("user/grant", user="web", role="root")
    check_revoke(granted, f"{api}: the role root gives")


def test_revoke_warns_if_the_role_had_other_permissions(granted):
    granted.prepare("role grant rw:app --path /b --read")
    ran = granted.root("auth revoke web /app")
    assert (ran.code, ran.err) == (
        0,
        "warning: v2: web also lost the other permissions of rw:app\n",
    )


def test_withdrawals_report_anonymous_access(start):
    server = start(enable_v3=True, enable_v2=True)
    server.enable_v2()
    server.prepare("auth grant web /app")
    check_revoke(server, "v3: auth is disabled")
    ran = server.root("auth remove web")
    assert ran.code == 0
    assert "v2: the role guest gives" in ran.err
    assert "v3: auth is disabled" in ran.err


@pytest.mark.parametrize("has_v3_auth", [False, True])
def test_v2_commands_warn_that_v3_access_remains(granted, has_v3_auth):
    if not has_v3_auth:
        granted.prepare_v3("disable")
    for line, advice in (
        ("user passwd web", "`etcdctl user passwd web`"),
        ("user revoke web --roles rw:app", "`kvraftctl auth revoke USER PREFIX`"),
        ("user grant web --roles rw:app", ""),
        ("role grant guest --path /a --read", ""),
        ("role revoke guest --path /a --read", ""),
        ("role revoke rw:app --path /app --read", "`etcdctl role revoke-permission rw:app "),
        ("role remove rw:app", "`etcdctl role delete rw:app`"),
        ("user remove web", "`kvraftctl auth remove web`"),
    ):
        ran = granted.root(line)
        assert (ran.code, "v3" in ran.out) == (0, False)
        assert advice in ran.err if advice and has_v3_auth else not ran.err, line
    assert granted.writable("/app/k", "web:s") == ({"v3"} if has_v3_auth else set())


def test_grant_after_a_deleted_role_gives_its_former_users_nothing(granted):
    granted.prepare("role remove rw:app", "auth grant shop /app")
    assert "v2" not in granted.writable("/app/k", "web:s")
    assert granted.writable("/app/k", "shop:s") == BOTH

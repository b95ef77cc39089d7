"""`kvraftctl user`, `role` and `auth`: the order of checks, the prompts, the requests."""

import json
import tracemalloc

import pytest

from tests.cli.conftest import Ran, kvraftctl
from tests.cli.fakes import Cluster

AL = "/v2/auth/users/al"
R = "/v2/auth/roles/r"


@pytest.fixture
def cluster():
    fake = Cluster()
    fake.put("GET", AL, 200, {"user": "al", "roles": [{"role": "r1"}, {"role": "r2"}]})
    fake.put("PUT", AL, 200, {"user": "al"})
    fake.put("GET", R, 200, {"role": "r", "permissions": {"kv": {"read": ["/a"], "write": []}}})
    fake.put("PUT", R, 200, {"role": "r"})
    with fake.stub:
        yield fake


def last_change(cluster):
    return [request.body for request in cluster.stub.seen if request.method == "PUT"][-1]


def failed_with(text):
    return Ran(1, "", text + "\n")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("user list x", "No arguments accepted"),
        ("user add", "Please provide a username"),
        ("user add a b", "Please provide a username"),
        ("user get", "Please provide a username"),
        ("user remove", "Please provide a username"),
        ("user passwd a b", "Please provide a username"),
        ("user grant", "No roles specified; please use `-roles`"),
        ("user revoke a b", "No roles specified; please use `-roles`"),
        ("user grant --roles r", "Please provide a username"),
        ("role list x", "No arguments accepted"),
        ("role add", "Please provide a role name"),
        ("role get a b", "Please provide a role name"),
        ("role remove", "Please provide a role name"),
        ("role grant", "No path specified; please use `-path`"),
        ("role revoke --read", "No path specified; please use `-path`"),
        ("role grant --path a", "Not canonical path; please use `-path=/a`"),
        ("role grant --path /a//b/ r", "Not canonical path; please use `-path=/a/b/`"),
        ("role grant --path /a/.. r", "Not canonical path; please use `-path=/`"),
        ("role grant --path /a", "Please specify exactly one of -read, -write or -readwrite"),
        (
            "role grant --path /a --read --readwrite",
            "Please specify exactly one of -read, -write or -readwrite",
        ),
        ("role revoke --path /a/ --read", "Please provide a role name"),
        ("auth enable x", "No arguments accepted"),
        ("auth disable x", "No arguments accepted"),
    ],
)
def test_arguments_are_checked_in_order_and_before_any_request(words, text):
    dead = ("--endpoints", "http://127.0.0.1:1")
    assert kvraftctl(*dead, *words.split()) == failed_with(text)


def test_non_utf8_password_or_path_is_rejected(cluster):
    for words in (("user", "passwd", "al"), ("role", "grant", "r", "--path", "/\udcfc", "--read")):
        ran = cluster.ctl(*words, typed=b"Gr\xfc\xdfe\n")
        assert ran.code == 1
        assert ran.err.startswith("Error:  an argument is not UTF-8; ")


def test_user_get_prints_one_extra_space_per_role(cluster):
    assert cluster.ctl("user", "get", "al") == Ran(0, "User: al\nRoles:   r1 r2\n", "")
    cluster.put("GET", AL, 200, {"user": "al"})
    assert cluster.ctl("user", "get", "al") == Ran(0, "User: al\nRoles: \n", "")


def test_user_list_and_role_list_print_one_name_per_line(cluster):
    cluster.put("GET", "/v2/auth/users", 200, {"users": [{"user": "a"}, {"user": "b"}]})
    cluster.put("GET", "/v2/auth/roles", 200, {"roles": [{"role": "r"}, {"role": "root"}]})
    assert cluster.ctl("user", "list") == Ran(0, "a\nb\n", "")
    assert cluster.ctl("role", "list") == Ran(0, "r\nroot\n", "")
    cluster.put("GET", "/v2/auth/users", 200, {"users": None})
    assert cluster.ctl("user", "list") == Ran(0, "", "")


def test_user_list_keeps_no_permissions_in_memory(cluster):
    role = {"role": "r", "permissions": {"kv": {"read": ["/a"] * 2000}}}
    listing = {"users": [{"user": "a", "roles": [role]}] * 200}
    cluster.put("GET", "/v2/auth/users", 200, listing)
    tracemalloc.start()
    try:
        assert cluster.ctl("user", "list") == Ran(0, "a\n" * 200, "")
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    # As objects, the paths alone take ten times their text.
    assert peak < 8 * len(json.dumps(listing))


def test_server_error_message_is_printed_except_by_role_list(cluster):
    for path in (AL, R, "/v2/auth/users", "/v2/auth/roles"):
        cluster.put("GET", path, 401, {"message": "Insufficient credentials"})
    cluster.put("GET", "/v2/auth/roles/guest", 200, {"role": "guest"})
    cluster.put("PUT", "/v2/auth/enable", 409, {"message": "auth: already enabled"})
    assert cluster.ctl("user", "list") == failed_with("Insufficient credentials")
    assert cluster.ctl("user", "get", "al") == failed_with("Insufficient credentials")
    assert cluster.ctl("role", "get", "r") == failed_with("Insufficient credentials")
    assert cluster.ctl("role", "list") == failed_with("unexpected status code 401")
    assert cluster.ctl("auth", "enable") == failed_with("auth: already enabled")
    # a plain 404 page instead of an API error
    assert cluster.ctl("auth", "disable") == failed_with(
        "invalid character 'p' after top-level value"
    )


def test_user_add_does_not_prompt_for_an_existing_user(cluster):
    assert cluster.ctl("user", "add", "al", typed=b"pw\n") == failed_with("User al already exists")
    assert cluster.ctl("user", "add", "al:pw") == failed_with("User al already exists")
    assert {request.method for request in cluster.stub.seen} == {"GET"}


def test_user_add_takes_the_password_from_a_prompt_or_the_argument(cluster):
    cluster.put("GET", AL, 404, {"message": "auth: User al does not exist."})
    cluster.put("PUT", AL, 201, {"user": "al", "roles": None})
    done = cluster.ctl("user", "add", "al", typed=b" pw \nmore\n")
    assert done == Ran(0, "New password: \nUser al created\n", "")
    assert json.loads(last_change(cluster)) == {"user": "al", "password": "pw", "roles": None}
    assert cluster.ctl("user", "add", "al:a:<b>").out == "User al created\n"
    assert last_change(cluster) == (b'{"user":"al","password":"a:\\u003cb\\u003e","roles":null}')


def test_user_passwd_sends_the_new_password(cluster):
    done = cluster.ctl("user", "passwd", "al", typed=b"new\n")
    assert done == Ran(0, "New password: \nPassword updated\n", "")
    assert last_change(cluster) == b'{"user":"al","password":"new","roles":null}'
    cluster.put("GET", AL, 404, {"message": "auth: User al does not exist."})
    assert cluster.ctl("user", "passwd", "al") == failed_with("auth: User al does not exist.")


def test_user_grant_and_revoke_send_the_roles(cluster):
    roles = ("--roles", "r1", "-roles", "r2,r3")
    assert cluster.ctl("user", "grant", "al", *roles) == Ran(0, "User al updated\n", "")
    assert last_change(cluster) == b'{"user":"al","roles":null,"grant":["r1","r2,r3"]}'
    assert cluster.ctl("user", "revoke", "al", *roles) == Ran(0, "User al updated\n", "")
    assert last_change(cluster) == b'{"user":"al","roles":null,"revoke":["r1","r2,r3"]}'
    cluster.put("PUT", AL, 409, {"message": "auth: Granting duplicate role r1 for user al"})
    expected = failed_with("auth: Granting duplicate role r1 for user al")
    assert cluster.ctl("user", "grant", "al", *roles) == expected


@pytest.mark.parametrize(
    ("kind", "paths"),
    [
        ("read", {"read": ["/a/*"], "write": None}),
        ("write", {"read": None, "write": ["/a/*"]}),
        ("readwrite", {"read": ["/a/*"], "write": ["/a/*"]}),
    ],
)
@pytest.mark.parametrize("verb", ["grant", "revoke"])
def test_role_grant_and_revoke_send_the_permissions(cluster, verb, kind, paths):
    done = cluster.ctl("role", verb, "r", "--path", "/a/*", f"--{kind}")
    assert done == Ran(0, "Role r updated\n", "")
    nothing = {"kv": {"read": None, "write": None}}
    assert json.loads(last_change(cluster)) == {
        "role": "r",
        "permissions": nothing,
        verb: {"kv": paths},
    }
    cluster.put("GET", R, 404, {"message": "auth: Role r does not exist."})
    done = cluster.ctl("role", verb, "r", "--path", "/a", f"--{kind}")
    assert done == failed_with("auth: Role r does not exist.")


def test_user_add_never_changes_an_existing_user(cluster):
    """For a user with a removed role, the server responds with a 404 that names the role."""
    cluster.put("GET", AL, 404, {"message": "auth: Role r1 does not exist."})
    assert cluster.ctl("user", "add", "al:pw") == failed_with("User al already exists")
    cluster.put("GET", AL, 500)  # it is unknown whether the user exists
    unavailable = "client: etcd cluster is unavailable or misconfigured"
    assert cluster.ctl("user", "add", "al:pw") == failed_with(unavailable)
    assert all(request.method == "GET" for request in cluster.stub.seen)
    cluster.put("GET", AL, 404, {"message": "auth: User al does not exist."})
    cluster.ctl("user", "add", "al:pw")
    assert cluster.stub.seen[-1].headers["if-none-match"] == "*"  # guards against a concurrent add


def test_role_get_prints_permissions_and_role_add_creates_only_new_roles(cluster):
    assert cluster.ctl("role", "get", "r") == Ran(0, "Role: r\nKV Read:\n\t/a\nKV Write:\n", "")
    assert cluster.ctl("role", "add", "r") == failed_with("Role r already exists")
    cluster.put("GET", R, 404, {"message": "auth: Role r does not exist."})
    cluster.put("PUT", R, 201, {"role": "r"})
    assert cluster.ctl("role", "add", "r") == Ran(0, "Role r created\n", "")
    assert json.loads(last_change(cluster)) == {
        "role": "r",
        "permissions": {"kv": {"read": None, "write": None}},
    }


def test_user_remove_and_role_remove_report_the_result(cluster):
    cluster.put("DELETE", AL, 200)
    cluster.put("DELETE", R, 404, {"message": "auth: Role r doesn't exist."})
    assert cluster.ctl("user", "remove", "al") == Ran(0, "User al removed\n", "")
    assert cluster.ctl("role", "remove", "r") == failed_with("auth: Role r doesn't exist.")


@pytest.mark.parametrize(
    ("name", "path"), [("a b", "a%20b"), ("ä", "%C3%A4"), ("../roles/r", "../roles/r"), ("x/", "x")]
)
def test_user_name_is_escaped_and_cleaned_in_the_request_path(cluster, name, path):
    cluster.ctl("user", "get", name)
    expected = "/v2/auth/roles/r" if path.startswith("..") else f"/v2/auth/users/{path}"
    assert cluster.stub.seen[-1].target == expected


def test_login_password_is_prompted_for_and_sent(cluster):
    cluster.put("PUT", "/v2/auth/enable", 200)
    cluster.put("GET", "/v2/auth/roles/guest", 200, {"role": "guest"})
    done = cluster.ctl("-u", "root", "auth", "enable", typed=b"pw\n")
    assert done == Ran(0, "Password: \nAuthentication Enabled\n", "")
    assert cluster.stub.seen[-1].headers["authorization"] == "Basic cm9vdDpwdw=="
    # both at once: each prompt takes its line
    cluster.put("GET", AL, 404, {"message": "auth: User al does not exist."})
    done = cluster.ctl("-u", "root", "user", "add", "al", typed=b"pw\nsecret\n")
    assert done.out == "Password: \nNew password: \nUser al created\n"
    assert json.loads(last_change(cluster))["password"] == "secret"


@pytest.mark.parametrize("status", [401, 404, 500])
def test_the_probe_for_v3_auth_is_anonymous_and_cannot_fail_a_change(cluster, status):
    cluster.put("DELETE", AL, 200)
    cluster.put("POST", "/v3/kv/range", status)
    ran = cluster.ctl("--debug", "-u", "root:pw", "user", "remove", "al")
    assert (ran.code, ran.out) == (0, "User al removed\n")
    assert "v3" not in ran.err
    assert "authorization" not in cluster.stub.seen[-1].headers

"""`kvraftctl auth setup` and `auth grant` with client certificates, through proxies."""

import sys

import pytest

from jepsen_like.cluster.members import Proxy, call, wait_until
from tests.server.transport.authority import Authority
from tests.system.integration.support import run, start, tls_flags

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

KVRAFTCTL = (sys.executable, "-m", "kvraft_cli.main", "--timeout=60s", "--total-timeout=60s")


@pytest.mark.parametrize(
    "proxy_flags",
    [("--proxy=on",), ("--proxy=observe",), ("--proxy=observe", "--enable-v3"), ()],
    ids=lambda flags: " ".join(flags) or "member",
)
def test_commands_work_with_a_certificate_that_names_root(new_cluster, tmp_path, proxy_flags):
    ca, cluster = Authority(tmp_path), new_cluster(1, "--enable-v3")
    (member,) = cluster.members
    files = ca.issue("all", "127.0.0.1", common_name="root")
    entry = Proxy(tmp_path, member.initial_cluster, *proxy_flags) if proxy_flags else member
    for server in {member, entry}:
        server.client_url = server.client_url.replace("http:", "https:")
        server.context = ca.context(files)
        server.extra_flags += (*tls_flags(files), "--client-cert-auth")
    cluster.start()

    def ctl(*words, typed=""):
        tls = (
            f"--ca-file={ca.file}",
            f"--cert-file={files.cert_file}",
            f"--key-file={files.key_file}",
        )
        command = (*KVRAFTCTL, "--no-sync", f"--endpoints={entry.client_url}", *tls, *words)
        done = run("sh", "-c", f'echo {typed} | "$@"', "sh", *command)
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    try:
        if entry is not member:
            entry.extra_flags += tls_flags(files, "peer-")
            entry.start()
            wait_until("the proxy is healthy", lambda: entry.call("GET", "/health").status == 200)
        for _ in range(2):
            assert "Auth is enabled for v2 and v3;" in ctl("auth", "setup", typed="pw")
            granted = ctl("-u", "root:pw", "auth", "grant", "web", "/app", typed="s")
            assert granted.endswith("/app/ in v2 and v3\n")
        assert ctl("-u", "web:s", "set", "/app/a/k", "1") == "1\n"
        assert ctl("-u", "web:s", "ls", "--recursive", "/app/") == "/app/a\n/app/a/k\n"
    finally:
        if entry is not member:
            entry.kill()
    assert member.call("GET", "/v2/keys/app/a/k").status == 401
    put = call(member.client_url, "POST", "/v3/kv/put", None, 60, member.context, {"key": "aw=="})
    assert put.status == 400


def test_v2_auth_is_set_up_once_any_member_serves_v2(new_cluster):
    cluster = new_cluster(2, "--enable-v3", "--enable-v2=false").start()
    closed, other = cluster.members

    def setup():
        done = run(*KVRAFTCTL, f"--endpoints={closed.client_url}", "-u=root:pw", "auth", "setup")
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    assert "Auth is enabled for v3;" in setup()
    assert closed.call("GET", "/v2/auth/enable").body == {"enabled": False}
    other.kill()
    start(other, "--enable-v2=true")
    wait_until("v2 is open", lambda: other.call("GET", "/v2/keys/?quorum=true").status == 200)
    assert "Auth is enabled for v2 and v3;" in setup()
    assert other.call("GET", "/v2/keys/").status == 401

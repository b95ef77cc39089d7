"""The web UI behind nginx's default `proxy_pass`, which replaces the Host header."""

import os
import shutil
import socket
import subprocess

import pytest

from jepsen_like.cluster.members import free_ports, wait_until
from tests.server.webui.conftest import click, log_in, visit, with_v3
from tests.server.webui.demo import add_v3_users, call, put

NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
CONFIGURATION = """
daemon off; master_process off; pid pid; events {{}}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .;
    fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass {url}; }} }}
}}
"""

pytestmark = [
    pytest.mark.chromium,
    pytest.mark.slow,
    pytest.mark.skipif(not NGINX, reason="needs nginx (Debian: nginx-light)"),
]
expect = pytest.importorskip("playwright.sync_api").expect


@pytest.fixture
def proxy_url(cluster, tmp_path):
    (port,) = free_ports(1)
    (tmp_path / "conf").write_text(CONFIGURATION.format(port=port, url=cluster.urls[0]))

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([NGINX, "-e", "stderr", "-p", tmp_path, "-c", "conf"]) as process:
        try:
            wait_until("nginx listens", is_listening)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


@with_v3
def test_v3_keys_can_be_read_and_watched_but_not_changed(page, cluster, proxy_url):
    (url,) = cluster.urls
    put(url, "a", "1")
    visit(page, f"{proxy_url}/ui/#!v3:a")
    expect(page.locator("#value")).to_have_text("1")
    put(url, "a", "2")
    expect(page.locator("#value")).to_have_text("2")
    click(page, "Edit")
    page.get_by_label("Value of a").fill("3")
    click(page, "Save")
    expect(page.locator("main")).to_contain_text("not accepted from other origins")


def test_v2_keys_are_watched(page, cluster, proxy_url):
    visit(page, f"{proxy_url}/ui/#/a")
    expect(page.locator("#chosen")).to_contain_text("does not exist")
    cluster.client().set("/a", "1")
    expect(page.locator("#value")).to_have_text("1")


@with_v3
def test_a_v3_user_can_log_in(page, cluster, proxy_url):
    (url,) = cluster.urls
    put(url, "a", "1")
    add_v3_users(url)
    call(url, "v3/auth/enable")
    visit(page, f"{proxy_url}/ui/#!v3:a")
    log_in(page, "root", "pw")
    expect(page.locator("#value")).to_have_text("1")

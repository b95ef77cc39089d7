"""The nginx examples of confd.md and the guide, with the real nginx as their `check_cmd`."""

import os
import re
import shutil
import tomllib
from pathlib import Path

import pytest

from jepsen_like.cluster.members import free_ports, release_ports
from kvraft.errors import KvraftError
from kvraft.layers.confd.commands import Commands
from kvraft.layers.confd.resource import load
from kvraft.layers.confd.update import RunSettings, Updater, read_group
from tests.layers.confd.fakes import FakeStore

DOCS = Path(__file__).parents[2] / "docs"
PAGES = (DOCS / "guide" / "coreos.md").read_text() + (DOCS / "confd.md").read_text()
NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
# The compiled-in paths of logs and temporary files belong to the system's nginx.
WRAPPER = """#!/bin/sh
own='access_log off;'
for kind in client_body proxy fastcgi uwsgi scgi; do own="$own ${{kind}}_temp_path {home};"; done
sed "s|http {{|& $own|" "$3" > {home}/main.conf
exec {nginx} -e stderr -g 'pid {home}/pid;' "$1" "$2" {home}/main.conf
"""

pytestmark = pytest.mark.skipif(not NGINX, reason="needs nginx (Debian: nginx-light)")


@pytest.fixture(autouse=True)
def _examples(tmp_path, monkeypatch):
    """Save the files of the pages in the working directory, and put nginx on the path."""
    monkeypatch.chdir(tmp_path)
    for name, text in re.findall(r"<!-- file: (\S+) -->\n```\w+\n(.*?)```", PAGES, re.DOTALL):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    home = tmp_path / "nginx"
    home.mkdir()
    (home / "nginx").write_text(WRAPPER.format(nginx=NGINX, home=home))
    (home / "nginx").chmod(0o755)
    monkeypatch.setenv("PATH", f"{home}:{os.environ['PATH']}")


@pytest.fixture
def address():
    """A local address to listen on: `nginx -t` binds it."""
    ports = free_ports(1)
    yield f"127.0.0.1:{ports[0]}"
    release_ports(ports)


def run(path, check_cmd, values):
    group = (load(path, path.split("/")[0], "")._replace(check_cmd=check_cmd),)
    store = FakeStore(values)
    Updater(store, None, Commands(), RunSettings()).make(group, read_group(store, group)[0])


def test_nginx_check_guards_a_complete_configuration(address):
    path = "confd/conf.d/nginx.toml"
    (check,) = re.findall(r"check_cmd = .* # (.*)", Path(path).read_text())
    run(path, check, {"/sinatra/port": address, "/sinatra/a/address": "127.0.0.1:4567"})
    with pytest.raises(KvraftError, match="Config check failed"):
        run(path, check, {"/sinatra/port": address})
    assert "server 127.0.0.1:4567;" in Path("nginx.conf").read_text()


def test_nginx_check_guards_an_included_file(address):
    block = Path("included-check.toml").read_text()
    template = Path("web/templates/site.conf.j2")
    template.write_text(template.read_text().replace("server {", f"server {{ listen {address};"))
    Path("enabled").mkdir()
    path, check = "web/conf.d/site.toml", tomllib.loads(block)["check_cmd"]
    run(path, check, {"/sites/shop/port": "8001"})
    with pytest.raises(KvraftError, match="Config check failed"):
        run(path, check, {"/sites/shop/port": "none"})
    assert "127.0.0.1:8001" in Path("enabled/shop.conf").read_text()

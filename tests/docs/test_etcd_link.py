"""The README's link named `etcd` gives a test suite a server with the v3 API."""

import os
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from jepsen_like.cluster.members import free_ports, wait_until
from tests.docs import markdown
from tests.docs.runner import ROOT


@pytest.mark.ci
def test_link_named_etcd_serves_v3(tmp_path):
    blocks = markdown.parse((ROOT / "README.md").read_text()).blocks
    (recipe,) = (block.text[1:] for block in blocks if block.text[0].startswith("pipx "))
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    start = f"exec etcd --listen-peer-urls {peer} --listen-client-urls {client}"
    script = "\n".join([*recipe, f"{start} --advertise-client-urls {client}"])
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    log = tmp_path / "log"
    with log.open("w") as output:
        server = subprocess.Popen(
            ["bash", "-ec", script], cwd=tmp_path, env={"PATH": path}, stderr=output
        )
    try:
        wait_until("it serves", lambda: "ready to serve client requests" in log.read_text(), 60)
        assert "kvraft" in log.read_text()
        with urlopen(f"{client}/v3/kv/put", b'{"key":"YQ=="}') as response:
            assert b'"revision":"2"' in response.read()
    finally:
        server.kill()
        server.wait()

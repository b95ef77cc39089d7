"""Clients that run in this process, on every operating system."""

import io
import json
import urllib.request

from kvraft_cli.main import run

TIMEOUT_S = 60


def kvraftctl(url, *words):
    """Run a command in this process; return its exit code and all of its output."""
    stdin, output = io.TextIOWrapper(io.BytesIO()), io.TextIOWrapper(io.BytesIO(), "utf-8")
    timeouts = ["--timeout", f"{TIMEOUT_S}s", "--total-timeout", f"{TIMEOUT_S}s"]
    code = run(["--endpoints", url, *timeouts, *words], stdin, output, output)
    output.seek(0)
    return code, output.read()


def fetch(url, document=None):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(url, document and json.dumps(document).encode(), TIMEOUT_S) as response:
        return response.read()

"""Runs the manual's commands on a Docker or a Kubernetes, and checks acknowledged writes."""

import re
import secrets
import subprocess
import textwrap
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from jepsen_like.cluster.members import wait_until
from tests.system.packaging.files import ROOT

# The name of everything that the tests create starts with this, and they remove nothing else.
NAME: Final = f"kvraft-test-{secrets.token_hex(4)}"
# Enough to pull an image, or for a pod that Kubernetes restarts with a backoff.
TIMEOUT_S: Final = 240
# Arguments: the size of a value, and URLs; a URL that ends in /v3 gets v3 writes.
# It prints acknowledged keys, which end with the time of the write, and errors to stderr.
WRITER: Final = """
import base64, http.client, itertools, sys, time, urllib.error, urllib.request
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
value = b"x" * int(sys.argv[1])
for url in itertools.cycle(sys.argv[2:]):
    if url.endswith("/v3"):
        key = f"/v3/{time.time_ns()}"
        body = b'{"key": "%b", "value": "%b"}' % tuple(map(base64.b64encode, (key.encode(), value)))
        request = urllib.request.Request(f"{url}/kv/put", body)
    else:
        key = f"/writes/{time.time_ns()}"
        request = urllib.request.Request(f"{url}/v2/keys{key}", b"value=" + value, method="PUT")
    try:
        opener.open(request, timeout=2)
        print(key)
    except urllib.error.HTTPError as error:
        print(error.read(), file=sys.stderr)
    except (OSError, http.client.HTTPException) as error:
        print(error, file=sys.stderr)
    time.sleep(0.05)
"""


def longest_outage_s(keys: set[str], prefix: str) -> float:
    """The longest time in one writer's run without an acknowledged key that has this prefix."""
    times_ns = {key: int(key.rpartition("/")[2]) for key in keys}
    ends = min(times_ns.values()), max(times_ns.values())
    found = sorted([*ends, *(times_ns[key] for key in keys if key.startswith(prefix))])
    return max(later - earlier for earlier, later in pairwise(found)) / 1e9


def from_manual(page: str, start: str) -> str:
    """The only block or code span of an operations page that starts with this text."""
    text = (ROOT / "docs/operations" / page).read_text()
    found = re.findall(r"```\w+\n(?:# anywhere\n)?(.*?)```|`([^`]+)`", text, re.DOTALL)
    codes = {textwrap.dedent(block or span).strip() for block, span in found}
    (code,) = (code for code in codes if code.startswith(start))
    return code


def with_own_names(text: str, image: str = NAME) -> str:
    """Rename the image and the volume `kvraft`, and let Docker choose the published ports."""
    text = re.sub(r"(?<= )kvraft(?=[\s:]|$)", image, text)
    return re.sub(r"127\.0\.0\.1:\d+:", "127.0.0.1::", text)


class Shell(NamedTuple):
    """Runs scripts in a copy of the sources. `prefix` selects the Docker or the cluster."""

    prefix: Sequence[str]
    clone: Path

    def run(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [*self.prefix, "bash", "-eo", "pipefail", "-c", script]
        return subprocess.run(
            command, cwd=self.clone, input=stdin, capture_output=True, text=True, check=False
        )

    def do(self, script: str, stdin: str = "") -> str:
        """Run a script that must succeed, and return its output."""
        done = self.run(script, stdin)
        assert done.returncode == 0, f"{script}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
        return done.stdout.strip()

    def wait_for(self, script: str) -> None:
        """Repeat a script until it succeeds."""

        def succeeds() -> bool:
            if (done := self.run(script)).returncode:
                raise ChildProcessError(done.stdout[-1000:] + done.stderr[-1000:])
            return True

        wait_until(script, succeeds, TIMEOUT_S, poll_s=0.5)

    def acknowledged(self, log: str) -> set[str]:
        """Wait until the writer has another success; `log` is the command that prints its log."""

        def keys() -> set[str]:
            return set(re.findall(r"^/(?:writes|v3)/\d+$", self.run(log).stdout, re.MULTILINE))

        earlier = keys()
        wait_until("a write succeeds", lambda: keys() - earlier, TIMEOUT_S, poll_s=0.5)
        return earlier | keys()

    def assert_stored(self, keys: set[str], beside_member: str) -> None:
        """Check a member's own copy; `beside_member` runs a command in the member's network."""
        assert keys
        # A quorum read returns only after the member has caught up.
        listing = f"{beside_member} kvraftctl --no-sync ls --quorum /writes"
        if any(key.startswith("/v3/") for key in keys):
            listing += f"; {beside_member} etcdctl get --prefix --keys-only /v3/"
        self.wait_for(listing)
        assert not keys - set(self.do(listing).split())

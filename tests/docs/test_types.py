"""The manual's examples for the client and for embedding pass a type checker."""

import subprocess
import sys

import pytest

from tests.docs import markdown
from tests.docs.runner import ROOT

# Without an argument, `Node` means what it did before it was generic.
INFERENCE = """
from typing import Any, assert_type

import kvraft
from kvraft.core.store.machine import Machine
from stock import Stock

assert_type(kvraft.Node(state_machine=Stock).state_machine, Stock)
assert_type(kvraft.Node(state_machine=Stock()).state_machine, Stock)
assert_type(kvraft.Node(state_machine=lambda: Stock()).state_machine, Stock)
assert_type(kvraft.Cluster(state_machine=Stock).leader().state_machine, Stock)
nodes: list[kvraft.Node] = [kvraft.Node(), kvraft.Node(state_machine=Stock)]
assert_type(nodes[0].state_machine, Machine | None)
errors: list[type[kvraft.KvraftError]] = [kvraft.NodeFailed, kvraft.StartFailed]
assert_type(kvraft.Client().lock("a"), kvraft.Lock)
assert_type(kvraft.Client().lease(5), kvraft.Lease)
assert_type(kvraft.Client().mapping("a")["b"], Any)
assert_type(kvraft.SyncClient().mapping("a", codec=kvraft.Codec(int, str))["b"], int)
assert_type(kvraft.SyncClient().queue("a", codec=kvraft.Codec(int, str)).take().value, int)

# Under --strict, each of these comments is an error unless mypy rejects the name.
from kvraft import Mutex  # type: ignore[attr-defined]
from kvraft.testing import Servers  # type: ignore[attr-defined]
"""


@pytest.mark.slow
@pytest.mark.timeout(600)  # half a minute without a cache, longer on a busy machine
def test_examples_pass_mypy(tmp_path):
    (tmp_path / "inference.py").write_text(INFERENCE)
    for page in ("embedding", "embedded_service", "service"):
        text = (ROOT / "docs" / "guide" / f"{page.replace('_', '-')}.md").read_text("utf-8")
        for block in markdown.parse(text).blocks:
            if block.language == "python" and not block.argument.startswith("test_"):
                name = block.argument if block.mark == "file" else f"{page}_{block.line}.py"
                (tmp_path / name).write_text("\n".join(block.text))
    # These pages are typed into one session, which allows `await` and reuses names.
    for page in ("guide/python", "client", "cookbook", "queues"):
        blocks = markdown.parse((ROOT / "docs" / f"{page}.md").read_text("utf-8")).blocks
        # The examples for gunicorn are modules of their own, and Flask is not installed.
        typed = [b for b in blocks if b.language == "python" and "@app." not in str(b.text)]
        lines = [line for block in typed for line in block.text]
        source = "\n    ".join(["async def main() -> None:", *lines])
        (tmp_path / f"typed_in_{page.replace('/', '_')}.py").write_text(source)
    command = [sys.executable, "-m", "mypy", "--strict", *tmp_path.glob("*.py")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr

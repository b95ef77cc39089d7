"""The product changes the Raft core's state only through the core's methods."""

import re
from pathlib import Path

import kvraft

ROOT = Path(kvraft.__file__).parent
CHANGE = re.compile(
    r"core\.[\w.\[\]]+ [-+|]?= |core\.log\.(?:append|compact|evict|merge|reset|truncate)\w*\("
)


def test_no_other_package_assigns_the_state_of_the_core():
    outside = [path for path in ROOT.rglob("*.py") if path.parent != ROOT / "core" / "raft"]
    assert outside
    assert [(path, found) for path in outside if (found := CHANGE.findall(path.read_text()))] == []

"""Changes as watchers are told them."""

from __future__ import annotations

import json
from typing import Any


def document(index: int, value: str = "") -> dict[str, Any]:
    node = {"key": "/c/k", "value": value or str(index), "modifiedIndex": index}
    return {"action": "set", "node": node}


def chunk(index: int, value: str = "") -> bytes:
    line = json.dumps(document(index, value)).encode() + b"\n"
    return b"%x\r\n%b\r\n" % (len(line), line)

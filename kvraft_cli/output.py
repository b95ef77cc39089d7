r"""Formats output: results as simple, extended or json, and the log lines of backup and import.

The JSON is Go's, down to the escapes: `<`, `>`, `&` and control characters as \u00XX, other text
unchanged, and the fields in a fixed order.
"""

import os
import re
import time
from typing import Final

from kvraft.client.codec import KeysResponse, Node

FORMATS: Final = ("simple", "extended", "json")

# The backslash is first, because the other escapes add more of them.
_ESCAPES: Final = {
    "\\": "\\\\",
    **{chr(code): f"\\u{code:04x}" for code in (*range(0x20), *b"<>&", 0x2028, 0x2029)},
    '"': '\\"',
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
}
_SECONDS_FRACTION: Final = r"\.([0-9]*?)0*(?=Z|[+-])"


def go_json_string(text: str) -> str:
    """Encode a JSON string as Go's encoder does. Python runs only once per kind of character."""
    for character, escape in _ESCAPES.items():
        if character in text:
            text = text.replace(character, escape)
    return f'"{text}"'


def format_response(result: KeysResponse, format_: str) -> str | None:
    """Format a response for stdout; return None if the format is unknown."""
    if format_ == "simple":
        return _format_simple(result)
    if format_ == "extended":
        return _format_extended(result)
    if format_ == "json":
        return _format_json(result) + "\n"
    return None


def unsupported_format_message(format_: str) -> str:
    return f"Unsupported output format: {format_}\n"


def _format_simple(result: KeysResponse) -> str:
    if result.action != "delete":
        return result.node.value + "\n"
    return f"PrevNode.Value: {result.prev_node.value if result.prev_node else ''}\n"


def _format_extended(result: KeysResponse) -> str:
    node, prev = result.node, result.prev_node
    lines = [
        f"Key: {node.key}",
        f"Created-Index: {node.created_index}",
        f"Modified-Index: {node.modified_index}",
        *([f"PrevNode.Value: {prev.value}"] if prev else []),
        f"TTL: {node.ttl}",
        f"Index: {result.etcd_index}",
        *(["", node.value] if result.action != "delete" else []),
    ]
    return "\n".join(lines) + "\n"


def _format_json(result: KeysResponse) -> str:
    prev = "null" if result.prev_node is None else _format_json_node(result.prev_node)
    node = _format_json_node(result.node)
    return f'{{"action":{go_json_string(result.action)},"node":{node},"prevNode":{prev}}}'


def _format_json_node(node: Node) -> str:
    parts = [f'"key":{go_json_string(node.key)}']
    if node.dir:
        parts.append('"dir":true')
    parts.append(f'"value":{go_json_string(node.value)}')
    nodes = "null" if node.nodes is None else f"[{','.join(map(_format_json_node, node.nodes))}]"
    parts.append(f'"nodes":{nodes}')
    parts.append(f'"createdIndex":{node.created_index}')
    parts.append(f'"modifiedIndex":{node.modified_index}')
    if node.expiration is not None:
        parts.append(f'"expiration":{go_json_string(format_go_time(node.expiration))}')
    if node.ttl:
        parts.append(f'"ttl":{node.ttl}')
    return "{" + ",".join(parts) + "}"


def format_go_time(text: str) -> str:
    """Format a timestamp as Go does: without trailing zeros in the fraction."""
    text = text.removesuffix("+00:00") + "Z" if text.endswith("+00:00") else text
    return re.sub(_SECONDS_FRACTION, lambda found: f".{found[1]}" if found[1] else "", text)


def format_log_line(text: str, unix_s: float | None = None) -> str:
    """Prefix the text with the local time of `unix_s` (default: now), as etcdctl's log does."""
    moment = time.time() if unix_s is None else unix_s
    second = int(moment)
    clock = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(second))
    return f"{clock}.{int((moment - second) * 1_000_000):06} I | {text}\n"


def os_error_text(error: OSError) -> str:
    """Return the system's message for the error, starting in lower case as in Go."""
    text = os.strerror(error.errno) if error.errno else str(error)
    return text[:1].lower() + text[1:]

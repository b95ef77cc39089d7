"""Reads `--config-file`: etcd's YAML, whose keys are the names of flags, apart from its sections.

etcd ignores unknown keys. Here they are errors, since a misspelled one could leave a port open.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Final

import yaml

from kvraft.lib.files import read_at_most
from kvraft.lib.go.goyaml import reader
from kvraft.lib.go.goyaml.reader import DocumentError, Node, Scalar
from kvraft.lib.go.goyaml.scalars import format_scalar
from kvraft.lib.program.flags import FlagSet, FlagValueError
from kvraft.lib.program.process import start_refused
from kvraft.lib.quoting import quote
from kvraft.server.bootstrap.etcd3_flags import IGNORED

MAX_BYTES: Final = 1 << 20  # etcd's sample has 4 KB
MAX_VALUES: Final = 10_000  # bounds the expansion of aliases; there are some 200 keys

_NOT_KEYS: Final = ("check", "config-file", "version")
_NANOSECOND_KEYS: Final = ("corrupt-check-time", "watch-progress-notify-interval")  # Go durations
_TLS_KEYS: Final = """
    auto-tls ca-file cert-file client-cert-auth client-cert-file client-key-file key-file
    trusted-ca-file
""".split()
_SECTIONS: Final = {
    f"{side}-transport-security": {
        **{key: prefix + key for key in _TLS_KEYS},
        "allowed-cn": f"{side}-cert-allowed-cn",
        "allowed-hostname": f"{side}-cert-allowed-hostname",
        "crl-file": f"{side}-crl-file",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    }
    for side, prefix in (("client", ""), ("peer", "peer-"))
} | {"socket-options": {key: f"socket-{key}" for key in ("reuse-address", "reuse-port")}}
_RENAMED: Final = {"experimental-snapshot-catch-up-entries": "snapshot-catchup-entries"}


def load(path: str, flags: FlagSet) -> None:
    """Set the flags that the file names. Raises StartRefused."""
    try:
        data = read_at_most(path, MAX_BYTES + 1)
        if len(data) > MAX_BYTES:
            raise DocumentError(f"the file is larger than {MAX_BYTES} bytes", 1)
        root, next_line = reader.read(reader.decode(data), yaml, MAX_VALUES)
        if next_line:
            raise DocumentError("found a second document; remove this ---", next_line)
        keys = {name: name for name in (*flags.names(), *_SECTIONS) if name not in _NOT_KEYS}
        seen: dict[str, Scalar] = {}
        for name, key, node in _settings(root, keys | _RENAMED):
            if name not in IGNORED:  # both TLS sections have one of those
                _reject_repeat(seen, name, key)
            _set(flags, name, node)
    except OSError as error:
        raise start_refused(f"cannot read --config-file {path}: {error.strerror}") from None
    except DocumentError as error:
        raise start_refused(f"{path}: {error}") from None


def _settings(node: Node, keys: Mapping[str, str]) -> Iterator[tuple[str, Scalar, Node]]:
    """Yield the flag, the key and the value of each setting in a map and its sections."""
    if isinstance(node, Scalar) and node.value is None:
        return
    if not isinstance(node, reader.Mapping):
        raise DocumentError("expected YAML lines of the form `key: value`", node.line)
    seen: dict[str, Scalar] = {}
    for key, _ in node.items:
        if key.line >= node.line:  # not merged in by `<<`, whose keys may be overridden
            _reject_repeat(seen, key.text, key)
    for key, value in {item[0].text: item for item in node.items}.values():
        if key.text not in keys:
            close = get_close_matches(key.text.lower(), keys, n=1)
            advice = f"did you mean {close[0]}?" if close else "remove it, or fix its indentation"
            raise DocumentError(f"unknown key {quote(key.text)}; {advice}", key.line)
        if key.text in _SECTIONS:
            yield from _settings(value, _SECTIONS[key.text])
        else:
            yield keys[key.text], key, value


def _reject_repeat(seen: dict[str, Scalar], name: str, key: Scalar) -> None:
    if name in seen:
        reason = f"{name} is already set in line {seen[name].line}; keep only one of them"
        raise DocumentError(reason, key.line)
    seen[name] = key


def _set(flags: FlagSet, name: str, node: Node) -> None:
    """Set a flag to a value, or to the items of a list; an empty value leaves the default."""
    texts = []
    for item in node.items if isinstance(node, reader.Sequence) else (node,):
        if not isinstance(item, Scalar):
            raise DocumentError(f"{name} takes a value or a list of values", item.line)
        if isinstance(item.value, bool) and flags.is_boolean(name):
            texts.append(format_scalar(item.value))  # also yes and on
        elif isinstance(item.value, int | float) and name.endswith(_NANOSECOND_KEYS):
            texts.append(f"{item.value:.0f}ns")
        elif isinstance(item.value, float) and "e+" in item.text:  # as Helm writes large integers
            texts.append(format_scalar(item.value))
        elif item.value is not None:
            texts.append(item.text.strip())
    if text := ",".join(texts):
        try:
            flags.set(name, text)
        except FlagValueError as error:
            reason = f"invalid value {quote(text)} for {name}: {error}"
            raise DocumentError(reason, node.line) from None

"""Makes the steps for the files and units of an Ignition 2.0.0 configuration.

Ignition runs before the system starts, and can format disks. This program runs later, and reports
what it cannot apply. Pure. JSON is read as YAML, which gives every key its line.
"""

from __future__ import annotations

import hashlib
from base64 import b64decode
from collections.abc import Iterator
from typing import Final
from urllib.parse import unquote_to_bytes

from kvraft.layers.cloudinit import document
from kvraft.layers.cloudinit.document import INT, TEXT, Item
from kvraft.layers.cloudinit.plan import (
    DEFAULT_MODE,
    MAX_CONTENT_BYTES,
    BadContent,
    DropIn,
    NotApplied,
    Step,
    Unit,
    Write,
    gunzip,
    unit_steps,
)
from kvraft.lib.quoting import quote

VERSION: Final = "2.0.0"
_ROOT: Final = "root"  # the only file system that needs no definition
_HASH: Final = "sha512-"  # the only kind in this version
_NOT_APPLIED: Final = (
    *(("storage", name) for name in ("disks", "raid", "filesystems")),
    *(("passwd", name) for name in ("users", "groups")),
)


def is_ignition(text: str) -> bool:
    """Return whether a document is an Ignition configuration. Raises DocumentError."""
    if not text.lstrip().startswith("{"):
        return False
    root = document.parse(text)
    old = root.at("ignitionVersion")
    version = root.at("ignition", "version")
    return old.kind == INT or version.kind == TEXT


def render(root: Item) -> list[Step]:
    """Return all steps for an Ignition configuration. Raises BadContent."""
    version = root.at("ignition").word("version")
    if version != VERSION:
        raise BadContent(f"ignition.version is {quote(version)}, not {VERSION}")
    return [*_not_applied(root), *_files(root), *unit_steps([*_units(root)])]


def _not_applied(root: Item) -> Iterator[NotApplied]:
    config = root.at("ignition", "config")
    for item in config.items:
        if item.items:
            yield NotApplied(f"ignition.config.{item.name}: other documents are not fetched")
    for section, name in _NOT_APPLIED:
        if root.at(section).each(name):
            yield NotApplied(f"{section}.{name}")


def _files(root: Item) -> Iterator[Step]:
    left = MAX_CONTENT_BYTES
    for file in root.at("storage").each("files"):
        system, path = file.word("filesystem"), file.word("path")
        if system != _ROOT:
            yield NotApplied(f"{path}: it is for the file system {quote(system)}")
            continue
        ids = [file.at(name).word("id") for name in ("user", "group")]
        contents = _contents(file)
        left -= len(contents)
        if left < 0:
            size = f"{MAX_CONTENT_BYTES >> 20} MiB"
            raise BadContent(f"line {file.line}: all files together are larger than {size}")
        mode = int(file.word("mode") or DEFAULT_MODE)
        yield Write(path, contents, mode, ":".join(ids).removesuffix(":"))


def _contents(file: Item) -> bytes:
    contents = file.at("contents")
    source = contents.word("source")
    scheme, _, rest = source.partition(":")
    kind, comma, text = rest.partition(",")
    if not source:
        return b""
    if scheme != "data" or not comma:
        raise BadContent(f"line {contents.line}: contents.source: only data: URLs are read")
    data = unquote_to_bytes(text)
    try:
        if kind.endswith(";base64"):
            data = b64decode(data, validate=True)
        content = gunzip(data) if contents.word("compression") == "gzip" else data
    except (ValueError, BadContent) as error:
        raise BadContent(f"line {contents.line}: contents.source: {error}") from None
    # Some releases of Ignition hash the compressed data, others the decompressed.
    hashes = [f"{_HASH}{hashlib.sha512(each).hexdigest()}" for each in (data, content)]
    wanted = contents.at("verification").word("hash")
    if wanted and wanted.lower() not in hashes:
        raise BadContent(f"line {contents.line}: contents.verification.hash: it is {hashes[0]}")
    return content


def _units(root: Item) -> Iterator[Unit]:
    for item in root.at("networkd").each("units"):
        yield Unit(item.word("name"), item.word("contents"))
    for item in root.at("systemd").each("units"):
        drop_ins = (
            DropIn(each.word("name"), each.word("contents")) for each in item.each("dropins")
        )
        yield Unit(
            item.word("name"),
            item.word("contents"),
            tuple(drop_ins),
            enable=item.is_true("enable"),
            mask=item.is_true("mask"),
        )

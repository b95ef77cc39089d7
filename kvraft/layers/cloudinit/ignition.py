"""Plans the steps for the files and units of an Ignition 2.0.0 configuration.

Ignition runs before the system starts, and can format disks. This program runs later, and reports
what it cannot apply. Pure. JSON is parsed as YAML, which provides a line number for every key.
"""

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
# Ignition predefines this file system. Files on any other file system are not written.
_ROOT_FILESYSTEM: Final = "root"
# Ignition 2.0.0 supports no other hash function.
_HASH_PREFIX: Final = "sha512-"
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
    version = root.at("ignition").text_of("version")
    if version != VERSION:
        raise BadContent(f"ignition.version is {quote(version)}, not {VERSION}")
    return [*_not_applied_steps(root), *_file_steps(root), *unit_steps([*_collect_units(root)])]


def _not_applied_steps(root: Item) -> Iterator[NotApplied]:
    config = root.at("ignition", "config")
    for item in config.items:
        if item.items:
            yield NotApplied(
                f"ignition.config.{item.name}: fetching other documents is not supported"
            )
    for section, name in _NOT_APPLIED:
        if root.at(section).mappings(name):
            yield NotApplied(f"{section}.{name}")


def _file_steps(root: Item) -> Iterator[Step]:
    bytes_left = MAX_CONTENT_BYTES
    for file in root.at("storage").mappings("files"):
        system, path = file.text_of("filesystem"), file.text_of("path")
        if system != _ROOT_FILESYSTEM:
            yield NotApplied(f"{path}: file system {quote(system)} is not supported")
            continue
        ids = [file.at(name).text_of("id") for name in ("user", "group")]
        contents = _decode_contents(file)
        bytes_left -= len(contents)
        if bytes_left < 0:
            size = f"{MAX_CONTENT_BYTES >> 20} MiB"
            raise BadContent(f"line {file.line}: all files together are larger than {size}")
        mode = int(file.text_of("mode") or DEFAULT_MODE)
        yield Write(path, contents, mode, ":".join(ids).removesuffix(":"))


def _decode_contents(file: Item) -> bytes:
    contents = file.at("contents")
    source = contents.text_of("source")
    scheme, _, rest = source.partition(":")
    kind, comma, text = rest.partition(",")
    if not source:
        return b""
    if scheme != "data" or not comma:
        raise BadContent(f"line {contents.line}: contents.source: only data: URLs are supported")
    data = unquote_to_bytes(text)
    try:
        if kind.endswith(";base64"):
            data = b64decode(data, validate=True)
        content = gunzip(data) if contents.text_of("compression") == "gzip" else data
    except (ValueError, BadContent) as error:
        raise BadContent(f"line {contents.line}: contents.source: {error}") from None
    # Some releases of Ignition hash the compressed data, others the decompressed.
    hashes = [f"{_HASH_PREFIX}{hashlib.sha512(each).hexdigest()}" for each in (data, content)]
    expected_hash = contents.at("verification").text_of("hash")
    if expected_hash and expected_hash.lower() not in hashes:
        raise BadContent(
            f"line {contents.line}: contents.verification.hash: mismatch; the content has "
            f"{hashes[0]}"
        )
    return content


def _collect_units(root: Item) -> Iterator[Unit]:
    for item in root.at("networkd").mappings("units"):
        yield Unit(item.text_of("name"), item.text_of("contents"))
    for item in root.at("systemd").mappings("units"):
        drop_ins = (
            DropIn(each.text_of("name"), each.text_of("contents"))
            for each in item.mappings("dropins")
        )
        yield Unit(
            item.text_of("name"),
            item.text_of("contents"),
            tuple(drop_ins),
            enable=item.is_true("enable"),
            mask=item.is_true("mask"),
        )

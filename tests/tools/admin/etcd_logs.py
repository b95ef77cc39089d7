"""Writes logs and v2 snapshots in etcd's format, record by record."""

import google_crc32c

from kvraft.lib.protobuf import encode
from kvraft.tools.admin import etcd_files as files
from kvraft.tools.admin.etcd_import import _V2Request


def write(path, value=b"", method=b"PUT", **fields):
    # proto3 omits a 0, which prevExist must have
    absent = b"\x40\x00" if fields.get("prev_exist") == 0 else b""
    request = encode(_V2Request(1, method, path, value, **fields))
    return request.replace(b"\x40" + b"\xff" * 9 + b"\x01", b"") + absent


def entry(index, data=b"", term=1, kind=0):
    return 2, encode(files.Entry(kind, term, index, data))


def commit(index):
    return 3, encode(files._State(index))


def log_of(*requests):
    entries = [
        entry(at, encode(each), kind=1) if isinstance(each, tuple) else entry(at, each)
        for at, each in enumerate(requests, 1)
    ]
    return [*entries, commit(1), commit(len(entries))]


def build(directory, *segments, layout="member/wal"):
    """Write one log file for each list of (type, data), and return their paths."""
    (directory / layout).mkdir(parents=True)
    checksum, paths = 0, []
    for number, records in enumerate(segments):
        content = b""
        for kind, data in [(4, b""), (1, encode(files.Identity(7, 8))), *records]:
            checksum = google_crc32c.extend(checksum, data)
            record = encode(files._Record(kind, checksum, data))
            padding = -len(record) % 8
            word = len(record) | (0x80 | padding) << 56 if padding else len(record)
            content += word.to_bytes(8, "little") + record + bytes(padding)
        paths.append(directory / layout / f"{number:016x}-{number * 10:016x}.wal")
        paths[-1].write_bytes(content)
    return paths


def save_snapshot(directory, index, term, path, expires="0001-01-01T00:00:00Z"):
    """Write a snapshot with one key and the etcd index 50, and return its record for the log."""
    fields = '{"Path":"%s","CreatedIndex":2,"ModifiedIndex":3,"ExpireTime":"%s","Value":"%s"'
    names = path.split("/")
    text = ""
    for depth, name in enumerate(names[1:], 1):
        parent = "/".join(names[:depth]) or "/"
        text += fields % (parent, "0001-01-01T00:00:00Z", "") + f',"Children":{{"{name}":'
    text += fields % (path, expires, "old") + ',"Children":null}' + "}}" * (len(names) - 1)
    document = f'{{"Root":{text},"CurrentIndex":50}}'.encode()
    data = encode(files._Snapshot(document, files._SnapshotMeta(index, term)))
    (directory / "member/snap").mkdir(parents=True, exist_ok=True)
    file = directory / f"member/snap/{term:016x}-{index:016x}.snap"
    file.write_bytes(encode(files._SnapshotFile(google_crc32c.value(data), data)))
    return 5, encode(files.Mark(index, term))

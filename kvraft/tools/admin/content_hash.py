"""The row `content` of `kvraft verify`: a hash of the keys and values that never expire.

It covers nothing that a recovery or the passing of time changes: no index, revision, history,
member or user, and no key with a TTL or lease. Directories do not count either, because a key with
a TTL leaves its directories behind.

Operators compare the hashes of different releases, so the encoding must not change.
"""

from collections.abc import Iterator
from hashlib import blake2b, sha256
from typing import Final

from kvraft.core.store.node import Directory, File
lazy from kvraft.core.mvcc.keyspace import KeySpace
lazy from kvraft.core.store.store import Store

# v3 keys are read in groups of at most this size, which does not affect the hash.
_GROUP_KEYS: Final = 1024


def content_hash(store: Store) -> str:
    """Return the hash in hexadecimal. A store without v3 equals one without v3 keys."""
    digest = sha256(b"%d\n" % _sum_v2_hashes(store.root, blake2b(b"/", digest_size=16)))
    if store.v3 is not None:
        for pair in _v3_pairs(store.v3.keyspace):
            digest.update(pair)
    return digest.hexdigest()


def _sum_v2_hashes(directory: Directory, path_hash: blake2b) -> int:
    """Add up the hashes of "/DIRECTORY/NAME//VALUE", which is unambiguous since no name is empty.

    A sum does not depend on the order of the writes, and is faster than sorting the keys. Copying
    the hash of the directory's path is faster than creating a hash.
    """
    total, from_bytes = 0, int.from_bytes
    for name, node in directory.children.items():
        if node.expiration_ns:
            continue
        node_hash = path_hash.copy()
        if isinstance(node, File):
            node_hash.update(name + b"//" + node.value)
            total += from_bytes(node_hash.digest())
        else:
            node_hash.update(name + b"/")
            total += _sum_v2_hashes(node, node_hash)
    return total


def _v3_pairs(keyspace: KeySpace) -> Iterator[bytes]:
    """Encode each key that has no lease together with its value, in key order."""
    for page, low, high in keyspace.index.spans(b"", None, _GROUP_KEYS):
        for record in page.records(low, high, keyspace.revision):
            if not record.lease:
                key, value = record.key, record.value
                yield b"%d %d %b%b" % (len(key), len(value), key, value)

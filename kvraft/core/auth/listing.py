"""The documents that show users and roles, in slices (etcd-2.3.8.md, sections 22.3 and 22.4).

A user is shown with the full documents of its roles, so a response can be thousands of times as
large as the records. Missing and unreadable records are left out.

Invariants: a document is never in memory as a whole; each role is parsed at most once.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from kvraft.core.auth import model
from kvraft.core.auth.model import User
from kvraft.lib.go.json_encoding import go_json

# A slice ends once this much has been parsed or written, which takes about 2 ms. A role is never
# divided.
SLICE_BYTES: Final = 32 << 10
END: Final = b"\n"
"""The last slice of a document ends with this, and no other does."""


class Listing:
    """Produces one document from records that do not change meanwhile."""

    def __init__(self, records: Mapping[bytes, bytes]) -> None:
        self._records = records
        self._role_documents: dict[str, bytes] = {}
        self._work_bytes = 0  # of the current slice

    def users(self) -> Iterator[bytes]:
        """Yield the slices of the list of all users."""
        names = self._names(model.USERS, self._records)
        users = (self._stored_user_pieces(name) for name in names)
        return self._slices(_array(b'{"users":[', users, b"]}", b'{"users":null}'))

    def roles(self) -> Iterator[bytes]:
        """Yield the slices of the list of all roles, which always has the role root."""
        names = self._names(model.ROLES, {*self._records, model.role_record(model.ROOT)})
        return self._slices(_array(b'{"roles":[', map(self._role_pieces, names), b"]}", b""))

    def user(self, user: User) -> Iterator[bytes]:
        """Yield the slices of one user."""
        return self._slices(self._user_pieces(user))

    @staticmethod
    def _names(directory: bytes, records: Iterable[bytes]) -> Iterator[str]:
        for record in sorted(records):
            if record.startswith(directory):
                yield record[len(directory) :].decode("utf-8", "surrogateescape")

    def _stored_user_pieces(self, name: str) -> Iterable[bytes]:
        record = self._records[model.user_record(name)]
        self._work_bytes += len(record)
        user = model.stored_user(name, record)
        return () if user is None else self._user_pieces(user)

    def _user_pieces(self, user: User) -> Iterator[bytes]:
        start = b'{"user":%b' % go_json(user.name)
        roles = map(self._role_pieces, user.roles or ())
        return _array(start + b',"roles":[', roles, b"]}", start + b"}")

    def _role_pieces(self, name: str) -> Iterable[bytes]:
        if name not in self._role_documents:
            record = self._records.get(model.role_record(name))
            role = model.stored_role(name, record)
            if role is None:
                return ()
            document = model.role_json(role)
            # Only an imported record can differ from its document, so this rarely keeps a copy.
            self._role_documents[name] = record if record and record == document else document
        return (self._role_documents[name],)

    def _slices(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        batch: list[bytes] = []
        for piece in pieces:
            batch.append(piece)
            self._work_bytes += len(piece)
            if self._work_bytes >= SLICE_BYTES:
                yield b"".join(batch)
                batch.clear()
                self._work_bytes = 0
        yield b"".join(batch) + END


def _array(
    start: bytes, items: Iterable[Iterable[bytes]], end: bytes, if_empty: bytes
) -> Iterator[bytes]:
    """Yield the pieces of a JSON array; an item without pieces is left out."""
    is_empty = True
    for item in items:
        for number, piece in enumerate(item):
            if not number:
                yield start if is_empty else b","
                is_empty = False
            yield piece
    yield if_empty if is_empty else end

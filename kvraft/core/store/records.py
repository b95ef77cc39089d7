"""The server's own records: members, cluster version, users and roles.

etcd 2.3 keeps them in hidden parts of its tree. Here they are a flat map beside the keys, but each
change still takes a store index and counts in the statistics, as it does there.
"""

from collections.abc import Callable

from kvraft.core.store import event as actions
from kvraft.core.store.errors import ErrorKind, StoreError
from kvraft.core.store.event import Event
from kvraft.core.store.node import File
from kvraft.core.store.request import Request
from kvraft.core.store.stats import Stats

type RecordListener = Callable[[bytes | None], None]
"""Called with the name of a written or deleted record; None: any record may have changed."""


class ServerRecords:
    """The records of one store. `put` and `delete` take the store index before the change."""

    __slots__ = ("_stats", "listeners", "values")

    def __init__(self, values: dict[bytes, bytes], stats: Stats) -> None:
        self.values = values
        self.listeners: list[RecordListener] = []
        self._stats = stats

    def put(self, request: Request, index: int, now_ns: int) -> Event:
        """Apply a `Request.put_record`; raises StoreError."""
        name = request.record_name
        old = self.values.get(name)
        stats = self._stats
        if request.must_be_new:
            if old is not None:
                stats.create_fail += 1
                raise StoreError(ErrorKind.KEY_EXISTS, name, index)
            stats.create_success += 1
        elif request.prev_value:
            try:
                _compare(request, old, index)
            except StoreError:
                stats.update_fail += 1
                raise
            stats.update_success += 1
        else:
            stats.sets_success += 1
        self.values[name] = request.value
        action = actions.CREATE if request.must_be_new else actions.SET
        file = File(name, request.value, index + 1, index + 1, 0)
        return Event(action, name, file, None, index + 1, False, now_ns)

    def delete(self, request: Request, index: int, now_ns: int) -> Event:
        """Apply a `Request.delete_record`; raises StoreError."""
        name = request.record_name
        if request.deletes_below:
            removed = [known for known in self.values if known.startswith(name + b"/")]
            old = b"" if removed else None
        else:
            removed = [name]
            old = self.values.get(name)
        try:
            _compare(request, old, index)
        except StoreError:
            self._stats.delete_fail += 1
            raise
        assert old is not None
        self._stats.delete_success += 1
        for known in removed:
            del self.values[known]
        file = File(name, old, index + 1, index + 1, 0)
        return Event(actions.DELETE, name, None, file, index + 1, False, now_ns)

    def notify(self, name: bytes | None) -> None:
        for listener in self.listeners:
            listener(name)


def _compare(request: Request, value: bytes | None, index: int) -> None:
    """Raise StoreError unless the record exists, with the expected value if one is given."""
    if value is None:
        raise StoreError(ErrorKind.KEY_NOT_FOUND, request.record_name, index)
    if request.prev_value and value != request.prev_value:
        raise StoreError(ErrorKind.COMPARE_FAILED, request.record_name, index)

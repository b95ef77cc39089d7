"""The Snapshot call, which `etcdctl snapshot save` uses: a backup in etcd's format.

The file includes the v2 data, of which the call gives no caller more than `server/api/backup.py`
would. It shares the limit on concurrent backups. Every member serves it, also a learner. As in etcd
it needs no quorum, but with a leader it has all writes that were acknowledged before the call.
"""

from contextlib import closing, suppress
from time import perf_counter
from typing import Final

from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.slices import finish
from kvraft.core.storage.etcd_snapshot import EtcdSnapshot
from kvraft.core.store.machine import MachineNotSaved
from kvraft.lib import protobuf, protobuf_json
from kvraft.lib.program.logs import logger
from kvraft.server.api.backup import BUSY, BackupSlots, has_v2_users
from kvraft.server.v3.administrators import authorize_administrator
from kvraft.server.v3.backend import message_prefix
from kvraft.server.v3.messages import SnapshotResponse
lazy from kvraft.core.mvcc.messages import EmptyRequest
lazy from kvraft.server.v3.call import Call, RequestStream
lazy from kvraft.server.v3.member_backend import MemberBackend

_EVICTED: Final = "kvraft: the snapshot was read too slowly, and kept too much old data; try again"
_OBSERVER: Final = (
    "kvraft: an observer takes no snapshot; use a member's client URL, or run "
    "`kvraft backup --format etcd --out FILE`"
)

_log = logger("etcdserver")


async def reject_at_observer(_: RequestStream[EmptyRequest], __: Call) -> None:
    """An observer's copy lacks an application's state, so it would give an incomplete backup."""
    raise RpcError(Code.FAILED_PRECONDITION, _OBSERVER)


class SnapshotService:
    """Serves Snapshot on a member."""

    def __init__(self, backend: MemberBackend, slots: BackupSlots) -> None:
        self._backend = backend
        self._slots = slots

    async def snapshot(self, requests: RequestStream[EmptyRequest], call: Call) -> None:
        """Stream the file, only as fast as the client reads it."""
        await requests.receive()
        # Ignore a failure: a member without a quorum may have the last copy of the data.
        with suppress(RpcError):
            await self._backend.catch_up()
        authorize_administrator(self._backend, call)
        if not self._slots.acquire():
            raise RpcError(Code.RESOURCE_EXHAUSTED, f"kvraft: {BUSY}")
        try:
            with closing(self._freeze(call)) as snapshot:
                await self._backend.run(snapshot.prepare(), call.share)
                await self._send(snapshot, call)
        except MachineNotSaved as error:
            raise RpcError(Code.INTERNAL, f"kvraft: {error}") from None
        finally:
            self._slots.release()

    def _freeze(self, call: Call) -> EtcdSnapshot:
        """Open the view. As in etcd, it has the v3 users even while auth is disabled.

        Nobody can then prove to be root, so it has no v2 passwords, which etcd's would not reveal.
        """
        backend = self._backend
        passwords = backend.store.auth.is_enabled or not has_v2_users(backend.replica.store)
        omitted = "" if passwords else "the v2 passwords and the v2 user root"
        if omitted:
            _log.warning(
                "auth is disabled, so the snapshot omits %s; enable auth, or run "
                "`kvraft backup --format etcd --user root`",
                omitted,
            )
        backup = backend.member.begin_backup(passwords=passwords, v3_users=True)
        snapshot = backup.as_etcd_snapshot(omitted)

        def abort() -> None:
            call.end(RpcError(Code.UNAVAILABLE, _EVICTED))
            snapshot.close()

        backup.on_evict(abort)
        return snapshot

    async def _send(self, snapshot: EtcdSnapshot, call: Call) -> None:
        began_s = perf_counter()
        for blob in snapshot.blobs():
            if blob:
                message = _encode(SnapshotResponse(None, snapshot.remaining_bytes, blob), call)
                call.method.metrics.sent_bytes += len(message)
            self._backend.charge(began_s)
            if blob:
                await call.send([message])
            await self._backend.wait_for_turn(call.share, is_bulk=True)
            began_s = perf_counter()


def _encode(response: SnapshotResponse, call: Call) -> bytes:
    """`Call.send` would add a header, which etcd's messages of this call do not have."""
    if call.is_binary:
        message = protobuf.encode(response)
        return message_prefix(len(message)) + message
    return b'{"result":%b}\n' % b"".join(finish(protobuf_json.encode_in_slices(response)))

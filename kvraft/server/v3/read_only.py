"""Which calls change nothing: a read-only proxy permits only them."""

from typing import Final

from kvraft.core.mvcc import validation
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.messages import ALARM_GET, AlarmRequest, TxnRequest
from kvraft.server.v3.call import Call, Method, Plan

_READS: Final = frozenset(
    (
        *("Range", "Watch", "LeaseTimeToLive", "LeaseLeases", "Leader", "Observe"),
        *("Status", "Hash", "HashKV", "Snapshot", "MemberList", "Check"),
        *("AuthStatus", "UserGet", "UserList", "RoleGet", "RoleList"),
    )
)
_READ_ONLY: Final = Code.PERMISSION_DENIED, "kvraft: this proxy is read-only"


def is_read(name: str, request: object = None) -> bool:
    """Whether a call of this method is a read; without a request, whether all its calls are."""
    if isinstance(request, TxnRequest):
        return all(op.request_range is not None for op in validation.all_operations(request))
    if isinstance(request, AlarmRequest):
        return request.action == ALARM_GET
    return name.partition("/")[2] in _READS


def reject_writes(name: str, method: Method) -> Method:
    """Return the method for clients of a read-only proxy, which must still be able to log in."""
    if is_read(name) or name.endswith("/Authenticate"):
        return method

    def serve(request: object, call: Call) -> Plan:
        if not is_read(name, request):
            raise RpcError(*_READ_ONLY)
        return method.handler(request, call)

    return method._replace(handler=serve, is_streaming=False)

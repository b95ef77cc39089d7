"""Writes v3 data of every kind, and reads it back as clients of every version see it."""

import json
from base64 import b64encode
from functools import partial
from typing import Any, Final

from jepsen_like.cluster.members import Member
from tests.released.contents import request

V3: Final = "--enable-v3"
ALL_KEYS: Final = {"key": b"\0", "range_end": b"\0"}
YEARS_S: Final = 2_000_000_000


def call(member: Member, path: str, token: str = "", **fields: Any) -> Any:
    document = json.loads(json.dumps(fields, default=lambda raw: b64encode(raw).decode()))
    return request(member.client_url, "POST", f"/v3/{path}", document=document, token=token)


def fill(member: Member) -> None:
    """Apply every kind of command, except an expiry."""
    request(member.client_url, "PUT", "/v2/keys/beside", {"value": "v3"})
    for lease in (1, -2, 3):
        call(member, "lease/grant", ID=lease, TTL=YEARS_S)
    for number in range(40):
        lease = (0, 1, -2, 3)[number % 4]
        call(member, "kv/put", key=b"\xff%d" % (number % 9), value=b"%d" % number, lease=lease)
    call(member, "kv/deleterange", key=b"\xff1", range_end=b"\xff3")
    call(member, "kv/compaction", revision=38)
    compare = {"key": b"\xff1", "target": "CREATE", "create_revision": 0}
    call(member, "kv/txn", compare=[compare], success=[{"request_put": {"key": b"by a txn"}}])
    call(member, "lease/revoke", ID=3)
    call(member, "lease/keepalive", ID=1)
    call(member, "maintenance/alarm", action="ACTIVATE", memberID=7, alarm="NOSPACE")


def contents(member: Member, token: str = "", old_revision: int = 38) -> list[Any]:
    get = partial(call, member, token=token)
    found = [
        *(get("kv/range", revision=revision, **ALL_KEYS) for revision in (0, old_revision)),
        *(get("lease/timetolive", ID=lease, keys=True) for lease in (1, -2, 3)),
        get("maintenance/hash"),
        get("maintenance/alarm"),
    ]
    for response in found:
        response["header"] = response["header"].get("revision")
        response.pop("TTL", None)
    size = get("maintenance/status")["dbSize"]
    return [*found, size, request(member.client_url, "GET", "/v2/keys/beside")["node"]["value"]]

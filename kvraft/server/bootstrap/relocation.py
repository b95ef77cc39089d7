"""A member that restarts with its data at other peer URLs than its cluster has on record.

It announces the new URLs to the members that it connects to, so it takes part at once and counts
towards the quorum that has to correct the record. With `--join` it proposes that correction itself.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from kvraft.core.ids import format_id
from kvraft.core.replica.outcomes import ChangeKind, ChangeOutcome, MemberChange, MemberChangeError
from kvraft.lib.net.urls import resolve_host, same_urls
from kvraft.lib.program.logs import logger
from kvraft.lib.program.refusal import refused
from kvraft.lib.program.troublelog import DedupLogger
from kvraft.server.bootstrap import limits
from kvraft.server.bootstrap.running_cluster import serves_at

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvraft.core.storage import Identity
    from kvraft.server.api.service import Service
    from kvraft.server.bootstrap.settings import ServerSettings
    from kvraft.server.transport.tls import ContextSource

_log = logger("etcdserver")


async def has_moved(
    settings: ServerSettings, identity: Identity, recorded: Sequence[str], context: ContextSource
) -> bool:
    """Whether the advertised peer URLs are not the `recorded` ones; logs what to do if so.

    Raises StartRefused if the member still runs at the recorded URLs.
    """
    urls = settings.initial_advertise_peer_urls
    if await asyncio.to_thread(same_urls, urls, recorded, resolve_host):
        return False
    own, old, new = format_id(identity.member_id), ",".join(recorded), ",".join(urls)
    if await serves_at(identity, recorded, context):
        raise refused(
            f"member {own} already runs at {old}, and {settings.data_dir} is a copy of its data;"
            " stop that member, or start this one with an empty data directory"
        )
    remedy = (
        "updating the record"
        if settings.join
        else "unless the flag is out of date, update the record: "
        f"`kvraftctl --endpoints {settings.advertise_client_urls[0]} member update {own} {new}`"
    )
    _log.warning(
        "member %s is recorded with peer URLs %s, but --initial-advertise-peer-urls is %s; %s",
        *(own, old, new, remedy),
    )
    return True


async def update_record(
    identity: Identity, urls: tuple[str, ...], context: ContextSource, member: Service
) -> None:
    """Record these peer URLs for the running member; retries until that succeeds."""
    change = MemberChange(ChangeKind.UPDATE, identity.member_id, urls)
    problems = DedupLogger(_log)
    cannot = f"cannot change the peer URLs to {','.join(urls)}"
    while not any(m.id == identity.member_id and m.peer_urls == urls for m in member.members()):
        await asyncio.sleep(limits.ADMISSION_PAUSE_S)
        if member.leader() is None:
            continue
        # An outdated flag must not undo a `member update`.
        if not await serves_at(identity, urls, context):
            problems.update(f"{cannot}: they do not lead to this member; correct the flag")
            continue
        outcome: asyncio.Future[ChangeOutcome] = asyncio.get_running_loop().create_future()
        member.change_membership(change, outcome.set_result)
        if isinstance(await asyncio.shield(outcome), MemberChangeError):
            problems.update(f"{cannot}: another member has them; see kvraftctl member list")

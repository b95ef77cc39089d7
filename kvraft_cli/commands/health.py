"""`kvraftctl cluster-health`: checks the health of each member.

The members are those that the given endpoints list. The endpoints are not synchronized first, so it
works on a cluster of which only one endpoint is left. Standard output and the exit code are those
of etcdctl, so further findings are warnings on stderr.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from kvraft.client import options
from kvraft.client.codec import MemberRecord, is_healthy
from kvraft.lib.cli.errors import (
    BAD_ARGUMENTS,
    SERVER_ERROR,
    SUCCESS,
    UNHEALTHY,
    ConfigError,
    Failure,
    RequestError,
    TransportError,
    command_failure,
)
from kvraft.lib.cli.url import parse_url
from kvraft.lib.quoting import one_line
from kvraft_cli.admin_api import AdminError, list_members, parse_document
from kvraft_cli.commands.watch import end_on_interrupt
from kvraft_cli.session import Session, health_reason
lazy from kvraft.lib.cli.flags import Flags
lazy from kvraft.lib.http.message import Response
lazy from kvraft_cli.commands import ok_to_stop
lazy from kvraft_cli.context import Context

# The timeout for the response headers of each request. Members are checked one at a time, so a hung
# member would otherwise block the remaining checks.
HEALTH_TIMEOUT_S: Final = 30

_CHECK_INTERVAL_S: Final = 10


def run(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    if names := flags.items("ok-to-stop"):
        if len(names) > 1 or not names[0] or arguments or flags.boolean("forever"):
            text = "--ok-to-stop needs exactly one member's name or ID, and excludes --forever\n"
            raise Failure(text, BAD_ARGUMENTS)
        return ok_to_stop.run(context, names[0])
    # Other arguments are ignored, as in etcdctl. Here, a success would read as permission to stop.
    if "ok-to-stop" in arguments:
        raise Failure("ok-to-stop is an option; write --ok-to-stop NAME\n", BAD_ARGUMENTS)
    try:
        session = context.session(synchronised=False)
        found = list_members(session, limited=False)
    except ConfigError as error:
        raise Failure(f"Error:  {error.message}\n", SERVER_ERROR) from error
    except RequestError as error:
        context.stdout.write("cluster may be unhealthy: failed to list members\n")
        raise command_failure(error) from error
    _compare_member_lists(context, session, found)
    if not flags.boolean("forever"):
        return SUCCESS if _check_cluster(context, found) else UNHEALTHY
    end_on_interrupt()
    while True:
        _check_cluster(context, found)
        context.stdout.write(f"\nnext check after {_CHECK_INTERVAL_S} second...\n\n")
        context.stdout.flush()
        time.sleep(_CHECK_INTERVAL_S)


def _compare_member_lists(
    context: Context, session: Session, members: Sequence[MemberRecord]
) -> None:
    """Warn of each endpoint that lists other members than the pinned endpoint did."""
    # The default endpoints are two ports of one member, and the second is often unused.
    if set(map(str, session.endpoints)) == set(options.DEFAULT_ENDPOINTS.split(",")):
        return
    source = session.pinned_endpoint
    for endpoint in sorted(set(session.endpoints) - {source}, key=str):
        with suppress(RequestError):
            # Names and URLs count too: clusters that began with the same settings have equal IDs.
            if set(list_members(session.only(endpoint))) != set(members):
                context.warn(
                    f"{endpoint._replace(user=None)} lists other members than "
                    f"{source._replace(user=None)}, so they may be separate clusters; compare "
                    "`kvraftctl --no-sync --endpoints URL member list` for both"
                )


def _check_cluster(context: Context, members: Sequence[MemberRecord]) -> bool:
    """Check all members; one healthy member makes a healthy cluster."""
    healthy = [_check_member(context, member) for member in members]
    any_healthy = any(healthy)
    context.stdout.write(f"cluster is {'healthy' if any_healthy else 'unhealthy'}\n")
    if any_healthy and not all(healthy) and context.stderr.isatty():
        # Unlike `context.warn`, this repeats the warning in each round of --forever.
        context.stdout.flush()
        context.stderr.write(
            f"warning: not all members are healthy ({sum(healthy)} of {len(members)}); "
            "if you stop or restart a healthy member now, the cluster may lose its quorum\n"
        )
        context.stderr.flush()
    return any_healthy


def _check_member(context: Context, member: MemberRecord) -> bool:
    """Print the health of one member, or why it is unknown. Returns whether it is healthy."""
    write = context.stdout.write
    failures: list[Exception] = []
    for url in _candidate_urls(context, member, failures):
        try:
            response = _request(context, f"{url}/health")
            # An overloaded member rejects the connection in plain text, which repeats the status.
            if response.body.startswith(b"503 "):
                raise AdminError(one_line(response.body.decode("utf-8", "replace")))
            healthy = is_healthy(parse_document(response))
        except (RequestError, ValueError) as error:
            write(f"failed to check the health of member {member.id} on {url}: {error}\n")
            failures.append(error)
            continue
        word = "healthy" if healthy else "unhealthy"
        write(f"member {member.id} is {word}: got {word} result from {url}\n")
        if reason := "" if healthy else health_reason(response.body):
            rejected = "new data" if "NOSPACE" in reason else "writes"
            write(f"member {member.id} takes no {rejected}: {one_line(reason)}\n")
        return healthy
    if member.client_urls:
        urls = " ".join(member.client_urls)
        write(f"member {member.id} is unreachable: [{urls}] are all unreachable\n")
    else:
        write(f"member {member.id} is unreachable: no available published client urls\n")
    return False


def _candidate_urls(
    context: Context, member: MemberRecord, failures: Sequence[Exception]
) -> Iterator[str]:
    """Yield the member's client URLs and, if none connects, the given endpoints that reach it.

    A member may advertise a name that cannot be resolved from here.
    """
    yield from member.client_urls
    if failures and all(isinstance(e, TransportError) and e.dialing for e in failures):
        for endpoint in context.endpoints():
            url = str(endpoint._replace(user=None)).rstrip("/")
            with suppress(RequestError, ValueError):
                if parse_document(_request(context, f"{url}/v2/stats/self")).get("id") == member.id:
                    yield url


def _request(context: Context, url: str) -> Response:
    """Send one request, without failover, credentials or --debug line."""
    transport = context.transport
    try:
        return transport.exchange("GET", parse_url(url), header_timeout_s=HEALTH_TIMEOUT_S)
    except TransportError as error:
        raise TransportError(f"Get {url}: {error}", dialing=error.dialing) from error

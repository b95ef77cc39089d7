"""`kvraftctl member`: lists, adds, updates and removes the members of a cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvraft.client.codec import MEMBERS, MemberRecord, member_of
from kvraft.lib.cli.errors import BAD_ARGUMENTS, SUCCESS, Failure, RequestError
from kvraft.lib.net.urls import UrlError, parse_urls
from kvraft.lib.quoting import quote
from kvraft_cli.admin_api import bare_failures, document_of, list_members, path_of, request

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kvraft.lib.cli.flags import Flags
    from kvraft_cli.context import Context

_DOCUMENTATION = (
    "https://github.com/coreos/etcd/blob/master/Documentation/runtime-configuration.md"
    "#remove-a-member"
)
_UPDATE_ARGUMENTS = (
    "Provide an ID and a list of comma separated peerURL"
    " (0xabcd http://example.com,http://example1.com)"
)


def list_(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    _check(not arguments, "No arguments accepted")
    api = context.api
    with bare_failures():
        found = list_members(api)
    try:
        response = request(api, "GET", f"{MEMBERS}/leader", explained=())
        leader_id = member_of(document_of(response)).id
    except RequestError as error:
        raise _failure(f"Failed to get leader:  {error.text}\n", error) from error
    context.stdout.write("".join(_line(member, leader_id) for member in found))
    return SUCCESS


def add(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    """Announce a new member, and print the settings that it is to be started with."""
    _check(len(arguments) == 2, "Provide a name and a single member peerURL")
    name, url = arguments
    api = context.api
    document = {"peerURLs": _urls([url])}
    with bare_failures():
        response = request(api, "POST", MEMBERS, document, good=(201,), explained=(409,))
        new = member_of(document_of(response))
        context.stdout.write(f"Added member named {name} with ID {new.id} to cluster\n")
        context.stdout.write(_settings(name, new.id, list_members(api)))
    return SUCCESS


def update(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    _check(len(arguments) == 2, _UPDATE_ARGUMENTS)
    member_id, urls = arguments
    api = context.api
    document = {"peerURLs": _urls(urls.split(","))}
    with bare_failures():
        path = path_of(MEMBERS, member_id)
        request(api, "PUT", path, document, good=(204,), explained=(404, 409))
    context.stdout.write(f"Updated member with ID {member_id} in cluster\n")
    return SUCCESS


def remove(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    """Remove a member by its id. For a name, print the id that belongs to it."""
    _check(len(arguments) == 1, "Provide a single member ID")
    [member_id] = arguments
    api = context.api
    try:
        found = list_members(api)
    except RequestError as error:
        text = f"Error while verifying ID against known members: {error.text}\n"
        raise _failure(text, error) from error
    namesakes = "".join(_meant(member) for member in found if member.name == member_id)
    if all(member.id != member_id for member in found):
        raise Failure(
            f"{namesakes}Couldn't find a member in the cluster with an ID of {member_id}.\n",
            BAD_ARGUMENTS,
        )
    context.stderr.write(namesakes)
    try:
        # 410: a member that is already gone counts as removed.
        request(api, "DELETE", path_of(MEMBERS, member_id), good=(204, 410), explained=())
    except RequestError as error:
        # the original forgets the line end here, and scripts compare bytes
        text = f"Received an error trying to remove member {member_id}: {error.text}"
        raise _failure(text, error) from error
    context.stdout.write(f"Removed member {member_id} from cluster\n")
    return SUCCESS


def _check(condition: bool, text: str) -> None:
    if not condition:
        raise Failure(text + "\n", BAD_ARGUMENTS)


def _urls(texts: Iterable[str]) -> list[str]:
    try:
        return list(parse_urls(texts))
    except UrlError as error:
        raise Failure(f"{error}\n", BAD_ARGUMENTS) from error


def _failure(text: str, reason: RequestError) -> Failure:
    return Failure(text, BAD_ARGUMENTS, reason)


def _line(member: MemberRecord, leader_id: str) -> str:
    peer_urls = ",".join(member.peer_urls)
    if not member.name:
        return f"{member.id}[unstarted]: peerURLs={peer_urls}\n"
    client_urls = ",".join(member.client_urls)
    leads = "true" if member.id == leader_id else "false"
    return (
        f"{member.id}: name={member.name} peerURLs={peer_urls}"
        f" clientURLs={client_urls} isLeader={leads}\n"
    )


def _settings(name: str, new_id: str, members: Iterable[MemberRecord]) -> str:
    """Format the environment variables to start the new member with, for a shell."""
    cluster = ",".join(
        f"{name if member.id == new_id else member.name}={url}"
        for member in members
        for url in member.peer_urls
    )
    return (
        f"\nETCD_NAME={quote(name)}\n"
        f"ETCD_INITIAL_CLUSTER={quote(cluster)}\n"
        'ETCD_INITIAL_CLUSTER_STATE="existing"\n'
    )


def _meant(member: MemberRecord) -> str:
    return (
        f"Found a member named {member.name}; if this is correct, please use its ID, eg:\n"
        f"\tetcdctl member remove {member.id}\n"
        f"For more details, read the documentation at {_DOCUMENTATION}\n\n"
    )

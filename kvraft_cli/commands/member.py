"""`kvraftctl member`: lists, adds, updates and removes the members of a cluster."""

from collections.abc import Iterable, Sequence

from kvraft.client.codec import MEMBERS, MemberRecord, member_of
from kvraft.lib.cli.errors import BAD_ARGUMENTS, SUCCESS, Failure, RequestError
from kvraft.lib.net.urls import UrlError, normalize_urls
from kvraft.lib.quoting import quote
from kvraft_cli.admin_api import bare_failures, join_path, list_members, parse_document, request
lazy from kvraft.lib.cli.flags import Flags
lazy from kvraft_cli.context import Context

_DOCUMENTATION_URL = (
    "https://github.com/coreos/etcd/blob/master/Documentation/runtime-configuration.md"
    "#remove-a-member"
)
_UPDATE_ARGUMENTS = (
    "Provide an ID and a list of comma separated peerURL"
    " (0xabcd http://example.com,http://example1.com)"
)


def list_(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    _require(not arguments, "No arguments accepted")
    api = context.api
    with bare_failures():
        found = list_members(api)
    try:
        response = request(api, "GET", f"{MEMBERS}/leader", with_message=())
        leader_id = member_of(parse_document(response)).id
    except RequestError as error:
        raise _failure(f"Failed to get leader:  {error.text}\n", error) from error
    context.stdout.write("".join(_format_member(member, leader_id) for member in found))
    return SUCCESS


def add(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    """Add a member, and print the settings to start it with."""
    _require(len(arguments) == 2, "Provide a name and a single member peerURL")
    name, url = arguments
    api = context.api
    document = {"peerURLs": _parse_peer_urls([url])}
    with bare_failures():
        response = request(api, "POST", MEMBERS, document, expected=(201,), with_message=(409,))
        new = member_of(parse_document(response))
        context.stdout.write(f"Added member named {name} with ID {new.id} to cluster\n")
        context.stdout.write(_format_environment(name, new.id, list_members(api)))
    return SUCCESS


def update(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    _require(len(arguments) == (1 if flags.text("name") else 2), _UPDATE_ARGUMENTS)
    member_id, urls = _selected_id(context, flags, arguments), arguments[-1]
    api = context.api
    document = {"peerURLs": _parse_peer_urls(urls.split(","))}
    with bare_failures():
        path = join_path(MEMBERS, member_id)
        request(api, "PUT", path, document, expected=(204,), with_message=(404, 409))
    context.stdout.write(f"Updated member with ID {member_id} in cluster\n")
    return SUCCESS


def remove(context: Context, flags: Flags, arguments: Sequence[str]) -> int:
    """Remove a member by its id or --name. As in etcdctl, a name as the argument is an error."""
    _require(len(arguments) == (0 if flags.text("name") else 1), "Provide a single member ID")
    member_id = _selected_id(context, flags, arguments)
    api = context.api
    try:
        found = list_members(api)
    except RequestError as error:
        text = f"Error while verifying ID against known members: {error.text}\n"
        raise _failure(text, error) from error
    namesakes = "".join(_use_id_hint(member) for member in found if member.name == member_id)
    if all(member.id != member_id for member in found):
        raise Failure(
            f"{namesakes}Couldn't find a member in the cluster with an ID of {member_id}.\n",
            BAD_ARGUMENTS,
        )
    context.stderr.write(namesakes)
    try:
        # 410: a member that is already gone counts as removed.
        request(api, "DELETE", join_path(MEMBERS, member_id), expected=(204, 410), with_message=())
    except RequestError as error:
        # etcdctl omits the newline here, and scripts compare bytes
        text = f"Received an error trying to remove member {member_id}: {error.text}"
        raise _failure(text, error) from error
    context.stdout.write(f"Removed member {member_id} from cluster\n")
    return SUCCESS


def _selected_id(context: Context, flags: Flags, arguments: Sequence[str]) -> str:
    """Return the id of the only member that --name matches, or else the first argument."""
    name = flags.text("name")
    if not name:
        return arguments[0]
    with bare_failures():
        ids = [member.id for member in list_members(context.api) if member.name == name]
    _require(bool(ids), f"no member is named {name}; see `kvraftctl member list`")
    _require(len(ids) == 1, f"several members are named {name}; pass an ID: {', '.join(ids)}")
    return ids[0]


def _require(condition: bool, text: str) -> None:
    if not condition:
        raise Failure(text + "\n", BAD_ARGUMENTS)


def _parse_peer_urls(texts: Iterable[str]) -> list[str]:
    try:
        return list(normalize_urls(texts))
    except UrlError as error:
        raise Failure(f"{error}\n", BAD_ARGUMENTS) from error


def _failure(text: str, reason: RequestError) -> Failure:
    return Failure(text, BAD_ARGUMENTS, reason)


def _format_member(member: MemberRecord, leader_id: str) -> str:
    peer_urls = ",".join(member.peer_urls)
    if not member.name:
        return f"{member.id}[unstarted]: peerURLs={peer_urls}\n"
    client_urls = ",".join(member.client_urls)
    leads = "true" if member.id == leader_id else "false"
    return (
        f"{member.id}: name={member.name} peerURLs={peer_urls}"
        f" clientURLs={client_urls} isLeader={leads}\n"
    )


def _format_environment(name: str, new_id: str, members: Iterable[MemberRecord]) -> str:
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


def _use_id_hint(member: MemberRecord) -> str:
    return (
        f"Found a member named {member.name}; if this is correct, please use its ID, eg:\n"
        f"\tetcdctl member remove {member.id}\n"
        f"For more details, read the documentation at {_DOCUMENTATION_URL}\n\n"
    )

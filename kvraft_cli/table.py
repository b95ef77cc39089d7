"""The table of kvraftctl's commands, in the order of the help; their code is in `commands/`.

Those in `COMMANDS` have etcdctl's flags, help and errors.
"""

# Annotations are not postponed: `NamedTuple` would compile them at each start.
import sys
from typing import Final, NamedTuple

from kvraft.lib.cli.flags import BOOL, DURATION, HELP, INT, LIST, STRING, TTL, Command, Flag

# Linked as etcdctl, for scripts that call it so, its texts name the command that was typed.
PROGRAM: Final = "etcdctl" if sys.argv[0].rpartition("/")[2] == "etcdctl" else "kvraftctl"
# The commands are compatible with this version of etcdctl.
VERSION: Final = "2.3.8"

SUMMARY: Final = "command-line client for the etcd v2 API"


class Group(NamedTuple):
    """A command that consists of subcommands."""

    name: str
    summary: str
    commands: tuple[Command, ...]
    # etcdctl lacks the `extra` commands, so the help omits them under that name.
    # A group without a subcommand also prints exactly etcdctl's text.
    extra: tuple[Command, ...] = ()


GLOBAL_FLAGS: Final = (
    Flag(("debug",), BOOL, "print each request as a cURL command"),
    Flag(("no-sync",), BOOL, "use the given endpoints instead of the advertised client URLs"),
    Flag(("output", "o"), STRING, "output format: `simple`, `extended` or `json`", "simple"),
    Flag(("discovery-srv", "D"), STRING, "domain whose SRV records list the endpoints"),
    Flag(("insecure-discovery",), BOOL, "no effect: http records are always used", hidden=True),
    Flag(("peers", "C"), STRING, "older alias of --endpoints"),
    Flag(("endpoint",), STRING, "older alias of --endpoints"),
    Flag(
        ("endpoints",),
        STRING,
        "comma-separated client URLs of the cluster; http_proxy is ignored"
        ' (default: "http://127.0.0.1:2379,http://127.0.0.1:4001")',
    ),
    Flag(("cert-file",), STRING, "client certificate for mutual TLS"),
    Flag(("key-file",), STRING, "private key of the client certificate"),
    Flag(("ca-file",), STRING, "CA bundle for verifying server certificates"),
    Flag(("username", "u"), STRING, "name[:password]; prompts for the password if it is omitted"),
    Flag(("timeout",), DURATION, "timeout for the response headers of each request", "1s"),
    Flag(("total-timeout",), DURATION, "timeout for the whole command, except watches", "5s"),
    HELP,
    Flag(("version", "v"), BOOL, "print the version"),
)

_TTL = Flag(("ttl",), TTL, "TTL of the key in seconds", "0")
_DIR_TTL = Flag(("ttl",), TTL, "TTL of the directory in seconds", "0")
_SORT = Flag(("sort",), BOOL, "sort by key")
_QUORUM = Flag(("quorum",), BOOL, "use a linearizable (quorum) read", unlisted=("q",))
_AFTER_INDEX = Flag(("after-index",), INT, "start with the first change after this index", "0")
_RECURSIVE_WATCH = Flag(
    ("recursive",), BOOL, "also watch everything below the key", unlisted=("r",)
)
_ROLES = Flag(("roles",), LIST, "role name; can be repeated")
_NAME = Flag(("name",), STRING, "select the member by its name instead of <memberID>")
_NO_ARGUMENTS = " "

_SET_DESCRIPTION = (
    "Creates or overwrites a key. A value that begins with a dash\n"
    "   is parsed as a flag, unless you put two dashes before the key:\n"
    "   $ set -- <key> <value>"
)
_SETUP_DESCRIPTION = (
    "Creates the user root, enables auth, and revokes all anonymous access. It can be repeated.\n"
    "   The password comes from -u root:PASSWORD, ETCDCTL_PASSWORD, a prompt or standard input."
)
_GRANT_DESCRIPTION = (
    "Creates the user if necessary, with a password from a prompt or standard input.\n"
    "   For an existing user, the password may be empty. It can be repeated.\n"
    "   Locks need their own grant, such as /_locks/NAME.\n"
    "   $ kvraftctl -u root auth grant web /app"
)
_REVOKE_DESCRIPTION = (
    "Undoes `auth grant`. It fails if there is no such grant, or if the user can still access\n"
    "   the prefix in another way. Open v2 watches continue until their server restarts.\n"
    "   $ kvraftctl -u root auth revoke web /app"
)
_REMOVE_DESCRIPTION = (
    "Deletes the user with all its grants, and keeps the keys. It fails if there is no such user.\n"
    "   Open v2 watches continue until their server restarts.\n"
    "   $ kvraftctl -u root auth remove web"
)


def _permission_flags(verb: str) -> tuple[Flag, ...]:
    return (
        Flag(("path",), STRING, "the key, or a prefix that ends in *"),
        Flag(("read",), BOOL, f"{verb} read access"),
        Flag(("write",), BOOL, f"{verb} write access"),
        Flag(("readwrite",), BOOL, f"{verb} read and write access", unlisted=("rw",)),
    )


MEMBER: Final = Group(
    "member",
    "list, add, remove and update members",
    (
        Command("list", "member:list_", "list the members of the cluster", _NO_ARGUMENTS),
        Command("add", "member:add", "add a member to the cluster", "<name> <peerURL>"),
        Command(
            "remove", "member:remove", "remove a member from the cluster", "<memberID>", (_NAME,)
        ),
        Command(
            "update",
            "member:update",
            "change a member's peer URLs",
            "<memberID> <peerURLs>",
            (_NAME,),
        ),
    ),
)
USER: Final = Group(
    "user",
    "list, add, change and remove users",
    (
        Command("add", "access:add_user", "add a user", "<user>"),
        Command("get", "access:get_user", "show a user's roles", "<user>"),
        Command("list", "access:list_users", "list all users", "<user>"),
        Command("remove", "access:remove_user", "remove a user", "<user>"),
        Command("grant", "access:grant_roles", "grant roles to a user", "<user>", (_ROLES,)),
        Command("revoke", "access:revoke_roles", "revoke roles from a user", "<user>", (_ROLES,)),
        Command("passwd", "access:change_password", "change a user's password", "<user>"),
    ),
)
ROLE: Final = Group(
    "role",
    "list, add, change and remove roles",
    (
        Command("add", "access:add_role", "add a role", "<role> "),
        Command("get", "access:get_role", "show a role's permissions", "<role>"),
        Command("list", "access:list_roles", "list all roles", _NO_ARGUMENTS),
        Command("remove", "access:remove_role", "remove a role", "<role>"),
        Command(
            "grant",
            "access:grant_path",
            "grant a role access to a path",
            "<role>",
            _permission_flags("grant"),
        ),
        Command(
            "revoke",
            "access:revoke_path",
            "revoke a role's access to a path",
            "<role>",
            _permission_flags("revoke"),
        ),
    ),
)
AUTH: Final = Group(
    "auth",
    "enable or disable authentication",
    (
        Command("enable", "access:enable", "enable authentication", _NO_ARGUMENTS),
        Command("disable", "access:disable", "disable authentication", _NO_ARGUMENTS),
    ),
    (
        Command(
            "setup",
            "auth_setup:setup",
            "require a password in every API that is served",
            _NO_ARGUMENTS,
            description=_SETUP_DESCRIPTION,
        ),
        Command(
            "grant",
            "auth_setup:grant",
            "give a user read and write access to a prefix in every API",
            "<user> <prefix>",
            description=_GRANT_DESCRIPTION,
        ),
        Command(
            "revoke",
            "auth_setup:revoke",
            "withdraw a user's access to a prefix in every API",
            "<user> <prefix>",
            description=_REVOKE_DESCRIPTION,
        ),
        Command(
            "remove",
            "auth_setup:remove",
            "remove a user from every API",
            "<user>",
            description=_REMOVE_DESCRIPTION,
        ),
    ),
)

COMMANDS: Final[tuple[Command | Group, ...]] = (
    Command(
        "backup",
        "backup:run",
        "copy the data directory of a member",
        _NO_ARGUMENTS,
        (
            Flag(("data-dir",), STRING, "data directory to copy"),
            Flag(("wal-dir",), STRING, "WAL directory, if it is separate"),
            Flag(("backup-dir",), STRING, "destination directory"),
            Flag(("backup-wal-dir",), STRING, "separate destination directory for the WAL"),
            Flag(("with-v3",), BOOL, "no effect: v3 keys are always copied", hidden=True),
        ),
    ),
    Command(
        "cluster-health",
        "health:run",
        # The list of options must stay etcdctl's, so the summary names ours.
        "check every member; --ok-to-stop NAME checks whether one may stop",
        _NO_ARGUMENTS,
        (
            Flag(("forever",), BOOL, "repeat the check every 10 seconds", unlisted=("f",)),
            Flag(
                ("ok-to-stop",),
                # A repeated option must be rejected; as a string, only its last name would count.
                LIST,
                "exit with 0 if the member with this name or ID may stop, otherwise with 5",
                hidden=True,
            ),
        ),
    ),
    Command(
        "mk",
        "keys:mk",
        "create a key; fail if it exists",
        "<key> <value>",
        (Flag(("in-order",), BOOL, "create an in-order key in the directory <key>"), _TTL),
    ),
    Command("mkdir", "keys:mkdir", "create a directory; fail if it exists", "<key>", (_DIR_TTL,)),
    Command(
        "rm",
        "keys:rm",
        "remove a key or a directory",
        "<key>",
        (
            Flag(("dir",), BOOL, "also remove an empty directory"),
            Flag(("recursive",), BOOL, "remove a directory and its contents", unlisted=("r",)),
            Flag(("with-value",), STRING, "remove only if the key has this value"),
            Flag(("with-index",), INT, "remove only if the key has this modified index", "0"),
        ),
    ),
    Command("rmdir", "keys:rmdir", "remove a key or an empty directory", "<key>"),
    Command("get", "keys:get", "print the value of a key", "<key>", (_SORT, _QUORUM)),
    Command(
        "ls",
        "ls:ls",
        "list a directory",
        "[key]",
        (
            _SORT,
            Flag(("recursive",), BOOL, "also list the contents of subdirectories", unlisted=("r",)),
            Flag(("p",), BOOL, "append a slash to directories"),
            _QUORUM,
        ),
    ),
    Command(
        "set",
        "keys:set_",
        "set a key to a value",
        "<key> <value>",
        (
            _TTL,
            Flag(("swap-with-value",), STRING, "write only if the key has this value"),
            Flag(("swap-with-index",), INT, "write only if the key has this modified index", "0"),
        ),
        _SET_DESCRIPTION,
    ),
    Command(
        "setdir",
        "keys:setdir",
        "create a directory, replacing a key of that name",
        "<key>",
        (_DIR_TTL,),
    ),
    Command(
        "update", "keys:update", "change the value of an existing key", "<key> <value>", (_TTL,)
    ),
    Command(
        "updatedir",
        "keys:updatedir",
        "change the TTL of an existing directory",
        "<key> <value>",
        (_DIR_TTL,),
    ),
    Command(
        "watch",
        "watch:watch",
        "print changes of a key",
        "<key>",
        (
            Flag(("forever",), BOOL, "keep watching after the first change", unlisted=("f",)),
            _AFTER_INDEX,
            _RECURSIVE_WATCH,
        ),
    ),
    Command(
        "exec-watch",
        "watch:exec_watch",
        "run a command for each change of a key",
        "<key> <command> [args...]",
        (_AFTER_INDEX, _RECURSIVE_WATCH),
    ),
    MEMBER,
    Command(
        "import",
        "import_snapshot:run",
        "write the keys of an etcd 0.4 snapshot to the cluster",
        _NO_ARGUMENTS,
        (
            Flag(("snap",), STRING, "the snapshot file"),
            Flag(("hidden",), LIST, "also import this hidden directory"),
            Flag(("c",), INT, "number of concurrent requests", "10"),
        ),
    ),
    USER,
    ROLE,
    AUTH,
)


# The commands that etcdctl does not have, which its help omits. A new command belongs here;
# `extra_command.py` describes its module.
EXTRA_COMMANDS: Final = (
    Command("export", "export:run", "write keys to a file, as JSON lines"),
    Command("import-json", "import_json:run", "import the keys of an export file"),
    Command("load", "load:run", "load settings from a JSON or YAML file"),
    Command("diff", "diff:run", "compare the keys of two clusters"),
    Command("sync", "sync:run", "mirror one cluster's keys to another"),
    Command("lock", "lock:run", "run a command on one machine at a time", verbatim=True),
    Command("queue", "queue:run", "show a work queue; requeue or discard its failed jobs"),
    Command("top", "top:run", "show the live status of all members"),
    Command("bench", "bench:run", "measure throughput and latency"),
    Command("completion", "completion:run", "print a shell completion script"),
)

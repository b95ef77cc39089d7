"""The table of kvraftctl's commands, in the order of the help; their code is in `commands/`.

Those in `COMMANDS` have etcdctl's flags, help and errors.
"""

# Annotations are not postponed: `NamedTuple` would compile them at each start.
import sys
from typing import Final, NamedTuple

from kvraft.lib.cli.flags import BOOL, DURATION, HELP, INT, LIST, STRING, TTL, Command, Flag

# Linked as etcdctl, for scripts that call it so, its texts name the command that was typed.
PROGRAM: Final = "etcdctl" if sys.argv[0].rpartition("/")[2] == "etcdctl" else "kvraftctl"
VERSION: Final = "2.3.8"  # the etcdctl that the commands are compatible with
SUMMARY: Final = "the command line client of a v2 key-value store"


class Group(NamedTuple):
    """A command that consists of subcommands."""

    name: str
    summary: str
    commands: tuple[Command, ...]


GLOBAL_FLAGS: Final = (
    Flag(("debug",), BOOL, "print each request as a cURL command"),
    Flag(("no-sync",), BOOL, "do not ask the cluster for its endpoints before the request"),
    Flag(("output", "o"), STRING, "print answers as `simple`, `extended` or `json`", "simple"),
    Flag(("discovery-srv", "D"), STRING, "domain whose SRV records name the endpoints"),
    Flag(("peers", "C"), STRING, "the oldest name of --endpoints"),
    Flag(("endpoint",), STRING, "an older name of --endpoints"),
    Flag(
        ("endpoints",),
        STRING,
        "client URLs of the cluster, separated by commas, reached without http_proxy"
        ' (default: "http://127.0.0.1:2379,http://127.0.0.1:4001")',
    ),
    Flag(("cert-file",), STRING, "certificate that identifies this client to HTTPS servers"),
    Flag(("key-file",), STRING, "key of that certificate"),
    Flag(("ca-file",), STRING, "CA certificates that HTTPS servers are verified with"),
    Flag(("username", "u"), STRING, "name[:password]; asks for a password that is left out"),
    Flag(("timeout",), DURATION, "time for one request until its answer begins", "1s"),
    Flag(("total-timeout",), DURATION, "time for a whole command (watches have none)", "5s"),
    HELP,
    Flag(("version", "v"), BOOL, "print the version"),
)

_TTL = Flag(("ttl",), TTL, "seconds until the key goes away", "0")
_DIR_TTL = Flag(("ttl",), TTL, "seconds until the directory goes away", "0")
_SORT = Flag(("sort",), BOOL, "print in order of the names")
_QUORUM = Flag(("quorum",), BOOL, "read what a majority agrees on")
_AFTER_INDEX = Flag(("after-index",), INT, "begin with the changes after this index", "0")
_RECURSIVE_WATCH = Flag(("recursive",), BOOL, "also watch everything below the key")
_ROLES = Flag(("roles",), LIST, "a role; repeat the flag for more")
_NO_ARGUMENTS = " "

_SET_DESCRIPTION = (
    "Sets a key to a value, whatever it was before. A value that begins with a dash\n"
    "   is taken for a flag; write two dashes before the key to prevent that:\n"
    "   $ set -- <key> <value>"
)


def _permission_flags(verb: str) -> tuple[Flag, ...]:
    return (
        Flag(("path",), STRING, "the key, or a prefix that ends in *"),
        Flag(("read",), BOOL, f"{verb} reading"),
        Flag(("write",), BOOL, f"{verb} writing"),
        Flag(("readwrite",), BOOL, f"{verb} reading and writing"),
    )


MEMBER: Final = Group(
    "member",
    "list, add, remove and update members",
    (
        Command("list", "member:list_", "list the members of the cluster", _NO_ARGUMENTS),
        Command("add", "member:add", "announce a new member to the cluster", "<name> <peerURL>"),
        Command("remove", "member:remove", "remove a member from the cluster", "<memberID>"),
        Command("update", "member:update", "change a member's addresses", "<memberID> <peerURLs>"),
    ),
)
USER: Final = Group(
    "user",
    "list, add, change and remove users",
    (
        Command("add", "access:add_user", "add a user", "<user>"),
        Command("get", "access:get_user", "show a user and the roles it has", "<user>"),
        Command("list", "access:list_users", "list all users", "<user>"),
        Command("remove", "access:remove_user", "remove a user", "<user>"),
        Command("grant", "access:grant_roles", "give roles to a user", "<user>", (_ROLES,)),
        Command("revoke", "access:revoke_roles", "take roles from a user", "<user>", (_ROLES,)),
        Command("passwd", "access:change_password", "change a user's password", "<user>"),
    ),
)
ROLE: Final = Group(
    "role",
    "list, add, change and remove roles",
    (
        Command("add", "access:add_role", "add a role", "<role> "),
        Command("get", "access:get_role", "show what a role permits", "<role>"),
        Command("list", "access:list_roles", "list all roles", _NO_ARGUMENTS),
        Command("remove", "access:remove_role", "remove a role", "<role>"),
        Command(
            "grant",
            "access:grant_path",
            "permit a path to a role",
            "<role>",
            _permission_flags("permit"),
        ),
        Command(
            "revoke",
            "access:revoke_path",
            "no longer permit a path to a role",
            "<role>",
            _permission_flags("no longer permit"),
        ),
    ),
)
AUTH: Final = Group(
    "auth",
    "switch authentication on and off",
    (
        Command("enable", "access:enable", "switch authentication on", _NO_ARGUMENTS),
        Command("disable", "access:disable", "switch authentication off", _NO_ARGUMENTS),
    ),
)

COMMANDS: Final[tuple[Command | Group, ...]] = (
    Command(
        "backup",
        "backup:run",
        "copy the data directory of a member",
        _NO_ARGUMENTS,
        (
            Flag(("data-dir",), STRING, "the data directory"),
            Flag(("wal-dir",), STRING, "its log, if that is elsewhere"),
            Flag(("backup-dir",), STRING, "where the copy goes"),
            Flag(("backup-wal-dir",), STRING, "where the copy of the log goes, if elsewhere"),
        ),
    ),
    Command(
        "cluster-health",
        "health:run",
        "ask every member for its health",
        _NO_ARGUMENTS,
        (Flag(("forever",), BOOL, "ask again every 10 seconds"),),
    ),
    Command(
        "mk",
        "keys:mk",
        "make a key that does not exist yet",
        "<key> <value>",
        (Flag(("in-order",), BOOL, "make a key below <key>, named in order of creation"), _TTL),
    ),
    Command(
        "mkdir", "keys:mkdir", "make a directory that does not exist yet", "<key>", (_DIR_TTL,)
    ),
    Command(
        "rm",
        "keys:rm",
        "remove a key or a directory",
        "<key>",
        (
            Flag(("dir",), BOOL, "remove an empty directory, too"),
            Flag(("recursive",), BOOL, "remove a directory with all that is in it"),
            Flag(("with-value",), STRING, "only if this is the value"),
            Flag(("with-index",), INT, "only if this is the modified index", "0"),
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
            Flag(("recursive",), BOOL, "list everything below, too"),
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
            Flag(("swap-with-value",), STRING, "only if this is the value before"),
            Flag(("swap-with-index",), INT, "only if this is the modified index before", "0"),
        ),
        _SET_DESCRIPTION,
    ),
    Command(
        "setdir", "keys:setdir", "make a directory, in place of a key too", "<key>", (_DIR_TTL,)
    ),
    Command(
        "update", "keys:update", "change the value of a key that exists", "<key> <value>", (_TTL,)
    ),
    Command(
        "updatedir",
        "keys:updatedir",
        "change the TTL of a directory that exists",
        "<key> <value>",
        (_DIR_TTL,),
    ),
    Command(
        "watch",
        "watch:watch",
        "print changes of a key",
        "<key>",
        (Flag(("forever",), BOOL, "go on after the first change"), _AFTER_INDEX, _RECURSIVE_WATCH),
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
            Flag(("hidden",), LIST, "a hidden directory that is wanted, too"),
            Flag(("c",), INT, "how many requests run at the same time", "10"),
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
    Command("import-json", "import_json:run", "write the keys of an export"),
    Command("diff", "diff:run", "compare the keys of two servers"),
    Command("sync", "sync:run", "copy one server's keys to another, and follow"),
    Command("lock", "lock:run", "run a command on one machine at a time", verbatim=True),
    Command("top", "top:run", "show how the members of a cluster stand"),
    Command("bench", "bench:run", "measure how fast a server answers"),
    Command("completion", "completion:run", "print a script for a shell"),
)

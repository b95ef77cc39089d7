"""The server's flags: names, defaults and help.

The names and defaults are etcd 2.3's, so that its unit files, scripts and manuals keep working.
`settings.py` validates and combines the values.
"""

from __future__ import annotations

import textwrap
from functools import partial
from typing import Final

from kvraft.lib.program import flags
from kvraft.lib.program.flags import Flag, FlagSet

DEFAULT_NAME: Final = "default"
DEFAULT_PEER_URLS: Final = ("http://localhost:2380", "http://localhost:7001")
DEFAULT_CLIENT_URLS: Final = ("http://localhost:2379", "http://localhost:4001")
DEFAULT_SNAPSHOT_COUNT: Final = 10000

_HELP_WIDTH: Final = 92
_HELP_INDENT: Final = " " * 6

USAGE: Final = """\
usage: kvraft [flags]           start a member of a cluster, or a proxy
       kvraft --check [flags]   say what these flags would run into; start nothing
       kvraft --version         show the version
       kvraft --help            show every flag, with examples
       kvraft dev               start a cluster in memory, for trying things out
       kvraft lab               start the hosts of a CoreOS guide on this machine
       kvraft backup, kvraft verify, kvraft restore
                                copy, prove and restore data; each has a --help
"""

EXAMPLES: Final = """\
examples:
  One member, for trying things out; it listens on this machine only:

      kvraft --data-dir /tmp/one
      curl http://localhost:2379/v2/keys/greeting -XPUT -d value=hello

  The first of three members; the others differ in name and addresses only:

      kvraft --name a --data-dir /var/lib/kvraft \\
          --listen-client-urls http://10.0.0.1:2379 \\
          --advertise-client-urls http://10.0.0.1:2379 \\
          --listen-peer-urls http://10.0.0.1:2380 \\
          --initial-advertise-peer-urls http://10.0.0.1:2380 \\
          --initial-cluster \\
          a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380

  A fourth that joins later: the same with --join http://10.0.0.1:2379 in the place of
  --initial-cluster.

  Every flag can be given as a variable too: ETCD_DATA_DIR for --data-dir.
  The command line wins. Booleans take a value as --flag=false only.
  A flag that counts seconds or milliseconds also takes a duration: 500ms, 30s, 1h30m, 1d.
"""


def _text(name: str, help_: str, default: str = "") -> Flag:
    return Flag(name, flags.read_text, default, help=help_)


def _number(name: str, default: int, help_: str) -> Flag:
    return Flag(name, flags.read_unsigned, default, help=help_)


def _time(name: str, default: int, unit: str, help_: str) -> Flag:
    return Flag(name, flags.read_time(unit), default, help=help_)


def _boolean(name: str, help_: str, default: bool = False, action: bool = False) -> Flag:
    return Flag(name, flags.read_boolean, default, boolean=True, action=action, help=help_)


def _urls(name: str, default: tuple[str, ...], help_: str, allow_path: bool = False) -> Flag:
    return Flag(name, partial(flags.read_urls, allow_path=allow_path), default, help=help_)


def _choice(name: str, *choices: str, help_: str) -> Flag:
    """Define a flag with fixed choices; the first is the default."""
    return Flag(name, flags.read_choice(*choices), choices[0], help=help_)


def _tls(prefix: str, callers: str) -> tuple[Flag, ...]:
    """Define the five TLS flags of one port; `callers` names those who connect there."""
    return (
        _text(f"{prefix}cert-file", f"Certificate shown to {callers}, PEM; for https URLs."),
        _text(f"{prefix}key-file", "The key that belongs to it, PEM."),
        _boolean(f"{prefix}client-cert-auth", f"Ask {callers} for a certificate."),
        _text(f"{prefix}trusted-ca-file", f"Who must have signed the certificates of {callers}."),
        _text(
            f"{prefix}ca-file",
            f"Deprecated: --{prefix}trusted-ca-file and --{prefix}client-cert-auth in one.",
        ),
    )


_GROUPS: Final[tuple[tuple[str, tuple[Flag, ...]], ...]] = (
    (
        "member",
        (
            _text("name", "Name of this member; unique in the cluster.", DEFAULT_NAME),
            _text("data-dir", "Where everything is kept. Default: <name>.etcd right here."),
            _text("wal-dir", "Another place, such as a faster disk, for the log alone."),
            _number(
                "snapshot-count",
                DEFAULT_SNAPSHOT_COUNT,
                "Changes between snapshots, or 64 MB of them; 0 stands for the default.",
            ),
            _time("heartbeat-interval", 100, "ms", "Milliseconds between two heartbeats."),
            _time(
                "election-timeout",
                1000,
                "ms",
                "Milliseconds without a leader before an election; "
                "from 5 heartbeats to 50000, alike on all members.",
            ),
            _urls("listen-peer-urls", DEFAULT_PEER_URLS, "Where to listen for other members."),
            _urls("listen-client-urls", DEFAULT_CLIENT_URLS, "Where to listen for clients."),
            _number("max-snapshots", 5, "Snapshot files to keep; 0 keeps all."),
            _number("max-wals", 5, "Log files to keep; 0 keeps all."),
            _number("max-observers", 64, "Observers that may follow this member or observer."),
            Flag(
                "cors",
                flags.read_origins,
                (),
                help="Origins, separated by commas, whose web pages may call the API; * for all.",
            ),
            _choice(
                "ui",
                "read",
                "off",
                "edit",
                help_="What the web page at the client URLs may do: read, edit, or off for none.",
            ),
            Flag(
                "host-whitelist",
                flags.read_words,
                (),
                help="Further host names, separated by commas, under which clients may call this "
                "member; * for all. Addresses, localhost and own names are always allowed. "
                "Without this flag other names are refused to web browsers only.",
            ),
        ),
    ),
    (
        "cluster",
        (
            _urls(
                "initial-advertise-peer-urls",
                DEFAULT_PEER_URLS,
                "Where other members reach this one.",
            ),
            _text("initial-cluster", "All first members: name=url,name=url,... Default: this one."),
            _choice(
                "initial-cluster-state",
                "new",
                "existing",
                help_="Whether the cluster is founded (new) or joined (existing). No effect once "
                "there are data.",
            ),
            _text(
                "initial-cluster-token",
                "A word that tells clusters with equal addresses apart.",
                "etcd-cluster",
            ),
            _urls("advertise-client-urls", DEFAULT_CLIENT_URLS, "Where clients reach this member."),
            _urls(
                "join",
                (),
                "Client URLs of a running cluster that is to add this member, or to replace it "
                "after its disk was lost. A member with data only updates its peer URLs.",
                allow_path=True,
            ),
            _text("join-password-file", "File with the password of root, for --join with auth."),
            _text("discovery", "URL under which the first members find each other."),
            _choice(
                "discovery-fallback",
                "proxy",
                "exit",
                help_="What to do when the discovered cluster is full: proxy or exit.",
            ),
            _text("discovery-proxy", "HTTP proxy for the way to the discovery URL only."),
            _text("discovery-srv", "Domain whose SRV records name the first members."),
            _boolean(
                "strict-reconfig-check",
                "Refuse changes of the membership that would cost the majority.",
                True,
            ),
        ),
    ),
    (
        "proxy",
        (
            _choice(
                "proxy",
                "off",
                "readonly",
                "on",
                "observe",
                help_="Pass requests on to the members of a cluster instead of being one: off, "
                "readonly, on, or observe, which answers reads and watches from a copy.",
            ),
            _time(
                "proxy-failure-wait",
                5000,
                "ms",
                "Milliseconds for which a member that did not answer is left alone.",
            ),
            _time("proxy-refresh-interval", 30000, "ms", "Milliseconds between looks for members."),
            _time("proxy-dial-timeout", 1000, "ms", "Milliseconds to reach a member; 0: no limit."),
            _time(
                "proxy-write-timeout", 5000, "ms", "Milliseconds to hand over a request; 0: none."
            ),
            _time(
                "max-behind",
                0,
                "s",
                "Staleness in seconds beyond which an observer rejects reads; 0: never.",
            ),
            _time(
                "proxy-read-timeout", 0, "ms", "Milliseconds to wait for an answer; 0: for ever."
            ),
        ),
    ),
    ("security", (*_tls("", "clients"), *_tls("peer-", "other members"))),
    (
        "logging and diagnosis",
        (
            _boolean("debug", "Log everything."),
            _text("log-package-levels", "Levels of parts: etcdserver=WARNING,raft=CRITICAL"),
            _choice("log-format", "text", "json", help_="How a line of the log is written."),
            _time(
                "slow-request-ms",
                500,
                "ms",
                "Log requests that take longer than so many milliseconds, and why; 0: none.",
            ),
            _time(
                "corrupt-check-interval",
                600,
                "s",
                "Seconds between comparisons of the members' key spaces; 0: none.",
            ),
            _boolean("enable-pprof", "Serve what the process is doing under /debug/pprof."),
        ),
    ),
    (
        "unsafe",
        (
            _boolean(
                "force-new-cluster",
                "Make a cluster of one out of this member's data, when the majority is lost for "
                "good. Never while another member runs; leave it out at the next start.",
            ),
        ),
    ),
    (
        "other",
        (
            _boolean(
                "check",
                "Say what these flags would run into, and end; changes nothing.",
                action=True,
            ),
            _boolean("version", "Show the version.", action=True),
            _boolean("enable-v2", "Accepted for scripts made for etcd 3; always the case."),
        ),
    ),
)

# The preview of the v3 API is known to etcd 2.3; it is not served here.
_EXPERIMENTAL_FLAGS: Final = (
    _boolean("experimental-v3demo", "Refused."),
    _text("experimental-gRPC-addr", "Without effect.", "127.0.0.1:2378"),
    _number("experimental-auto-compaction-retention", 0, "Without effect."),
)
_V3_NAMES: Final = tuple(flag.name for flag in _EXPERIMENTAL_FLAGS)
_OLD_ADDRESS_FLAGS: Final = ("addr", "bind-addr", "peer-addr", "peer-bind-addr")
_REMOVED_FLAGS: Final = ("peers", "peers-file")
_IGNORED_FLAGS: Final = (
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
)


_OBSOLETE_HELP: Final = (
    ("flags of etcd 0.4 that stand for a URL each (deprecated)", _OLD_ADDRESS_FLAGS),
    ("flags of etcd 0.4 that are ignored", _IGNORED_FLAGS),
    ("flags of etcd 0.4 that are refused", _REMOVED_FLAGS),
    ("flags for etcd's preview of the v3 API, which is not served", _V3_NAMES),
)


def new_flag_set() -> FlagSet:
    known = [flag for _title, group in _GROUPS for flag in group]
    known += _EXPERIMENTAL_FLAGS
    known += (Flag(name, flags.read_ip_port, "") for name in _OLD_ADDRESS_FLAGS)
    known += (Flag(name, flags.reject_removed(name), "") for name in _REMOVED_FLAGS)
    known += (
        Flag(name, flags.read_text, "", boolean=True, ignored=True) for name in _IGNORED_FLAGS
    )
    return FlagSet(known)


def help_text() -> str:
    """Build the text of `--help`: usage, an empty line, every flag, examples."""
    parts = [USAGE]
    for title, group in _GROUPS:
        parts.append(f"\n{title} flags:\n")
        for flag in group:
            parts.append(f"  --{flag.name}{_format_default(flag.default)}\n")
            parts.append(_wrap_help(flag.help))
    for title, names in _OBSOLETE_HELP:
        parts.append(f"\n{title}:\n")
        parts.append(_wrap_help(", ".join(f"--{name}" for name in names)))
    parts.append("\n" + EXAMPLES)
    return "".join(parts)


def _wrap_help(text: str) -> str:
    lines = textwrap.wrap(
        text,
        _HELP_WIDTH,
        initial_indent=_HELP_INDENT,
        subsequent_indent=_HELP_INDENT,
        break_on_hyphens=False,  # a flag must stay in one piece to be found
    )
    return "\n".join(lines) + "\n"


def _format_default(default: object) -> str:
    if isinstance(default, bool):
        return "=true" if default else ""
    if isinstance(default, tuple):
        default = ",".join(default)
    return f" '{default}'" if default != "" else ""

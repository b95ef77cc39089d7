"""The commands `kvraft backup`, `verify`, `restore`, `log` and `restore-keys`.

Exit codes: 0 for success, 1 for a failure or corruption, 2 for invalid usage. Results go to stdout;
errors and their remedies go to stderr.
"""

from __future__ import annotations

import argparse
import getpass
import math
import os
import shlex
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn
from urllib.parse import urlsplit

from kvraft.client import options
from kvraft.client.requests import url_list
from kvraft.core.ids import format_id
from kvraft.core.storage import PosixFiles, Storage, datadir_status
from kvraft.core.storage.backups import BackupInfo, open_state
from kvraft.core.store.errors import CorruptSnapshot
from kvraft.errors import ForeignData, KvraftError
from kvraft.lib.go.durations import parse_seconds
from kvraft.lib.net.tls import command_context
from kvraft.lib.output_file import OutputError, OutputFile
from kvraft.lib.program.process import StartRefused
from kvraft.lib.quoting import without_credentials
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.replay import StoreSummary, last_index, summarize_store
from kvraft.server.runtime.backup import (
    DataDirState,
    backup_directory,
    backup_info,
    mark_incomplete,
    open_directory,
    retry_on_corruption,
    write_backup,
)
from kvraft.tools.admin import new_cluster
from kvraft.tools.admin.download import (
    BACKUP_READ_TIMEOUT_S,
    NO_QUORUM,
    BackupSource,
    DownloadFailed,
    download,
)
from kvraft.tools.admin.retained_log import Moment, RetainedLog, parse_moment, undated_note

if TYPE_CHECKING:
    import ssl

    from kvraft.core.mvcc.store import MvccStore
    from kvraft.core.replica.replica import Replica
    from kvraft.core.storage import Identity
    from kvraft.core.store.store import Store
    from kvraft.tools.admin.etcd_import import Imported

_MIB: Final = 1 << 20
MAX_REVISION_BUMP: Final = 10**15  # revisions have 63 bits: room for thousands of restores
# kvraftctl's flags, with the other names under which this command accepts them.
_CONNECTION_FLAGS: Final = (
    (
        "--endpoints --endpoint --peers -C",
        "URLS",
        f"client URLs (default: {options.DEFAULT_ENDPOINTS})",
    ),
    ("--discovery-srv -D", "DOMAIN", "domain whose SRV records list the endpoints"),
    ("--username --user -u", "NAME[:PASSWORD]", "user name; prompts if the password is omitted"),
    ("--ca-file --cacert", "FILE", "CA bundle for verifying the members' certificates"),
    ("--cert-file --cert", "FILE", "client certificate"),
    ("--key-file --key", "FILE", "private key of the client certificate"),
)
# Hints: a substring of the error, the remedy, and the flags that apply it.
_REMEDIES: Final = (
    (NO_QUORUM, "to save this member's local state, which may be stale", "--local"),
    ("x509: certificate signed by unknown", "specify the members' CA", "--ca-file CA.pem"),
    (
        "remote error: tls:",
        "specify a client certificate that the members trust",
        "--cert-file CERT.pem --key-file KEY.pem",
    ),
)

_BACKUP_HELP: Final = """\
Save a cluster's keys, users and roles to a file, or copy a data directory.

  Back up a running cluster, including every write acknowledged so far:
    kvraft backup --endpoint http://10.0.0.1:2379 --out /backup/monday.backup
    kvraft backup --endpoint https://10.0.0.1:2379 --ca-file ca.pem --user root --out m.backup
    kvraft backup --out - | gzip > monday.backup.gz
  Back up the local state of a member that has lost its quorum:
    kvraft backup --endpoint http://10.0.0.1:2379 --local --out m.backup
  Back up the data directory of a running or stopped member:
    kvraft backup --data-dir /var/lib/kvraft --out m.backup
  Back up an earlier state; kvraft log shows the raft index and the time of each change:
    kvraft backup --data-dir /var/lib/kvraft --until 41 --out before.backup
    kvraft backup --data-dir /var/lib/kvraft --until 2026-03-01T14:05:00Z --out before.backup
  Copy a data directory with new IDs, as etcdctl does; start it with --force-new-cluster:
    kvraft backup --data-dir /var/lib/kvraft --backup-dir /backup/kvraft
  Write a file that etcdutl snapshot restore accepts too; etcd serves only its v3 data:
    kvraft backup --format etcd --endpoint http://10.0.0.1:2379 --out snapshot.db
    kvraft backup --format etcd --from m.backup --out snapshot.db

The ETCDCTL_* variables apply as in kvraftctl, such as ETCDCTL_USERNAME and ETCDCTL_PASSWORD.
Proxy variables such as http_proxy are ignored.
"""
_VERIFY_HELP: Final = """\
Check the integrity of a backup, a snapshot or a data directory, of kvraft or etcd, and print a
summary. Nothing is modified, so the member may be running.

    kvraft verify /backup/monday.backup
    kvraft verify /var/lib/kvraft --wal-dir /ssd/wal
    kvraft verify /var/lib/etcd/default
    kvraft verify snapshot.db
"""
_RESTORE_HELP: Final = """\
Create a data directory for a new cluster from a backup, a file of etcdctl snapshot save, or a data
directory of etcd 2.0 to 3.5. Keys, indices, TTLs, users and roles are kept, and so are v3's
history and leases. The cluster and member IDs are new, so members of the old cluster cannot join.

Run it once for each member, with the same source and the same flags except --name,
--initial-advertise-peer-urls and --data-dir; then start the members with these flags.
To serve v3 data, add --enable-v3.

    kvraft restore monday.backup --data-dir /var/lib/kvraft
    kvraft restore snapshot.db --data-dir /var/lib/kvraft
    kvraft restore /var/lib/etcd/default --data-dir /var/lib/kvraft

    kvraft restore monday.backup --data-dir /var/lib/kvraft --name a \\
        --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380 \\
        --initial-advertise-peer-urls http://10.0.0.1:2380

A restore sets the v3 revision back. To make watchers and caches notice, add
    --bump-revision 1000000000 --mark-compacted
"""
_LOG_HELP: Final = """\
List the changes in a member's log, oldest first. Nothing is modified, so the member may be running.

    kvraft log /var/lib/kvraft --key /app
    kvraft log /var/lib/kvraft --since 2026-03-01T14:00:00Z --json

INDEX is a raft index, as in the first column, and not an etcd index or a revision. TIME is in
RFC 3339. Both limits are inclusive. To undo the change at raft index 42:

    kvraft backup --data-dir /var/lib/kvraft --until 41 --out before.backup
    kvraft restore-keys before.backup /app --endpoint http://10.0.0.1:2379
"""
_RESTORE_KEYS_HELP: Final = """\
Write some keys of a backup to a running cluster. No key is deleted, and without --overwrite, no
existing key is changed.

    kvraft restore-keys before.backup /app --endpoint http://10.0.0.1:2379
    kvraft restore-keys before.backup /app --endpoint https://10.0.0.1:2379 \\
        --ca-file ca.pem --user root

The ETCDCTL_* variables apply as in kvraft backup.
"""


def backup(argv: list[str]) -> int:
    parser = _new_parser("backup", _BACKUP_HELP)
    for names, metavar, text in _CONNECTION_FLAGS:
        parser.add_argument(*names.split(), metavar=metavar, default="", help=text)
    parser.add_argument(
        "--no-sync", action="store_true", help="accepted for compatibility; has no effect"
    )
    for name, text in (
        ("--timeout", f"time limit for a member to respond (default: {BACKUP_READ_TIMEOUT_S}s)"),
        ("--total-timeout", "time limit for the whole download (default: none)"),
    ):
        # Not etcdctl 3's variables: their few seconds are meant for small requests.
        variable = f"ETCDCTL_{name[2:].upper().replace('-', '_')}"
        default = options.parse_variable(os.environ, variable, parse_seconds, _print_error)
        parser.add_argument(
            name, type=_parse_duration, default=default, metavar="DURATION", help=text
        )
    parser.add_argument(
        "--local", action="store_true", help="save the member's local state, without a quorum"
    )
    parser.add_argument("--data-dir", help="read this data directory instead of an endpoint")
    parser.add_argument("--wal-dir", help="WAL directory of --data-dir, if separate")
    _add_moment(
        parser, "--until", "save --data-dir as it was after this raft index, or at this time"
    )
    parser.add_argument("--out", metavar="FILE", help="file to write; - is standard output")
    parser.add_argument(
        "--format",
        choices=("kvraft", "etcd"),
        default="kvraft",
        help="etcd: the format of etcdctl snapshot save (default: kvraft)",
    )
    parser.add_argument(
        "--from", dest="source", metavar="FILE", help="convert this backup; needs --format etcd"
    )
    parser.add_argument("--backup-dir", help="write a data directory instead of a file")
    parser.add_argument("--backup-wal-dir", help="separate WAL directory for --backup-dir")
    flags = parser.parse_args(argv)
    if flags.data_dir and (flags.endpoints or flags.discovery_srv):
        parser.error("cannot use --endpoint together with --data-dir")
    if bool(flags.out) == bool(flags.backup_dir):
        parser.error("specify either --out FILE or --backup-dir DIR")
    if flags.backup_dir and not flags.data_dir:
        parser.error("--backup-dir requires --data-dir")
    if flags.format == "etcd" and flags.backup_dir:
        parser.error("--format etcd requires --out FILE")
    if flags.until is not None and not (flags.data_dir and flags.out):
        parser.error("--until requires --data-dir DIR and --out FILE")
    if flags.source is not None:
        if flags.format != "etcd" or flags.data_dir or flags.endpoints or flags.discovery_srv:
            parser.error("--from requires --format etcd, and replaces --endpoint and --data-dir")
        return _run_reporting_errors(lambda: _convert_backup(flags))
    if flags.data_dir is None:
        return _run_reporting_errors(lambda: _backup_online(parser, flags, argv))
    if flags.backup_dir:
        return _run_reporting_errors(lambda: _backup_directory(flags))
    return _run_reporting_errors(lambda: _backup_offline(flags))


def verify(argv: list[str]) -> int:
    parser = _new_parser("verify", _VERIFY_HELP)
    parser.add_argument("path", metavar="FILE|DIR")
    parser.add_argument("--wal-dir", help="WAL directory of DIR, if separate")
    flags = parser.parse_args(argv)
    if PosixFiles().is_dir(flags.path):
        return _run_reporting_errors(lambda: _verify_directory(flags.path, flags.wal_dir))
    return _run_reporting_errors(lambda: _verify_file(flags.path))


def restore(argv: list[str]) -> int:
    parser = _new_parser("restore", _RESTORE_HELP)
    parser.add_argument(
        "source",
        metavar="FILE|ETCD-DIR",
        help="a backup, a .snap file of kvraft, or etcd's v3 snapshot or data directory",
    )
    parser.add_argument("--data-dir", required=True, help="data directory to create")
    parser.add_argument("--wal-dir", help="separate WAL directory to create")
    given = (
        ("name", "name of this member (default: default)"),
        ("initial-cluster", "all members, as NAME=PEER-URL,... (default: only this member)"),
        ("initial-cluster-token", "token that distinguishes clusters restored from the same file"),
        ("initial-advertise-peer-urls", "peer URLs of this member"),
    )
    for name, text in given:
        parser.add_argument(f"--{name}", help=text)
    parser.add_argument(
        "--bump-revision", type=int, default=0, metavar="N", help="add N to the v3 revision"
    )
    parser.add_argument(
        "--mark-compacted", action="store_true", help="compact the v3 history at the new revision"
    )
    etcd = parser.add_argument_group("options for a data directory of etcd")
    etcd.add_argument("--source-wal-dir", metavar="DIR", help="etcd's WAL directory, if separate")
    etcd.add_argument(
        "--committed-only",
        action="store_true",
        help="omit the entries beyond the commit index, which may have been acknowledged",
    )
    etcd.add_argument(
        "--ttl",
        choices=("left", "restart", "drop"),
        default="left",
        help="for v2 keys; left: keep the expiry time; restart: use the TTL that remained when "
        "etcd stopped; drop: never expire (default: left)",
    )
    flags = parser.parse_args(argv)
    if not 0 <= flags.bump_revision <= MAX_REVISION_BUMP:
        parser.error(f"--bump-revision must be between 0 and {MAX_REVISION_BUMP}")
    if bool(flags.bump_revision) != flags.mark_compacted:
        parser.error("--bump-revision and --mark-compacted require each other")
    values = vars(flags)
    words = [
        f"--{name}={values[name.replace('-', '_')]}"
        for name in ("data-dir", *(name for name, _ in given))
        if values[name.replace("-", "_")] is not None
    ]
    # These flags have the same meaning and the same errors as a member's.
    settings = server_settings.parse(words, {})
    if isinstance(settings, server_settings.Exit):
        return server_settings.report(settings, sys.stdout, sys.stderr)
    if flags.initial_cluster is None:
        alone = {settings.name: settings.initial_advertise_peer_urls}
        settings = settings._replace(initial_cluster=alone)
    try:
        server_settings.check_new_cluster(settings)
    except StartRefused as error:
        failure = server_settings.Exit(1, lines=error.lines)
        return server_settings.report(failure, sys.stdout, sys.stderr)
    _check_source_flags(parser, flags, len(settings.initial_cluster))
    return _run_reporting_errors(partial(_restore, flags, settings))


def log(argv: list[str]) -> int:
    parser = _new_parser("log", _LOG_HELP)
    parser.add_argument("data_dir", metavar="DATA-DIR", help="data directory of any member")
    parser.add_argument("--wal-dir", help="WAL directory of DATA-DIR, if separate")
    parser.add_argument(
        "--key",
        dest="prefix",
        metavar="PREFIX",
        type=_key_bytes,
        help="list only the changes of keys that begin with PREFIX",
    )
    _add_moment(parser, "--since", "begin at this raft index or time")
    _add_moment(parser, "--until", "end at this raft index or time")
    parser.add_argument("--values", action="store_true", help="show the values that were written")
    parser.add_argument("--json", action="store_true", help="print one JSON object per line")
    return _run_reporting_errors(partial(_list_changes, parser.parse_args(argv)))


def restore_keys(argv: list[str]) -> int:
    parser = _new_parser("restore-keys", _RESTORE_KEYS_HELP)
    parser.add_argument("source", metavar="FILE", help="a backup, or a snapshot of kvraft or etcd")
    parser.add_argument(
        "prefix",
        metavar="PREFIX",
        type=_key_bytes,
        help="in v2, a key or a directory; in v3, the beginning of the keys",
    )
    for names, metavar, text in _CONNECTION_FLAGS:
        parser.add_argument(*names.split(), metavar=metavar, default="", help=text)
    parser.add_argument("--api", choices=("v2", "v3"), help="write only this API's keys")
    parser.add_argument("--overwrite", action="store_true", help="also write the keys that exist")
    parser.add_argument(
        "--ttl",
        choices=("left", "drop"),
        default="left",
        help="left: keep the expiry time or the lease; drop: never expire (default: left)",
    )
    return _run_reporting_errors(partial(_restore_keys, parser, parser.parse_args(argv)))


COMMANDS: Final[dict[str, Callable[[list[str]], int]]] = {
    "backup": backup,
    "log": log,
    "restore": restore,
    "restore-keys": restore_keys,
    "verify": verify,
}


# --- backup ---------------------------------------------------------------------------------


def _parse_duration(text: str) -> float:
    try:
        return parse_seconds(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _resolve_endpoints(parser: argparse.ArgumentParser, flag: options.FlagValue) -> list[str]:
    """Return the validated URLs of the members. Raises DownloadFailed if DNS discovery fails."""
    try:
        # Unlike in etcdctl, no variable overrides the flag: that would save the wrong cluster.
        origin, given = options.endpoints(flag, {} if flag("endpoints") else os.environ)
    except LookupError as error:
        raise DownloadFailed(error.args[0]) from None
    urls = url_list(given)
    for url in urls or [""]:
        try:
            parts = urlsplit(url)
            _ = parts.port  # raises ValueError if it is not a number
        except ValueError as error:
            parser.error(f"{origin}: {url!r}: {error}")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            parser.error(f"{origin}: {url!r} is not a URL such as http://10.0.0.1:2379")
    return [url.rstrip("/") for url in urls]


def _read_password(user: str) -> str:
    """Prompt for a password, or read the first line of piped input. Raises DownloadFailed."""
    if sys.stdin and sys.stdin.isatty():
        return getpass.getpass(f"Password for {user}: ")
    line = sys.stdin.buffer.readline() if sys.stdin else b""
    if not line:
        raise DownloadFailed(f"cannot read the password for {user}: standard input is empty")
    return line.rstrip(b"\r\n").decode("utf-8", "surrogateescape")


def _prepare_output(name: str) -> tuple[OutputFile, Callable[[str], None]]:
    """Return the backup's destination, and a function that prints messages to another stream."""
    output = OutputFile(name, sys.stdout)
    if output.is_stdout and sys.stdout.isatty():
        raise OutputError("cannot write a backup to a terminal: redirect it, or use --out FILE")
    return output, _print_error if output.is_stdout else _print


def _connection(
    parser: argparse.ArgumentParser, flags: argparse.Namespace
) -> tuple[list[str], str, ssl.SSLContext | None]:
    """Return the endpoints, the user with the password, and the TLS context. May prompt."""

    def flag(name: str) -> str:
        return str(getattr(flags, name.replace("-", "_"), ""))

    endpoints = _resolve_endpoints(parser, flag)
    tls_files = options.tls_files(flag, options.for_endpoints(os.environ, endpoints))
    context = command_context(*tls_files) if any(tls_files) else None
    # A user in a URL is more specific than a variable.
    user = options.user(flag, {} if any("@" in url for url in endpoints) else os.environ)
    if user and ":" not in user:
        try:
            user = f"{user}:{_read_password(user)}"
        except DownloadFailed:
            if flags.username:
                raise
            # As in kvraftctl: the variable may be meant for another cluster, or for a terminal.
            _print_error(f"warning: not logging in as {user}: ETCDCTL_PASSWORD is not set")
            user = ""
    return endpoints, user, context


def _backup_online(
    parser: argparse.ArgumentParser, flags: argparse.Namespace, argv: Sequence[str]
) -> int:
    output, report = _prepare_output(flags.out)
    endpoints, user, context = _connection(parser, flags)
    show_progress = sys.stderr.isatty()

    def progress(total: int, took_s: float) -> None:
        if show_progress:
            rate = total / _MIB / max(took_s, 0.001)
            sys.stderr.write(f"\rreceived {total / _MIB:.1f} MiB ({rate:.1f} MiB/s) ")
            sys.stderr.flush()

    timeout_s = flags.timeout or BACKUP_READ_TIMEOUT_S
    deadline_s = time.monotonic() + (flags.total_timeout or math.inf)
    source = BackupSource(endpoints, user, context, flags.local, timeout_s, deadline_s)
    is_etcd = flags.format == "etcd"
    try:
        try:
            info, left_out, store = download(source, None if is_etcd else output, progress)
        finally:
            if show_progress:
                sys.stderr.write("\n")
    except DownloadFailed as error:
        # Without its password, which the command prompts for.
        words = [word.replace(user, user.partition(":")[0]) for word in argv]
        hints = (
            f"hint: {what}: `kvraft backup {shlex.join(words)} {more}`"
            for symptom, what, more in _REMEDIES
            if symptom in str(error)
        )
        return _fail("\n".join([str(error), *hints]))
    if store is None:
        report(f"saved {flags.out}: etcd index {info.etcd_index}, raft index {info.meta.index}")
    else:
        _export(store, info, output, report, left_out)
    for omission in left_out:
        report(f"omitted {omission}")
    return 0


def _backup_offline(flags: argparse.Namespace) -> int:
    output, report = _prepare_output(flags.out)
    if flags.until is None:
        found = open_directory(PosixFiles(), flags.data_dir, flags.wal_dir)
        identity, replica = found.recovered.identity, found.replica
        notes = [f"omitted {_describe_uncommitted(found)}"] if found.uncertain_entries else []
    else:
        identity, replica, notes = retry_on_corruption(partial(_state_until, flags))
    info = backup_info(identity, replica, int(time.time()))
    if flags.format == "etcd":
        _export(replica.store, info, output, report)
    else:
        write_backup(identity, replica, output)
        report(f"saved {flags.out}: etcd index {info.etcd_index}, raft index {info.meta.index}")
    for note in notes:
        report(note)
    return 0


def _state_until(flags: argparse.Namespace) -> tuple[Identity, Replica, list[str]]:
    """Replay a data directory up to --until; also return what the user should know about that."""
    retained = RetainedLog(PosixFiles(), flags.data_dir, flags.wal_dir, [flags.until])
    retained.check_retained(flags.until)
    replica, omits_machine = retained.state_at(retained.index_at(flags.until))
    notes = list(retained.remarks)
    if count := retained.undated_after(flags.until):
        notes.append(undated_note(count))
    if omits_machine:
        notes.append("omitted the state of the application's state machine")
    return retained.identity, replica, notes


def _convert_backup(flags: argparse.Namespace) -> int:
    output, report = _prepare_output(flags.out)
    if _is_etcd_database(flags.source):
        return _fail(f"{flags.source} is already in etcd's format")
    with _progress_line() as progress:
        progress(f"reading {flags.source}")
        verified = new_cluster.verify_backup(PosixFiles(), flags.source)
    _export(verified.store, verified.info, output, report)
    return 0


def _export(
    store: Store,
    info: BackupInfo,
    output: OutputFile,
    report: Callable[[str], None],
    omissions: Sequence[str] = (),
) -> None:
    from kvraft.tools.admin import etcd_export  # it loads the modules of v3

    with _progress_line() as progress:
        etcd_export.export(store, info, output, progress, ", and ".join(omissions))
    revision = "no v3 data" if store.v3 is None else f"v3 revision {store.v3.keyspace.revision}"
    report(f"saved {output.name} in etcd's format: {revision}, raft index {info.meta.index}")
    for note in etcd_export.describe_limits(store):
        report(f"note: {note}")


def _backup_directory(flags: argparse.Namespace) -> int:
    identity = backup_directory(
        PosixFiles(),
        flags.data_dir,
        flags.wal_dir,
        flags.backup_dir,
        flags.backup_wal_dir,
    )
    member, cluster = (format_id(number) for number in identity)
    _print(f"saved {flags.backup_dir}: member {member} of cluster {cluster}")
    _print("use --force-new-cluster for its first start only")
    return 0


def _describe_uncommitted(found: DataDirState) -> str:
    return (
        f"the last {found.uncertain_entries} of the log's entries, which may be uncommitted; a "
        "backup of the running cluster includes all committed entries"
    )


# --- verify ---------------------------------------------------------------------------------


def _verify_file(path: str) -> int:
    if _is_etcd_database(path):
        return _verify_etcd(path, None)
    verified = new_cluster.verify_backup(PosixFiles(), path)
    info = verified.info
    rows = [("cluster id", format_id(info.cluster_id))]
    if info.created_unix_s is not None:
        rows.append(("source member", new_cluster.describe_origin(info)))
    rows += [
        ("raft index", f"{info.meta.index} of term {info.meta.term}"),
        ("etcd index", str(verified.etcd_index)),
        ("members", _format_member_ids(info)),
        *_summary_rows(verified.summary, verified.v3),
    ]
    kind = "backup" if info.created_unix_s is not None else "snapshot"
    _print(f"{kind} {path}")
    _print_table(rows)
    _print("no corruption found")
    return 0


def _verify_directory(path: str, wal_dir: str | None) -> int:
    files = PosixFiles()
    try:
        Storage.exists(files, path, wal_dir)
    except ForeignData:
        return _verify_etcd(path, wal_dir)
    found = retry_on_corruption(lambda: datadir_status.read_status(files, path, wal_dir))
    state = open_directory(files, path, wal_dir)
    recovered, replica = state.recovered, state.replica
    member, cluster = (format_id(number) for number in recovered.identity)
    meta = recovered.snapshot
    hard = recovered.hard_state
    _print(f"data directory {path}")
    _print_table(
        [
            ("cluster id", cluster),
            ("member id", member),
            (
                "term",
                f"{hard.term}, voted for {format_id(hard.vote) if hard.vote else 'no member'}",
            ),
            ("log", f"ends at {last_index(recovered)}, {found.segments} segments"),
            ("committed", f"up to {replica.applied_index} of term {replica.applied_term}"),
            ("snapshots", f"{found.snapshots}, in use: {'none' if meta is None else meta.index}"),
            ("etcd index", str(replica.store.index)),
            ("members", ", ".join(map(format_id, replica.members)) or "none"),
            *_summary_rows(summarize_store(replica.store), replica.store.v3),
        ]
    )
    for remark in found.remarks:
        _print(f"note: {remark}")
    if state.uncertain_entries:
        _print(f"note: the summary excludes {_describe_uncommitted(state)}")
    if not found.problems:
        _print("no corruption found")
        return 0
    for problem in found.problems:
        _print_error(f"corrupt: {problem}")
    return _fail(
        "the member can start, but a file it keeps for recovery is corrupt. Back up the running "
        f"cluster now; then run kvraftctl member remove {member}, empty {path}, and add the member "
        "again"
    )


def _verify_etcd(path: str, wal_dir: str | None) -> int:
    with _progress_line() as progress:
        found = _read_etcd(path, wal_dir, progress)
        summary = new_cluster.backup_of(found.store, found.info, progress).summary
        rows = _summary_rows(summary, found.store.v3)
    is_directory = PosixFiles().is_dir(path)
    _print(f"etcd {'data directory' if is_directory else 'database'} {path}")
    _print_table(
        [
            *_cluster_row("cluster id", found.info),
            *found.rows,
            ("etcd index", str(found.store.index)),
            *rows,
        ]
    )
    for note in found.notes:
        _print(f"note: {note}")
    if is_directory:
        _print(
            "of several members, restore the one whose last entry has the highest term, then index"
        )
    if not (found.problems or found.gap):
        _print("no corruption found")
        return 0
    for problem in found.problems:
        _print_error(f"corrupt: {problem}")
    return _fail(
        found.gap or "a snapshot is corrupt, but kvraft restore can read all keys without it"
    )


def _is_etcd_database(path: str) -> bool:
    try:
        open_state(PosixFiles(), path).close()
    except ForeignData:
        from kvraft.tools.admin import etcd_database  # only etcd's data needs it

        return etcd_database.is_database(path)
    return False


def _read_etcd(
    path: str,
    wal_dir: str | None,
    progress: Callable[[str], None],
    committed_only: bool = False,
    ttl: str = "left",
) -> Imported:
    from kvraft.tools.admin import etcd_import  # only etcd's data needs it

    if PosixFiles().is_dir(path):
        return etcd_import.read(path, wal_dir, progress, committed_only, ttl)
    return etcd_import.read_file(path, progress)


@contextmanager
def _progress_line() -> Iterator[Callable[[str], None]]:
    """Yield a function that shows one line of progress on a terminal; erase the line at the end."""
    shown = ""

    def progress(text: str) -> None:
        nonlocal shown
        if text != shown and sys.stderr.isatty():
            print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)
        shown = text

    try:
        yield progress
    finally:
        progress("")


def _cluster_row(name: str, info: BackupInfo) -> list[tuple[str, str]]:
    """etcd's v3 database does not name its cluster."""
    return [(name, format_id(info.cluster_id))] if info.cluster_id else []


def _summary_rows(summary: StoreSummary, v3: MvccStore | None) -> list[tuple[str, str]]:
    return [
        ("keys", str(summary.keys)),
        ("directories", str(summary.directories)),
        ("with a TTL", str(summary.with_ttl)),
        *_v3_rows(v3),
        ("digest", summary.digest.hex()),
    ]


def _v3_rows(v3: MvccStore | None) -> list[tuple[str, str]]:
    if v3 is None:
        return []
    from kvraft.core.mvcc.slices import finish  # only data with v3 loads these
    from kvraft.core.mvcc.snapshot import hash_keys

    keyspace, auth = v3.keyspace, v3.auth
    state = "enabled" if auth.is_enabled else "disabled"
    compacted = f", compacted at {keyspace.compacted}" if keyspace.compacted else ""
    return [
        ("v3 keys", f"{keyspace.index.live_count()}, revision {keyspace.revision}"),
        ("v3 leases", str(len(v3.leases.by_id))),
        ("v3 hash", f"{finish(hash_keys(keyspace, keyspace.revision))}{compacted}"),
        ("v3 size", f"{v3.size_bytes} bytes{', alarm NOSPACE' if v3.alarms else ''}"),
        ("v3 auth", f"{state}, {len(auth.users)} users, {len(auth.roles)} roles"),
    ]


def _format_member_ids(info: BackupInfo) -> str:
    voters, learners = info.meta.membership
    return ", ".join([*map(format_id, voters), *(f"{format_id(i)} (learner)" for i in learners)])


# --- restore --------------------------------------------------------------------------------


def _check_source_flags(
    parser: argparse.ArgumentParser, flags: argparse.Namespace, members: int
) -> None:
    files = PosixFiles()
    if not files.is_dir(flags.source):
        if flags.source_wal_dir or flags.committed_only or flags.ttl != "left":
            parser.error(
                "--source-wal-dir, --committed-only and --ttl require a data directory of etcd,"
                f" and {flags.source} is not a directory"
            )
        return
    for target in filter(None, (flags.data_dir, flags.wal_dir)):
        for source in filter(None, (flags.source, flags.source_wal_dir)):
            if f"{files.real_path(target)}/".startswith(f"{files.real_path(source).rstrip('/')}/"):
                parser.error(f"cannot write to the source {source}: choose a directory outside it")
    if flags.ttl == "restart" and members > 1:
        parser.error(
            "--ttl restart would give each member other expiry times: restore a single member, save"
            " it with kvraft backup --data-dir, and restore that file on all members"
        )


def _restore(flags: argparse.Namespace, settings: server_settings.ServerSettings) -> int:
    files = PosixFiles()
    if Storage.exists(files, flags.data_dir, flags.wal_dir, restoring=True):
        return _fail(
            f"cannot restore: {flags.data_dir} already contains a member; choose another --data-dir"
        )
    etcd = None
    with mark_incomplete(files, flags.data_dir), _progress_line() as progress:
        source = flags.source
        if files.is_dir(source) or _is_etcd_database(source):
            etcd = _read_etcd(
                source, flags.source_wal_dir, progress, flags.committed_only, flags.ttl
            )
            verified = new_cluster.backup_of(etcd.store, etcd.info, progress)
        else:
            verified = new_cluster.verify_backup(files, source)
        if verified.v3 is not None and flags.bump_revision:
            new_cluster.bump_revision(verified.v3, flags.bump_revision)
        restored = new_cluster.restored_cluster(
            verified, settings.initial_cluster, settings.initial_cluster_token, settings.name
        )
        remarks = new_cluster.restore(files, verified, restored, flags.data_dir, flags.wal_dir)
    if etcd is not None:
        remarks += [f"skipped the corrupt snapshot {problem}" for problem in etcd.problems]
        remarks += etcd.notes
    for remark in remarks:
        _print_error(f"note: {remark}")
    if etcd is not None and etcd.gap:
        _print_error(f"WARNING: {etcd.gap}")
    member, cluster = (format_id(number) for number in restored.identity)
    _print(f"restored {flags.data_dir}: member {member} of the new cluster {cluster}")
    _print_table(
        [
            ("keys", f"{verified.summary.keys}, etcd index {verified.etcd_index}"),
            *_v3_rows(verified.v3),
            *_cluster_row("source cluster", verified.info),
            *(etcd.rows if etcd else ()),
            *(
                ("member", f"{format_id(info.id)} {info.name} {','.join(info.peer_urls)}")
                for info in restored.members
            ),
        ]
    )
    if verified.v3 is not None:
        _print_error("note: start the members with --enable-v3 to serve the v3 keys")
        if verified.v3.size_bytes > server_settings.V3Config().quota_bytes:
            _print_error("note: the v3 data exceeds the default quota; set --quota-backend-bytes")
        # A data directory has etcd's last revision, so watches resume.
        if not (flags.bump_revision or files.is_dir(source)):
            _print_error("note: without --bump-revision, restart all v3 clients that watch")
    elif flags.bump_revision:
        _print_error("note: --bump-revision has no effect, because the backup has no v3 data")
    others = [info.name for info in restored.members if info.name != settings.name]
    if others:
        same = "a copy of this same directory" if files.is_dir(source) else "the same file"
        _print(f"next, restore {same} with the same --initial-cluster on {', '.join(others)}")
    elif "initial-cluster" not in settings.given:
        _print_error(
            "note: this is a single-member cluster; use --initial-cluster for more members"
        )
    return 0


# --- log and restore-keys -------------------------------------------------------------------


def _key_bytes(word: str) -> bytes:
    """Return the bytes of an argument, which need not be text."""
    return word.encode(sys.getfilesystemencoding(), sys.getfilesystemencodeerrors())


def _add_moment(parser: argparse.ArgumentParser, name: str, text: str) -> None:
    def parse(word: str) -> Moment:
        try:
            return parse_moment(word)
        except ValueError as error:
            raise argparse.ArgumentTypeError(f"{word!r}: {error}") from None

    parser.add_argument(name, metavar="INDEX|TIME", type=parse, help=text)


def _list_changes(flags: argparse.Namespace) -> int:
    from kvraft.tools.admin.changes import Listing, Query  # it loads the messages of v3

    try:
        notes = Listing(PosixFiles(), Query(**vars(flags))).write()
        sys.stdout.flush()
    except BrokenPipeError:  # as in `| head`; later flushes must not fail again
        with suppress(OSError):
            sys.stdout.close()
        sys.stdout = sys.stderr
        return 0
    for note in notes:
        _print_error(note)
    return 0


def _restore_keys(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> int:
    from kvraft.tools.admin import key_copy  # it loads asyncio's client

    target = key_copy.Target(*_connection(parser, flags), flags.overwrite, flags.ttl == "drop")
    if _is_etcd_database(flags.source):
        with _progress_line() as progress:
            store = _read_etcd(flags.source, None, progress).store
    else:
        store = new_cluster.verify_backup(PosixFiles(), flags.source).store
    outcomes = key_copy.copy_keys(store, flags.prefix, flags.api, target)
    if not outcomes:
        return _fail(f"{flags.source} has no such keys; check the prefix, or use an earlier backup")
    for api, counts in outcomes.items():
        for outcome in key_copy.Outcome:
            if counts[outcome] or outcome is key_copy.Outcome.RESTORED:
                _print(f"{api} keys {outcome}: {counts[outcome]}")
    return 0


# --- output ---------------------------------------------------------------------------------


def _run_reporting_errors(run: Callable[[], int]) -> int:
    """Run a command; an error of files or network becomes one line and exit code 1."""
    if not sys.stdout:
        return _fail("standard output is closed; redirect it to /dev/null instead")
    try:
        code = run()
        sys.stdout.flush()
        return code
    except (KvraftError, CorruptSnapshot) as error:
        return _fail(str(error))
    except OSError as error:
        return _fail(f"{error.filename or ''}: {error.strerror or error}".lstrip(": "))
    except MemoryError:
        return _fail("out of memory: raise the memory limit of this command")
    except KeyboardInterrupt:
        return _fail("interrupted")
    finally:
        try:
            sys.stdout.flush()
        except OSError:  # reported above; Python would report it again when it exits
            with suppress(OSError):
                sys.stdout.close()


def _new_parser(command: str, text: str) -> argparse.ArgumentParser:
    summary, _, examples = text.partition("\n\n")
    return _Parser(
        prog=f"kvraft {command}",
        description=summary,
        epilog=examples,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )


class _Parser(argparse.ArgumentParser):
    """Adds the help command to each usage error."""

    def error(self, message: str) -> NoReturn:
        self.exit(2, f"{self.prog}: {without_credentials(message)}; see {self.prog} --help\n")


def _print_table(rows: Sequence[tuple[str, str]]) -> None:
    for name, value in rows:
        _print(f"  {name:<15} {value}")


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")


def _print_error(text: str) -> None:
    sys.stderr.write(without_credentials(text) + "\n")


def _fail(text: str) -> int:
    _print_error(f"kvraft: {text}")
    return 1

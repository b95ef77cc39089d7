"""The settings and directories of the member that an operator's command works on.

These commands usually run as root, beside a service that has its own user and settings file.
"""

import os
import posixpath
import re
import shlex
import sys
from contextlib import suppress
from datetime import UTC, datetime
from itertools import chain, count
from typing import Final
lazy import argparse

from kvraft.core.raft.entry import ConfChangeKind, EntryKind, decode_conf_change
from kvraft.core.storage import Identity, PosixFiles, Storage, recover, wal
from kvraft.core.storage.datadir import Paths, recovered
from kvraft.errors import KvraftError, Locked
from kvraft.lib.files import disk_errors, make_dirs, read_at_most, write_all
from kvraft.lib.system.mounts import MOUNTINFO as _MOUNTINFO
from kvraft.lib.system.mounts import parse_mounts
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.process_kind import REPLACED_PREFIX, find_held_lock
from kvraft.server.bootstrap.replica_builder import evicted_configs
from kvraft.tools.admin.cli import print_error
lazy from kvraft.layers.fleet.process.command_line import read_environment_file

# Settings take far less space than this. The limit guards against a mistaken path.
MAX_ENV_FILE_BYTES: Final = 1 << 20

ENV_FILE_HELP: Final = "read the member's settings from this file of ETCD_* variables"
# kvraft.service sets this data directory, so its settings file usually names none.
SERVICE_DATA_DIR: Final = "/var/lib/kvraft"
_DIRECTORY_VARIABLES: Final = ("ETCD_DATA_DIR", "ETCD_WAL_DIR", "ETCD_CONFIG_FILE")
_REPLACED_NAME: Final = re.compile(rf"{REPLACED_PREFIX}[0-9]{{8}}-[0-9]{{6}}(\.[0-9]+)?")
# The marker holds at most one file name.
_MAX_MARKER_BYTES: Final = 255


class IdsInUse(KvraftError):
    """A restore would create the member that it replaces, without its votes and its log."""


class WrongDirectory(KvraftError):
    """A restore would leave the member that it should replace with its old data."""


def read_env_file(parser: argparse.ArgumentParser, path: str) -> dict[str, str]:
    """Read variables as systemd's EnvironmentFile= does; an unusable file is a usage error."""
    try:
        data = read_at_most(path, MAX_ENV_FILE_BYTES + 1)
    except OSError as error:
        parser.error(f"cannot read --env-file {path}: {error.strerror}")
    variables = read_environment_file(data.decode("utf-8-sig", "surrogateescape"))
    if len(data) > MAX_ENV_FILE_BYTES or not any(name.startswith("ETCD_") for name in variables):
        parser.error(f"--env-file {path} is not a UTF-8 file of lines such as ETCD_NAME=infra0")
    return variables


def check_data_dir(parser: argparse.ArgumentParser, flag: str | None, configured: str) -> None:
    """Reject a --data-dir that the member would not use: it would start on its old data.

    A relative setting cannot be compared, because the member's working directory is unknown.
    """
    real_path = PosixFiles().real_path
    if flag and configured.startswith("/") and real_path(flag) != real_path(configured):
        parser.error(
            f"the member's settings have the data directory {configured}, not {flag}; omit"
            " --data-dir, or change the settings"
        )


def add_wal_flags(parser: argparse.ArgumentParser, data_dir_name: str) -> None:
    """Add the flags that `resolve_wal_dir` reads."""
    parser.add_argument("--wal-dir", help=f"WAL directory of {data_dir_name}, if separate")
    parser.add_argument(
        "--env-file", metavar="FILE", help="take --wal-dir from this file of ETCD_* variables"
    )


def resolve_wal_dir(
    parser: argparse.ArgumentParser, flags: argparse.Namespace, data_dir: str
) -> None:
    """Set `flags.wal_dir` from --env-file, unless it was given. A copy is a usage error."""
    if flags.env_file is None:
        return
    variables = read_env_file(parser, flags.env_file)
    member = server_settings.parse(
        [], {name: variables[name] for name in _DIRECTORY_VARIABLES if name in variables}
    )
    if isinstance(member, server_settings.Exit):
        parser.exit(server_settings.report(member, sys.stdout, sys.stderr))
    if flags.wal_dir or not member.wal_dir:
        return
    configured = member.data_dir if "data-dir" in member.given else _implied_data_dir(data_dir)
    for path in filter(None, (member.wal_dir, configured)):
        if not path.startswith("/"):
            parser.error(f"{flags.env_file} has the relative path {path}; add --wal-dir")
    check_wal_variable(parser, Paths.of(data_dir, member.wal_dir), configured)
    if not configured:
        print_error(
            f"warning: {flags.env_file} lacks ETCD_DATA_DIR, so the log in {member.wal_dir} may"
            f" belong to another directory; if {data_dir} is a copy, specify its log with --wal-dir"
        )
    flags.wal_dir = member.wal_dir


def _implied_data_dir(data_dir: str) -> str:
    """Return the data directory of a member whose settings name only its WAL; empty if unknown."""
    files, service = PosixFiles(), Paths.of(SERVICE_DATA_DIR, None)
    above, name = posixpath.split(files.real_path(data_dir))
    if name.startswith(REPLACED_PREFIX):
        return above
    with suppress(OSError):
        if files.exists(service.member) and not recover.log_identity(files, service.wal):
            return service.data
    return ""


def check_wal_variable(parser: argparse.ArgumentParser, paths: Paths, configured_dir: str) -> None:
    """Reject ETCD_WAL_DIR for what may be a copy, because it selects the original's log."""
    files, own_wal = PosixFiles(), Paths.of(paths.data, None).wal
    real_path = files.real_path
    if configured_dir and real_path(configured_dir) != real_path(paths.data):
        reason = f"{paths.data} is not ETCD_DATA_DIR ({configured_dir})"
    elif real_path(own_wal) != real_path(paths.wal) and recover.log_identity(files, own_wal):
        reason = f"{paths.data} has its own log in {own_wal}"
    else:
        return
    parser.error(
        f"cannot use ETCD_WAL_DIR ({paths.wal}), because {reason}; specify this data directory's"
        " log with --wal-dir"
    )


def files_for(data_dir: str) -> PosixFiles:
    """Return a file system whose new files belong to the member's user, if root creates them."""
    files, paths = PosixFiles(), Paths.of(data_dir, None)
    for path in (paths.member, paths.data) if os.geteuid() == 0 else ():
        with suppress(OSError):
            if user := files.owner(path):
                return _FilesOfUser(user, files.group(path))
    return files


class _FilesOfUser(PosixFiles):
    """Gives each file away as it is created, so an interruption leaves none that root owns."""

    def __init__(self, user: int, group: int) -> None:
        self._owner = user, group

    def create(self, path: str) -> int:
        handle = super().create(path)
        self._give_away(path)
        return handle

    def lock(self, path: str) -> int:
        handle = super().lock(path)
        self._give_away(path)
        return handle

    def make_dir(self, path: str) -> None:
        super().make_dir(path)
        self._give_away(path)

    def _give_away(self, path: str) -> None:
        # Root may lack the privilege to change an owner, for example on NFS.
        with suppress(PermissionError):
            self.set_owner(path, *self._owner)


def require_stopped(files: PosixFiles, paths: Paths) -> None:
    """Raise Locked if a member runs on these directories."""
    if lock := find_held_lock(files, paths.data, paths.wal):
        raise Locked(f"{lock}: the member is running; stop it first")


def check_new_ids(files: PosixFiles, paths: Paths, identity: Identity) -> None:
    """Raise IdsInUse if a member with these IDs has already run in these directories."""
    if files.exists(paths.starts) and recover.log_identity(files, paths.wal) == identity:
        raise IdsInUse(
            f"cannot restore: {paths.data} was restored from the same data, and has been started"
            " since; nothing was changed. To restore the whole cluster again, use a new"
            " --initial-cluster-token on all members. To repair only this member, remove it from"
            " the cluster and add it again"
        )


def count_members(files: PosixFiles, paths: Paths) -> int:
    """Return the size of a member's cluster, without loading its keys; 0 if it is unreadable."""
    with suppress(KvraftError, OSError, ValueError):
        if Storage.exists(files, paths.data, paths.wal):
            state = recovered(recover.recover(files, paths.wal, paths.snap, evict=True))
            members = set(chain(*state.snapshot.membership)) if state.snapshot else set()
            for entry in chain(evicted_configs(state), state.entries):
                if entry.kind == EntryKind.CONFIG:
                    change = decode_conf_change(entry.data)
                    is_removal = change.kind == ConfChangeKind.REMOVE
                    (members.discard if is_removal else members.add)(change.member)
            return len(members)
    return 0


def check_adjacent(files: PosixFiles, paths: Paths) -> None:
    """Raise WrongDirectory if the member is not in this directory, but just above or below it."""
    names: list[str] = []
    with suppress(OSError):
        if files.exists(paths.member) or files.exists(paths.marker):
            return
        names = sorted(files.list_dir(paths.data))
    above = posixpath.dirname(files.real_path(paths.data))
    below = [f"{paths.data}/{name}" for name in names if not name.startswith(REPLACED_PREFIX)]
    for directory in (above.removesuffix("/member") or "/", *below):
        # Skip directories that cannot be read, such as lost+found.
        with suppress(OSError):
            if files.exists(Paths.of(directory, None).lock):
                raise WrongDirectory(
                    f"cannot restore: {paths.data} has no member to replace, but {directory} has"
                    f" one; nothing was changed. Use --data-dir {directory}, or omit --replace to"
                    " create a separate data directory"
                )


def find_mount(files: PosixFiles, path: str) -> tuple[str, str]:
    """Return the mount point and file system type of a path; empty if they are not reported."""
    try:
        mounts = parse_mounts(files.read(_MOUNTINFO))
    except OSError:
        return "", ""
    wanted = files.real_path(path)
    found, kind = "", ""
    for point, _options, file_system in mounts:
        inside = point == "/" or wanted == point or wanted.startswith(point + "/")
        if inside and len(point) >= len(found):
            found, kind = point, file_system
    return found, kind


def _unfinished_move(files: PosixFiles, paths: Paths) -> str:
    """Return the subdirectory name of an interrupted `move_aside`, if that can be resumed."""

    def names(directory: str) -> set[str]:
        return set(files.list_dir(directory)) if files.exists(directory) else set()

    with suppress(OSError):
        name = read_at_most(paths.marker, _MAX_MARKER_BYTES).decode("ascii", "replace")
        if _REPLACED_NAME.fullmatch(name):
            targets = {each: f"{each}/{name}" for each in (paths.data, paths.wal)}
            if _has_attached_wal(files, paths):
                targets[paths.member] = f"{targets.pop(paths.data)}/member"
            # The name is known to be durable only once the move has begun.
            if not any(map(files.exists, targets.values())):
                return ""
            # Files may have been copied back since, and a rename would overwrite their originals.
            if not any(names(source) & names(target) for source, target in targets.items()):
                return name
    return ""


def move_aside(files: PosixFiles, paths: Paths) -> list[str]:
    """Move a stopped member's or proxy's files into new subdirectories, and return those.

    The subdirectories are a data directory and its WAL directory. The data directory must be
    marked incomplete, so that no member starts on what an interruption leaves.

    During the move, the marker holds the subdirectories' name, so that a repeated restore
    resumes there. Otherwise the log would be split, and its first part would look complete.
    """
    require_stopped(files, paths)
    name = _unfinished_move(files, paths) or _begin_move(files, paths)
    keeps_wal = _has_attached_wal(files, paths)
    kinds = ("proxy",) if keeps_wal else ("member", "proxy")
    with disk_errors(paths.data):
        if found := [kind for kind in kinds if files.exists(f"{paths.data}/{kind}")]:
            _move(files, paths.data, found, f"{paths.data}/{name}")
    with disk_errors(paths.wal):
        names = files.list_dir(paths.wal) if files.exists(paths.wal) else []
        if segments := [each for each in sorted(names) if wal.SUFFIX in each]:
            _move(files, paths.wal, segments, f"{paths.wal}/{name}")
    if keeps_wal:
        # After the log, which a member would start on. The lock shows a repeated restore that
        # there is more to move.
        with disk_errors(paths.member):
            rest = sorted(set(files.list_dir(paths.member)) - {"wal", "lock"})
            _move(files, paths.member, rest, f"{paths.data}/{name}/member")
    _write_marker(files, paths, "")
    targets = dict.fromkeys((f"{paths.data}/{name}", f"{paths.wal}/{name}"))
    return [target for target in targets if files.exists(target)]


def verify_command(files: PosixFiles, paths: Paths, restored: Identity) -> str:
    """Return the command that verifies the latest replaced member; empty if there is none.

    A repeated restore has also moved the files of its earlier attempts, which have the `restored`
    IDs or no log. The member before those attempts takes precedence.
    """
    names: list[str] = []
    with suppress(OSError):
        names = files.list_dir(paths.data)
    found = []
    for name in filter(_REPLACED_NAME.fullmatch, names):
        old, old_wal = Paths.of(f"{paths.data}/{name}", None), f"{paths.wal}/{name}"
        for wal_dir, words in ((old_wal, ["--wal-dir", old_wal]), (old.wal, [])):
            if identity := recover.log_identity(files, wal_dir):
                found.append((identity != restored, ["kvraft", "verify", old.data, *words]))
                break
    return shlex.join(max(found)[1]) if found else ""


def _begin_move(files: PosixFiles, paths: Paths) -> str:
    """Choose an unused name for the subdirectories, and record it in the marker."""
    now = datetime.now(UTC).strftime(f"{REPLACED_PREFIX}%Y%m%d-%H%M%S")
    name = next(
        name
        for name in (f"{now}.{number}" if number else now for number in count())
        if not (files.exists(f"{paths.data}/{name}") or files.exists(f"{paths.wal}/{name}"))
    )
    _write_marker(files, paths, name)
    return name


def _write_marker(files: PosixFiles, paths: Paths, name: str) -> None:
    with disk_errors(paths.marker):
        handle = files.create(paths.marker)
        try:
            write_all(files, handle, name.encode())
            files.sync(handle)
        finally:
            files.close(handle)


def _has_attached_wal(files: PosixFiles, paths: Paths) -> bool:
    """True if `member/wal` is a link or a mount point, which the new log must use too."""
    member = f"{files.real_path(paths.data)}/member"
    own = f"{member}/wal"
    if files.real_path(paths.wal) != files.real_path(own) or not files.exists(own):
        return False
    is_link = files.real_path(own) != own and files.real_path(paths.member) == member
    return is_link or find_mount(files, own)[0] == own


def _move(files: PosixFiles, directory: str, names: list[str], target: str) -> None:
    """Move files out of a directory, which may be a mount point, but not to another disk."""
    make_dirs(files, target)
    for name in names:
        files.rename(f"{directory}/{name}", f"{target}/{name}")
    files.sync_dir(target)
    files.sync_dir(directory)

"""What the operators' commands share: usage errors, connection flags, output and progress."""

import argparse
import getpass
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, NoReturn
from urllib.parse import urlsplit
lazy import ssl

from kvraft.client import options
from kvraft.client.requests import url_list
from kvraft.core.storage import PosixFiles
from kvraft.core.storage.backups import open_state
from kvraft.core.store.errors import CorruptSnapshot
from kvraft.errors import ForeignData, KvraftError
from kvraft.lib.cli.url import is_https
from kvraft.lib.files import with_read_only_advice
from kvraft.lib.go.url import with_scheme
from kvraft.lib.net.tls import command_context
from kvraft.lib.quoting import without_credentials
from kvraft.tools.admin.download import DownloadFailed
from kvraft.tools.admin.entry_times import Moment, parse_moment
lazy from kvraft.tools.admin import etcd_database, etcd_import
lazy from kvraft.tools.admin.etcd_import import Imported

# kvraftctl's flags, with the other names under which these commands accept them.
CONNECTION_FLAGS: Final = (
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


def _resolve_endpoints(parser: argparse.ArgumentParser, flag: options.FlagValue) -> list[str]:
    """Return the validated URLs of the members. Raises DownloadFailed if DNS discovery fails."""
    try:
        # Unlike in etcdctl, no variable overrides the flag: that would save the wrong cluster.
        origin, given = options.endpoints(flag, {} if flag("endpoints") else os.environ)
    except LookupError as error:
        raise DownloadFailed(error.args[0]) from None
    urls = [with_scheme(url) for url in url_list(given)]
    for url in urls or [""]:
        try:
            parts = urlsplit(url)
            # Reading `port` raises ValueError if the port is not a number, or is out of range.
            _ = parts.port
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
    return line.rstrip(b"\r\n").decode("utf-8-sig", "surrogateescape")


def connection_settings(
    parser: argparse.ArgumentParser, flags: argparse.Namespace
) -> tuple[list[str], str, ssl.SSLContext | None]:
    """Return the endpoints, the user with the password, and the TLS context. May prompt."""

    def flag(name: str) -> str:
        return str(getattr(flags, name.replace("-", "_"), ""))

    endpoints = _resolve_endpoints(parser, flag)
    tls_files = options.tls_files(flag, options.for_endpoints(os.environ, endpoints))
    needs_ca = all(map(is_https, endpoints))
    context = command_context(*tls_files, needs_ca=needs_ca) if any(tls_files) else None
    # A user in a URL is more specific than a variable.
    user = options.user(flag, {} if any("@" in url for url in endpoints) else os.environ)
    if user and ":" not in user:
        try:
            user = f"{user}:{_read_password(user)}"
        except DownloadFailed:
            if flags.username:
                raise
            # As in kvraftctl: the variable may be meant for another cluster, or for a terminal.
            print_error(f"warning: not logging in as {user}: ETCDCTL_PASSWORD is not set")
            user = ""
    return endpoints, user, context


def is_etcd_database(path: str) -> bool:
    """True for a file in etcd's format. Raises Corrupt if it is unreadable."""
    try:
        open_state(PosixFiles(), path).close()
    except ForeignData:
        return etcd_database.is_database(path)
    return False


def read_etcd(
    path: str,
    wal_dir: str | None,
    progress: Callable[[str], None],
    committed_only: bool = False,
    ttl: str = "left",
) -> Imported:
    """Read a data directory or a database of etcd. Raises Corrupt or ForeignData."""
    if PosixFiles().is_dir(path):
        return etcd_import.read(path, wal_dir, progress, committed_only, ttl)
    return etcd_import.read_file(path, progress)


@contextmanager
def progress_line() -> Iterator[Callable[[str], None]]:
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


def add_moment(parser: argparse.ArgumentParser, name: str, text: str) -> None:
    """Add a flag that takes a raft index or a time."""

    def parse(word: str) -> Moment:
        try:
            return parse_moment(word)
        except ValueError as error:
            raise argparse.ArgumentTypeError(f"{word!r}: {error}") from None

    parser.add_argument(name, metavar="INDEX|TIME", type=parse, help=text)


def run_reporting_errors(run: Callable[[], int]) -> int:
    """Run a command; an error of files or network becomes one line and exit code 1."""
    if not sys.stdout:
        return fail("standard output is closed; redirect it to /dev/null instead")
    try:
        code = run()
        sys.stdout.flush()
        return code
    except MemoryError:
        # The other handlers and `fail` may resolve a lazy import, which needs memory.
        sys.stderr.write("kvraft: out of memory: raise the memory limit of this command\n")
        return 1
    except (KvraftError, CorruptSnapshot) as error:
        return fail(with_read_only_advice(str(error)))
    except OSError as error:
        reason = with_read_only_advice(error.strerror or str(error))
        return fail(f"{error.filename or ''}: {reason}".lstrip(": "))
    except KeyboardInterrupt:
        return fail("interrupted")
    finally:
        try:
            sys.stdout.flush()
        except OSError:
            # An error was already reported. Close stdout, or its flush would fail again at exit.
            with suppress(OSError):
                sys.stdout.close()


def new_parser(command: str, text: str) -> argparse.ArgumentParser:
    """Return a parser whose help has the first paragraph of `text` above the flags."""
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


def print_line(text: str) -> None:
    sys.stdout.write(text + "\n")


def print_error(text: str) -> None:
    sys.stderr.write(without_credentials(text) + "\n")


def fail(text: str) -> int:
    """Print an error, and return the exit code for it."""
    print_error(f"kvraft: {text}")
    return 1

"""Servers in this process, and kvraftctl run on streams that a test can read."""

import io
import itertools
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import NamedTuple
from urllib.parse import urlencode

import pytest

from kvraft.client.codec import FORM
from kvraft.client.sync import SyncClient
from kvraft.embedded.sync import SyncNode
from kvraft.lib.cli.http import Transport
from kvraft.lib.cli.url import parse_url
from kvraft_cli import main
from tests.support.kvraftctl import no_tls


class Ran(NamedTuple):
    """The result of a command."""

    code: int
    out: str
    err: str


class Stream(io.TextIOWrapper):
    """A standard stream in memory; `terminal` makes it pretend to be a TTY."""

    def __init__(self, content: bytes = b"", terminal: bool = False) -> None:
        super().__init__(io.BytesIO(content), "utf-8", "surrogateescape", "")
        self.terminal = terminal

    def isatty(self) -> bool:
        return self.terminal

    def text(self) -> str:
        self.flush()
        buffer = self.buffer
        assert isinstance(buffer, io.BytesIO)
        return buffer.getvalue().decode("utf-8", "surrogateescape")


def kvraftctl(*words: str, typed: bytes = b"", terminal: bool = False) -> Ran:
    """Run one command in this process."""
    streams = Stream(typed), Stream(terminal=terminal), Stream(terminal=terminal)
    code = main.run(words, *streams)
    return Ran(code, streams[1].text(), streams[2].text())


def on_one_terminal(*words: str, piped: bool = False) -> str:
    """Run one command, and return its stdout and stderr interleaved; stdout may be piped."""
    both = Stream()

    class Half(Stream):
        def write(self, text: str) -> int:
            return both.write(text)

    main.run(words, Stream(), Half(terminal=not piped), Half(terminal=True))
    return both.text()


class Member(NamedTuple):
    """A server in memory, its URL, and a client of it."""

    url: str
    client: SyncClient

    def ctl(self, *words: str, typed: bytes = b"", terminal: bool = False) -> Ran:
        """Run one command on this server."""
        return kvraftctl("--endpoints", self.url, *words, typed=typed, terminal=terminal)

    def set_bytes(self, key: str, value: bytes) -> None:
        """Store a value that is not UTF-8, as etcd would."""
        form = urlencode({"value": value, "anyBytes": "true"}).encode()
        Transport(no_tls).exchange(
            "PUT",
            parse_url(f"{self.url}/v2/keys{key}"),
            headers=[("Content-Type", FORM), ("Connection", "close")],
            body=form,
        )

    def keys(self, key: str = "/") -> dict[str, str | None]:
        """All keys with their values; None for directories."""
        node = self.client.get(key, recursive=True, quorum=True).node
        return {each.key: each.value for each in node.walk() if each.key != "/"}

    def at_next_write(self, call: Callable[[], object]) -> threading.Thread:
        """Call this in a thread as soon as a key is written here."""
        index = self.client.get("/").etcd_index

        def wait() -> None:
            self.client.wait("/", recursive=True, after_index=index)
            call()

        thread = threading.Thread(target=wait)
        thread.start()
        return thread


def interrupt() -> None:
    os.kill(os.getpid(), signal.SIGINT)


type StartMember = Callable[[], Member]


@pytest.fixture
def start_member() -> Iterator[StartMember]:
    """Starts in-memory single-member servers, each with a unique name."""
    numbers = itertools.count()
    with ExitStack() as running:

        def start() -> Member:
            node = SyncNode(name=f"n{next(numbers)}", client_url="http://127.0.0.1:0")
            running.enter_context(node)
            assert node.client_url is not None
            return Member(node.client_url, running.enter_context(SyncClient(node.client_url)))

        yield start


@pytest.fixture
def source(start_member: StartMember) -> Member:
    """A server with some keys: files, directories, TTLs, hidden ones."""
    member = start_member()
    fill(member)
    return member


@pytest.fixture
def target(start_member: StartMember) -> Member:
    return start_member()


def fill(member: Member) -> None:
    client = member.client
    client.set("/app/name", "web")
    client.set("/app/text", 'ü "<&>" \n\u2028')
    client.make_dir("/empty")
    client.set("/lock", "owner", ttl=300)
    client.make_dir("/session", ttl=300)
    client.set("/session/user", "bob")
    client.set("/_hidden/key", "x")
    client.create_in_order("/queue", "job")

"""Runs kvraftctl as a process, or only its session with a cluster."""

import os
import subprocess
import sys
import time

from kvraft.client.errors import KeyNotFound
from kvraft.client.sync import SyncClient
from kvraft.lib.cli.http import Transport
from kvraft.lib.cli.url import parse_url
from kvraft_cli.session import Session

PROGRAM_WORDS = (sys.executable, "-m", "kvraft_cli.main")

PLACES = "/_locks/x"
# Runs until SIGTERM, and prints a line at startup and on the signal.
LASTING = "trap 'echo told to end; exit 0' TERM; echo runs; while :; do sleep 0.05 & wait; done"

transports = []


def environment(**more):
    kept = {k: v for k, v in os.environ.items() if not k.startswith(("ETCDCTL_", "LC_", "LANG"))}
    return {**kept, **more}


def start(*words, **options):
    return subprocess.Popen(
        [*PROGRAM_WORDS, *words], **{"stdin": subprocess.DEVNULL, "env": environment(), **options}
    )


def finished(*words, stdin=b"", **env):
    done = subprocess.run(
        [*PROGRAM_WORDS, *words],
        input=stdin,
        capture_output=True,
        env=environment(**env),
        check=False,
    )
    return done.returncode, done.stdout, done.stderr


class Machines:
    """Processes that share one server."""

    def __init__(self, url):
        self.url = url
        self.client = SyncClient(url)
        self.started = []

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for process in self.started:
            process.kill()
            process.communicate()
        self.client.close()

    def lock(self, *words, **options):
        """Start `kvraftctl lock`."""
        process = start(
            *("--endpoints", self.url, "lock", *words),
            **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, **options},
        )
        self.started.append(process)
        return process

    def lasting(self, *options):
        """Start `kvraftctl lock` with a long-running command, and wait until the command runs."""
        process = self.lock(*options, "x", "--", "sh", "-c", LASTING)
        assert process.stdout.readline() == "runs\n"
        return process

    def places(self):
        """The queue keys of the lock's holder and waiters."""
        try:
            return sorted(node.key for node in self.client.get(PLACES, quorum=True).node.nodes)
        except KeyNotFound:
            return []

    def wait_places(self, count):
        """Wait until the lock's directory has this many keys."""
        while len(places := self.places()) != count:
            time.sleep(0.01)
        return places


def no_tls():
    raise AssertionError("TLS must not be used")


def session(*urls, timeout_s=5.0, total_timeout_s=10.0, credentials=None, lines=None):
    transports.append(Transport(no_tls))
    api = Session(
        transports[-1],
        [],
        timeout_s=timeout_s,
        total_timeout_s=total_timeout_s,
        credentials=credentials,
        report=None if lines is None else lines.append,
    )
    # in the order given: these tests count attempts
    api.endpoints = [parse_url(url) for url in urls]
    return api

"""Runs ``replay_cli.py`` with kvraftctl in the same process, since 600 starts take half a minute.

The replayer is unchanged; only its way of running a command is replaced. Background commands, and
commands that could block indefinitely, remain processes so that they can be killed.
"""

import io
import os
import sys
from collections.abc import Mapping
from contextlib import chdir
from typing import Any, Final, NamedTuple
from unittest import mock

from kvraft_cli.main import run
from tests.system.conformance import replay_cli

WAITING: Final = frozenset(("watch", "exec-watch", "--forever"))


class Command(NamedTuple):
    """A command that runs when its result is requested."""

    words: list[str]
    stdin: str
    environment: Mapping[str, str]
    directory: str

    def result(self) -> tuple[int, str, str]:
        """Exit status, stdout and stderr."""
        streams = [
            io.TextIOWrapper(io.BytesIO(given), "utf-8", "surrogateescape", newline="")
            for given in (self.stdin.encode(), b"", b"")
        ]
        with chdir(self.directory), mock.patch.dict(os.environ, self.environment, clear=True):
            status = run(self.words, *streams)
        texts = []
        for stream in streams[1:]:
            stream.flush()
            texts.append(stream.buffer.getvalue().decode("utf-8", "replace"))
        return status, texts[0], texts[1]


class Run(replay_cli.Run):
    """One scenario, whose commands run in process where the result is the same."""

    def start(self, step: dict[str, Any]) -> Any:
        if "background" in step or WAITING.intersection(step["args"]):
            return super().start(step)
        given = {name: self.expand(value) for name, value in step.get("env", {}).items()}
        environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("ETCDCTL_") and not name.lower().endswith("_proxy")
        }
        environment |= {"LC_ALL": "C", "ETCDCTL_ENDPOINT": self.options.url} | given
        return Command(
            [self.expand(word) for word in step["args"]],
            self.expand(step.get("stdin", "")),
            {name: value for name, value in environment.items() if value is not None},
            self.values["TMP"],
        )

    def finish(self, job: Any) -> tuple[object, str, str]:
        return job.result() if isinstance(job, Command) else super().finish(job)


if __name__ == "__main__":
    replay_cli.Run = Run
    sys.exit(replay_cli.main())

"""Files that `kvraft-confd -watch` renders from keys that change constantly.

Readers always find a complete file. Soon after the last fault each file matches the keys.
"""

import asyncio
import sys
from pathlib import Path
from typing import Final, TextIO

from jepsen_like.check.result import CheckResult
from jepsen_like.cluster.daemon import Daemon, retire
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import BEGIN_S, ClientWorkload, Context, clients_of
from kvraft.core.store.request import Op, Request

CONFD: Final = (sys.executable, "-m", "kvraft.layers.confd")
DAEMONS: Final = 2
WRITERS: Final = 2
KEYS: Final = 20
POLL_S: Final = 0.02
EQUAL_S: Final = 5.0  # after the last fault
DELETED: Final = 0.2  # of the changes
PADDING: Final = "# padding\n" * 2000  # a file of one block would be whole by chance
TEMPLATES: Final = {
    "go.tmpl": '{{range gets "/*"}}{{.Key}}={{.Value}}\n{{end}}',
    "jinja.j2": '{% for pair in gets("/*") %}{{ pair.key }}={{ pair.value }}\n{% endfor %}',
}


def text_of(keys: dict[str, str]) -> str:
    """The output of each template for these keys."""
    lines = [f"/{name}={value}\n" for name, value in sorted(keys.items())]
    return "".join(lines) + PADDING + "end\n"


class ReadFile:
    """A reader of a rendered file, which keeps it open and may read it again at any time."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.reads = 0
        self.versions = 0
        self._text = ""
        self._open: TextIO | None = None

    def read(self) -> str:
        """Read the file again; return the problem, or an empty string."""
        self.reads += 1
        if self._open is not None:
            self._open.seek(0)
            if self._open.read() != self._text:
                return f"{self.path} was changed while it was being read"
        self.close()
        try:
            self._open = self.path.open()
        except FileNotFoundError:
            return f"{self.path} was gone"
        text = self._open.read()
        self.versions += text != self._text
        self._text = text
        return "" if is_whole(text) else f"{self.path} was incomplete: {len(text)} characters"

    def close(self) -> None:
        if self._open is not None:
            self._open.close()
            self._open = None


class ConfdFiles(ClientWorkload):
    name = "confd"

    def __init__(self, context: Context) -> None:
        super().__init__(context, clients_of(context, WRITERS), self._change)
        self._daemons = [self._daemon(number) for number in range(1, DAEMONS + 1)]
        context.cluster.daemons += self._daemons
        self._files = [
            ReadFile(context.cluster.directory / f"confd{number}" / name)
            for number in range(1, DAEMONS + 1)
            for name in TEMPLATES
        ]
        self._equal_s = 0.0
        self._problems: list[str] = []

    def _daemon(self, number: int) -> Daemon:
        """Create a daemon with its settings; each renders one file of every kind."""
        place = self._context.cluster.directory / f"confd{number}"
        for directory in ("conf.d", "templates"):
            (place / directory).mkdir(parents=True)
        for name, text in TEMPLATES.items():
            (place / "templates" / name).write_text(text + PADDING + "end\n")
            (place / "conf.d" / f"{name}.toml").write_text(
                f'[template]\nsrc = "{name}"\ndest = "{place / name}"\n'
                f'prefix = "{self._context.root.decode()}"\nkeys = ["/"]\n'
            )
        nodes = [word for url in self._context.cluster.client_urls() for word in ("-node", url)]
        command = (*CONFD, "-watch", "-confdir", str(place), "-config-file", "/dev/null", *nodes)
        return Daemon(self.name, f"confd{number}", command, place.with_suffix(".log"))

    # --- meanwhile ----------------------------------------------------------------------------

    async def run(self, stopped: asyncio.Event) -> None:
        for daemon in self._daemons:
            daemon.start()
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(super().run(stopped))
            deadline = Deadline(BEGIN_S)
            while not all(file.path.exists() for file in self._files):
                await deadline.wait("kvraft-confd did not create all files")
            for daemon in self._daemons:
                daemon.active = True
            while not writing.done():
                self._problems += filter(None, [file.read() for file in self._files])
                await asyncio.sleep(POLL_S)

    async def _change(self, client: Client) -> None:
        path = b"%b/k%d" % (self._context.root, self._context.rng.randrange(KEYS))
        if self._context.rng.random() < DELETED:
            await client.write(Request(Op.DELETE, path))
        else:
            await client.write(Request(Op.SET, path, client.value()))

    # --- the end ------------------------------------------------------------------------------

    async def finish(self) -> None:
        """Compare the files with the keys until they are equal, or it has taken too long."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        tree = await self._clients[0].final_tree(self._context.root)
        keys = {
            path.removeprefix(self._context.root + b"/").decode(): value.decode()
            for path, (value, _) in tree.items()
            if value is not None
        }
        paths = [file.path for file in self._files]
        while others := [path for path in paths if path.read_text() != text_of(keys)]:
            if loop.time() - began_s > EQUAL_S:
                names = [str(path) for path in others]
                self._problems.append(
                    f"files still differ from the keys {EQUAL_S:.0f} s after all faults ended: "
                    f"{names}"
                )
                break
            await asyncio.sleep(POLL_S)
        self._equal_s = loop.time() - began_s
        for file in self._files:
            file.close()
        await retire(self._daemons)

    def check(self) -> CheckResult:
        versions = sum(file.versions for file in self._files)
        text = (
            f"{versions} versions of {len(self._files)} files, read "
            f"{sum(file.reads for file in self._files)} times; matched the keys after "
            f"{self._equal_s:.1f} s"
        )
        return CheckResult.from_problems(self._problems, text, versions > len(self._files))


def is_whole(text: str) -> bool:
    lines, padding, end = text.partition(PADDING)
    return bool(padding) and end == "end\n" and (not lines or lines.endswith("\n"))

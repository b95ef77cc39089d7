"""Compare the output of kvraft-fleetctl with recordings of the original fleetctl.

`transcripts.txt` has the runs, scene by scene. Lines that begin with `2> ` were on stderr, which
was printed after stdout. A line `(differs: REASON)` after a command explains a known difference.

Each command is replayed against a fake fleet with a virtual clock, or against three real fleetds
with the process backend. Their timing differs from the recording, so list commands are polled until
the output matches.
"""

import json
import re
import shlex
import shutil
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.layers.fleet.unit_file import parse
from tests.cli.conftest import Ran
from tests.layers.fleet.ctl.fakes import MACHINES, FakeFleet, fleetctl, run
from tests.layers.fleet.fleets import write_script
from tests.layers.fleet.hosts import Machines

RECORDED = Path(__file__).with_name("transcripts.txt")
_ENTRY = re.compile(
    r"^\S+ ~ \$ (?P<line>.*)\n(?P<output>(?:(?!\[exit ).*\n)*)"
    r"\[exit (?P<status>[0-9]+), (?P<seconds>[0-9.]+)s\]\n(?:\(differs: (?P<differs>.*)\)\n)?",
    re.MULTILINE,
)
# The hashes of units whose text was recorded. Other hashes are masked.
KNOWN_HASHES = ("19451e0", "6c90609", "840b49d", "de71c97", "5f0b053", "16e31fe", "86943ac")
VECTORS = Path(__file__).parents[3] / "system" / "conformance" / "fleet-units.jsonl"
TEXTS = {
    each["name"]: each["text"] for each in map(json.loads, VECTORS.read_text("utf-8").splitlines())
}
SLEEPER = TEXTS["sleeper.service"]
OTHER = f"{SLEEPER}Nice=1\n"  # substitutes for units whose text was not recorded


def unit_with(*lines):
    """A unit with these options in [X-Fleet]."""
    return SLEEPER + "[X-Fleet]\n" + "".join(f"{line}\n" for line in lines)


FILES = {
    "one unit": {"hello.service": TEXTS["hello.service"]},
    "units that conflict, and others beside them": {
        "apache@.service": TEXTS["apache@.service"],
        "apache@1.service": TEXTS["apache@.service"],
        "apache@2.service": TEXTS["apache@.service"],
        "apache_discovery@.service": TEXTS["apache_discovery@.service"],
    },
    "a unit on every machine": {
        "helloglobal.service": TEXTS["helloglobal.service"],
        "nginxweb.service": unit_with("MachineMetadata=compute=web"),
        "nginxdb.service": unit_with("MachineMetadata=compute=db"),
    },
    "instances of a template, by metadata": {
        "apache@.service": TEXTS["frontend@.service"],
        "other.service": TEXTS["apache@.service"],
        "system/nginx.service": OTHER,
    },
    "files that are no units": {
        "unkopt.service": unit_with("Foo=1"),
        "bad1.service": unit_with("Global=true", "MachineOf=a.service"),
        "bad2.service": unit_with("MachineID=1", "MachineOf=a.service"),
        "bad3.service": unit_with("MachineID=1", "Conflicts=a*"),
        "bad4.service": unit_with("MachineID=1", "Global=yes"),
        "bad5.service": unit_with("MachineID=1", "Replaces=a*"),
        "bad6.service": unit_with("Global=true", "Replaces=a*"),
        "bad7.service": unit_with("Conflicts=b*", "Replaces=a*"),
        "bad8.service": unit_with("MachineOf=a.service", "Conflicts=a*"),
        "bad9.service": unit_with("MachineOf=a.service", "Replaces=a*"),
        "nosect.service": "ExecStart=/bin/true\n",
        "badline.service": "[Service]\nExecStart /bin/true\n",
        "long.service": f"[Service]\nExecStart={'x' * 2200}\n",
        "empty.service": "",
        "bad name.service": SLEEPER,
    },
    "several units, and odd arguments": {
        **{f"s{number}.service": SLEEPER for number in range(1, 5)},
        "always.service": f"{SLEEPER}Restart=always\n",
        "fail.service": "[Service]\nExecStart=/bin/false\n",
        "noexec.service": "[Service]\nExecStart=/nosuch/program\n",
        "one.service": "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\n",
        "inval.service": "[Service]\nType=bogus\nExecStart=/bin/true\n",
        "t1.timer": "[Timer]\nOnActiveSec=1h\n",
        "s9.socket": "[Socket]\nListenStream=/run/s9.sock\n",
        "t1.service": TEXTS["plain@.service"],
    },
    "a unit that replaces another": {
        "replace.0.service": OTHER,
        "replace.1.service": OTHER,
        "replace.2.service": unit_with("MachineOf=replace.1.service"),
        "replace-kick0.service": unit_with("Replaces=replace.0.service"),
    },
    "units that wait for others": {
        "pong.0.service": unit_with("MachineOf=ping.0.service"),
        "ping.0.service": OTHER,
        "conflict-global.0.service": unit_with(
            "Global=true", "Conflicts=conflict-global.*.service"
        ),
        "conflict-global.1.service": unit_with(
            "Global=true", "Conflicts=conflict-global.*.service"
        ),
    },
}


METADATA = {
    "a unit on every machine": (
        {"compute": "web", "rack": "rack1"},
        {"compute": "web", "rack": "rack2"},
        {"compute": "db", "rack": "rack3"},
    ),
    "instances of a template, by metadata": ({}, {"role": "worker"}, {"role": "worker"}),
    "several units, and odd arguments": ({}, {"role": "worker"}, {"role": "worker"}),
    "units that wait for others": ({}, {"region": "us-east-1"}, {"role": "worker"}),
}
FINAL_STATES = {
    "fail.service": ("loaded", "failed", "failed"),
    "noexec.service": ("loaded", "failed", "failed"),
    "one.service": ("loaded", "active", "exited"),
    "inval.service": ("bad-setting", "inactive", "dead"),
    **dict.fromkeys(("s9.socket", "t1.service", "t1.timer"), ("loaded", "inactive", "dead")),
}

# Additional known differences on real machines.
REAL_MACHINE_DIFFERENCES = {
    ("one unit", "fleetctl list-units; fleetctl list-unit-files"): "the exit is already reported",
    (
        "several units, and odd arguments",
        "fleetctl list-units --fields=unit,load,active,sub,machine; fleetctl list-unit-files",
    ): "without systemd no timer or socket can run: their settings are bad",
}
READ_ONLY_COMMAND = re.compile(r"sleep .*|(?:\S+=\S+ )?fleetctl .*\blist-\S+.*")
SETTLE_TIMEOUT_S = 10.0  # for the machines to reach the recorded state
KNOWN_DIFFERENCE_WAIT_S = 2.0  # a shorter wait if the output will never match
# Same length as the recorded addresses, to keep the column widths. Nothing connects to them.
NETWORK, RECORDED_NETWORK = "127.168.0.", "192.168.0."
TOOL = """\
#!/bin/sh
case "$1" in run) exec sleep 1000 ;; kill | rm) exit 1 ;; esac
"""


class Compared(NamedTuple):
    """A recorded command, our output, and the reason for a difference ("" if they must match)."""

    entry: Entry
    ran: Ran
    reason: str


def on_fake(title):
    """Replay a scene on a fake fleet, with the recorded timing."""
    write_files(FILES[title])
    metadata = METADATA.get(title, ({}, {}, {}))
    fleet = FakeFleet(
        *(replace(machine, metadata=each) for machine, each in zip(MACHINES, metadata, strict=True))
    )
    fleet.final_states = FINAL_STATES
    shell = Shell(lambda words, environ: fleetctl(fleet, *words, environ=environ), fleet.sleep)
    for entry in scenes()[title]:
        deadline_s = fleet.now_s + entry.seconds
        yield Compared(entry, shell.run(entry.line), entry.differs)
        fleet.sleep(max(0.0, deadline_s - fleet.now_s))


def write_files(files):
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text, "utf-8")


def recorded_machines(directory):
    """Three real fleetds with the ids of the recorded machines."""
    addresses = {
        machine.id: machine.public_ip.replace(RECORDED_NETWORK, NETWORK) for machine in MACHINES
    }
    return Machines(directory, addresses)


class Replay:
    """Replays commands on a real fleet, with stubs for docker and etcdctl."""

    def __init__(self, machines, tools):
        self._machines = machines
        self._tools = tools
        self._hashes = {}
        tools.mkdir()
        for name in ("docker", "etcdctl"):
            write_script(tools / name, TOOL)

    def scene(self, title):
        """One scene, on a fleet without units."""
        write_files({name: self._with_tools(text) for name, text in FILES[title].items()})
        self._prepare(METADATA.get(title, ({}, {}, {})))
        shell = Shell(self._fleetctl, lambda _seconds: None)
        for entry in scenes()[title]:
            reason = REAL_MACHINE_DIFFERENCES.get((title, entry.line), entry.differs)
            yield Compared(entry, self._replay_entry(shell, entry, differs=bool(reason)), reason)

    def _replay_entry(self, shell, entry, *, differs):
        """Run the mutating commands, then poll the read-only ones until the output matches."""
        commands = [command.strip() for command in self._with_local_urls(entry.line).split(";")]
        polls = []
        while commands and READ_ONLY_COMMAND.fullmatch(commands[-1]):
            polls.insert(0, commands.pop())
        done = shell.run("; ".join(commands)) if commands else Ran(0, "", "")
        deadline_s = time.monotonic() + (KNOWN_DIFFERENCE_WAIT_S if differs else SETTLE_TIMEOUT_S)
        while True:
            seen = shell.run("; ".join(polls)) if polls else Ran(done.code, "", "")
            ran = Ran(seen.code, done.out + seen.out, done.err + seen.err)
            if not polls or masked(ran) == masked(entry.ran) or time.monotonic() > deadline_s:
                return ran
            time.sleep(0.1)

    def _with_local_urls(self, line):
        """The line with the addresses of this fleet."""
        line = re.sub(r"http://192\.168\.0\.1[0-2]:2379", self._machines.store.client_url, line)
        line = re.sub(r"http://192\.168\.0\.1[0-2]:49153", self._machines[1].url, line)
        assert "192.168" not in line, line
        return line

    def _with_tools(self, text):
        """A unit file that runs the stubs; its hash is mapped back to the recorded hash."""
        found = re.sub(r"(?:/usr/bin/)?\b(docker|etcdctl)(?= )", rf"{self._tools}/\1", text)
        if found != text:
            self._hashes[parse(found).hash] = parse(text).hash
        return found

    def _fleetctl(self, words, environ):
        to_store = "--driver=etcd" in words
        endpoint = self._machines.store.client_url if to_store else self._machines[0].url
        ran = run(*words, environ={"FLEETCTL_ENDPOINT": endpoint, **environ})
        return ran._replace(out=self._as_recorded(ran.out))

    def _as_recorded(self, text):
        text = text.replace(f"{self._tools}/", "/usr/bin/").replace(NETWORK, RECORDED_NETWORK)
        for here, recorded in self._hashes.items():
            text = text.replace(here, recorded).replace(here[:7], recorded[:7])
        return text

    def _prepare(self, metadata):
        """Destroy the units of the previous scene, and set this scene's machine metadata."""
        with closing(self._machines.driver()) as driver:
            fleet = driver.fleet()
            for name in fleet.units:
                driver.destroy(name)
            for machine, desired in zip(self._machines.all, metadata, strict=True):
                current = fleet.machines[machine.name].metadata
                for name in current.keys() | desired:
                    driver.set_metadata(machine.name, name, desired.get(name))
            wait_until("all units are gone", lambda: not driver.fleet().states)


# --- Recordings -----------------------------------------------------------------------------------


class Entry(NamedTuple):
    """One recorded command line, with the status of its last command."""

    line: str
    ran: Ran
    seconds: float
    differs: str


def scenes():
    """The runs by their titles."""
    found = {}
    for scene in RECORDED.read_text("utf-8").split("\n## ")[1:]:
        title, _, runs = scene.partition("\n")
        found[title] = [_entry(each) for each in _ENTRY.finditer(runs)]
    return found


def _entry(found):
    output = found["output"].splitlines(keepends=True)
    out = "".join(line for line in output if not line.startswith("2> "))
    err = "".join(line[3:] for line in output if line.startswith("2> "))
    ran = Ran(int(found["status"]), out, err)
    return Entry(found["line"], ran, float(found["seconds"]), found["differs"] or "")


class Shell:
    """A minimal shell for the recorded commands; runs in the current directory."""

    def __init__(self, fleetctl, sleep):
        self._fleetctl = fleetctl
        self._sleep = sleep

    def run(self, line):
        """Run a command line; return its exit status and output."""
        code, out, err = 0, "", ""
        for command in line.split(";"):
            words = shlex.split(command.replace("$?", str(code)))
            ordered = words[-2:] == ["|", "sort"]
            ran = self._command(words[:-2] if ordered else words)
            code = ran.code
            out += "".join(sorted(ran.out.splitlines(keepends=True))) if ordered else ran.out
            err += ran.err
        return Ran(code, out, err)

    def _command(self, words):
        environ = {}
        while re.match("[A-Z_]+=", words[0]):
            name, _, environ[name] = words.pop(0).partition("=")
        match words:
            case ["fleetctl", *arguments]:
                return self._fleetctl(arguments, environ)
            case ["sleep", seconds]:
                self._sleep(float(seconds))
            case ["cp", source, target]:
                shutil.copy(source, target)
            case ["echo", *rest]:
                return Ran(0, " ".join(rest) + "\n", "")
            case _:
                raise AssertionError(f"no such command: {words}")
        return Ran(0, "", "")


def masked(ran):
    """The same without ids, addresses, times and the order of arrival, which differ in each run."""
    return Ran(ran.code, _masked(ran.out), _masked(ran.err))


def _masked(text):
    text = re.sub(r"\b[0-9a-f]{32}\b", "m" * 32, text)
    text = re.sub(r"\b[0-9a-f]{8}\.\.\.", "mmmmmmmm...", text)
    text = re.sub(r"\b192\.168\.0\.[0-9]{2}\b", "192.168.0.10", text)
    text = re.sub(r"\b[0-9a-f]{40}\b", "h" * 40, text)
    text = re.sub(
        r"\b[0-9a-f]{7}\b", lambda each: each[0] if each[0] in KNOWN_HASHES else "h" * 7, text
    )
    text = text.replace("0.0.0+wasnotbuiltproperly", "1.0.0")
    text = re.sub(r"^[0-9/]+ [0-9:]+ WARN \S+ ", "WARNING: ", text, flags=re.MULTILINE)
    text = re.sub(r"^[0-9/]+ [0-9:]+ INFO \S+ ", "", text, flags=re.MULTILINE)
    # units that are waited for together arrive in any order
    return re.sub(
        r"(?:^Unit \S+ (?:loaded|launched).*\n)+",
        lambda lines: "".join(sorted(lines[0].splitlines(keepends=True))),
        text,
        flags=re.MULTILINE,
    )


# --- Comparison with the recordings ---------------------------------------------------------------


@pytest.mark.parametrize("title", FILES)
def test_output_matches_recording_on_fake_fleet(title, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for entry, ran, reason in on_fake(title):
        assert (masked(ran) == masked(entry.ran)) is not bool(reason), entry


FAST = "a unit that replaces another"


@pytest.mark.ci
@pytest.mark.parametrize(
    "title", [FAST, *(pytest.param(each, marks=pytest.mark.slow) for each in FILES if each != FAST)]
)
def test_output_matches_recording_on_real_machines(title, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with recorded_machines(tmp_path) as machines:
        for entry, ran, reason in Replay(machines, tmp_path / "tools").scene(title):
            assert reason or masked(ran) == masked(entry.ran), entry

"""``make story``: an end-to-end scenario on five lab hosts.

    python -m tests.tools.lab.story [--kill ROUNDS] [--seed N]

Each step is a command on one of the hosts, and its expected output. With `--kill` the
story is repeated so many times, and each time a central host dies before a random step; all
outputs have to stay the same. No trace of the hosts may be left afterwards.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvraft.layers.fleet.process.processes import descendants
from kvraft.tools.lab import control

STEP_TIMEOUT_S: Final = 120.0  # for one step on a busy machine; most take a second
PAUSE_S: Final = 0.5
CENTRAL: Final = ("central1", "central2", "central3")
LAB: Final = (sys.executable, "-m", "kvraft", "lab")

WEB: Final = """\
[Unit]
Description=Web server %i
After=docker.service

[Service]
ExecStartPre=-/usr/bin/docker kill web%i
ExecStartPre=-/usr/bin/docker rm web%i
ExecStartPre=/usr/bin/docker pull coreos/apache
ExecStart=/usr/bin/docker run --name web%i -p 8081:80 coreos/apache /usr/sbin/apache2ctl
ExecStop=/usr/bin/docker stop web%i

[X-Fleet]
MachineMetadata=role=worker
Conflicts=web@*.service
"""
TICKER: Final = """\
[Service]
ExecStart=/bin/sh -c "while true; do echo tick; sleep 1; done"

[X-Fleet]
MachineMetadata=role=worker
"""


class Step(NamedTuple):
    """A command on a host, and a pattern for its whole output."""

    what: str
    host: str
    command: str
    expected: str = r"(.|\n)*"


CONFD: Final = """\
mkdir -p /etc/confd/conf.d /etc/confd/templates
printf '[template]\\nsrc = "colour"\\ndest = "/tmp/colour"\\nkeys = ["/colour"]\\n' \\
    >/etc/confd/conf.d/colour.toml
echo '{{getv "/colour"}}' >/etc/confd/templates/colour
etcdctl set /colour red >/dev/null
timeout 20 confd -watch -node http://127.0.0.1:2379 >/dev/null 2>&1 &
timeout 10 sh -c 'until grep red /tmp/colour; do sleep 0.1; done' 2>/dev/null
etcdctl set /colour blue >/dev/null
timeout 10 sh -c 'until grep blue /tmp/colour; do sleep 0.1; done' 2>/dev/null
kill $!
"""
STORY: Final = (
    Step("three hosts make up the store", "central1", "etcdctl member list | wc -l", "3"),
    Step("a key is written on one host", "central2", "etcdctl set /message Hello", "Hello"),
    Step("and read on another", "worker2", "etcdctl get /message", "Hello"),
    Step(
        "a worker holds a copy",
        "worker1",
        "curl -s localhost:2379/metrics | grep -c '^kvraft_observer_following{'",
        "1",
    ),
    Step("confd there updates a file from a key", "worker1", CONFD, r"red\nblue"),
    Step("all five are a fleet", "worker1", "fleetctl list-machines --no-legend | wc -l", "5"),
    Step("a unit is given to the fleet", "central1", "cd /root; fleetctl start web@1 web@2"),
    Step(
        "each worker runs one",
        "central3",
        "fleetctl list-units --no-legend --fields=unit,active,machine | grep web | sort -u -k3",
        r"web@\d.service\s+active\s.*\n.*web@\d.service\s+active\s.*",
    ),
    Step(
        "a container reaches one on another host",
        "worker1",
        "own=$(docker ps | grep -o 'web[12]$')"
        " && for address in $(etcdctl ls /coreos.com/network/subnets | sed 's#.*/##; s#-24$##'); do"
        ' docker exec $own curl -sm 2 "http://${address%.*}.2/"; done | sort -u | wc -l',
        "2",
    ),
    Step(
        "any host reports their status",
        "central2",
        "fleetctl status web@1 | grep -o running; fleetctl journal web@2 | grep -o Started;"
        " fleetctl ssh web@1 hostname",
        r"running\nStarted\nworker\d",
    ),
    Step("a unit without a container starts", "central1", "cd /root; fleetctl start ticker"),
    Step(
        "it runs",
        "central2",
        "fleetctl list-units --no-legend --fields=unit,sub | grep ticker",
        r"ticker.service\s+running",
    ),
)


def run(host, command, text=""):
    """Run a command on a host; returns its output."""
    argv = (*LAB, "enter", host, "sh", "-c", command)
    return subprocess.run(
        argv, input=text, capture_output=True, text=True, check=False
    ).stdout.strip()


def report(what, begun_s, *, passed):
    print(
        f"{'pass' if passed else 'FAIL'}  {time.monotonic() - begun_s:6.1f} s  {what}", flush=True
    )


def run_step(step, host):
    """Repeat a step until its output is the expected one."""
    begun_s = time.monotonic()
    while not (
        passed := re.fullmatch(step.expected, output := run(host, step.command)) is not None
    ):
        if time.monotonic() - begun_s > STEP_TIMEOUT_S:
            break
        time.sleep(PAUSE_S)
    report(f"{step.what} ({host})", begun_s, passed=passed)
    if not passed:
        print(f"    $ {step.command}\n    {output!r}\n    is not {step.expected!r}")
    return passed


def worker_of(unit, message):
    """The host that runs a unit, according to `message`; "" if none does."""
    found = run(message, f"fleetctl list-units --no-legend --fields=unit,machine | grep {unit}")
    number = found.rpartition("/")[2].rpartition(".")[2]
    return f"worker{int(number) - 103}" if number.isdecimal() else ""


def failover(message):
    """Kill the worker with the unit; the other one has to take over."""
    begun_s = time.monotonic()
    lost = worker_of("ticker", message)
    subprocess.run((*LAB, "kill", lost), check=True)
    while (now := worker_of("ticker", message)) in ("", lost):
        if time.monotonic() - begun_s > STEP_TIMEOUT_S:
            break
        time.sleep(PAUSE_S)
    passed = now not in ("", lost)
    report(f"{lost} dies, and {now or 'no host'} runs its unit", begun_s, passed=passed)
    return passed


def namespaces(pids):
    """The network namespaces of those processes that still run."""
    found = set()
    for pid in pids:
        with suppress(OSError):
            found.add(os.readlink(f"/proc/{pid}/ns/net"))
    return found


def traces(own):
    """Files and processes of labs, and other processes in this lab's networks."""
    found = [f"file {path}" for path in Path("/tmp").glob("kvraft-lab*")]
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            argv = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode()
            if "kvraft.tools.lab" in argv or not namespaces([int(process.name)]).isdisjoint(own):
                found.append(f"process {argv}")
    return found


def story(killed, before):
    """Run all steps; the host `killed` dies `before` one of them, if there is one."""
    begun_s = time.monotonic()
    started = subprocess.run((*LAB, "up", "--central", "3", "--workers", "2"), check=False)
    passed = started.returncode == 0
    own = set()
    report("five hosts start from a cloud-config", begun_s, passed=passed)
    if passed:
        alive = next(name for name in CENTRAL if name != killed)
        for number, step in enumerate(STORY):
            if killed and number == before:
                subprocess.run((*LAB, "kill", killed), check=True)
                print(f"              {killed} dies")
            host = alive if killed == step.host and number >= before else step.host
            if host in CENTRAL:
                run(host, "cat >/root/web@.service", WEB)
                run(host, "cat >/root/ticker.service", TICKER)
            passed = run_step(step, host) and passed
        passed = failover(alive) and passed
        own = namespaces(descendants(control.request("lab", "status")["supervisor"])) - namespaces(
            [os.getpid()]
        )
    ended_s = time.monotonic()
    subprocess.run((*LAB, "down"), check=not started.returncode)
    left = traces(own)
    report(f"nothing is left {left or ''}", ended_s, passed=not left)
    print(f"{'passed' if passed and not left else 'FAILED'} in {time.monotonic() - begun_s:.0f} s")
    return passed and not left


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--kill", type=int, default=0, metavar="ROUNDS")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    given = parser.parse_args()
    if not given.kill:
        return 0 if story("", 0) else 1
    print(f"seed {given.seed}")
    rng = random.Random(given.seed)
    rounds = [story(rng.choice(CENTRAL), rng.randrange(len(STORY))) for _ in range(given.kill)]
    print(f"{sum(rounds)} of {len(rounds)} rounds have passed")
    return 0 if all(rounds) else 1


if __name__ == "__main__":
    sys.exit(main())

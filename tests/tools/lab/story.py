"""``make story``: an end-to-end scenario on five lab hosts.

    python -m tests.tools.lab.story [--kill ROUNDS] [--seed N]

Each step is a command on one of the hosts, and its expected output. With `--kill` the
story is repeated so many times, and each time a central host dies before a random step; all
outputs have to stay the same. No trace of the hosts may be left afterwards.

Each host has routes of its operator, which must survive. Its daemons reach the store over mutual
TLS, and must continue without a restart after the CA has been replaced.
"""

import argparse
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvraft.layers.fleet.process.processes import descendants
from kvraft.testing.certificates import create_certificates
from kvraft.tools.lab import control

STEP_TIMEOUT_S: Final = 120.0  # for one step on a busy machine; most take a second
PAUSE_S: Final = 0.5
CENTRAL: Final = ("central1", "central2", "central3")
HOSTS: Final = (*CENTRAL, "worker1", "worker2")
EVERY_HOST: Final = "every host"
LAB: Final = (sys.executable, "-m", "kvraft", "lab")

CLOUD_CONFIG: Final = """\
#cloud-config
coreos:
  etcd2:
    discovery: https://discovery.etcd.io/<token>
    advertise-client-urls: http://$private_ipv4:2379
    initial-advertise-peer-urls: http://$private_ipv4:2380
    listen-client-urls: http://0.0.0.0:2379,https://127.0.0.1:2381
    listen-peer-urls: http://$private_ipv4:2380
    proxy: PROXY
    cert-file: /etc/tls/server.crt
    key-file: /etc/tls/server.key
    trusted-ca-file: /etc/tls/ca.crt
    client-cert-auth: true
  fleet:
    public-ip: $private_ipv4
    metadata: role=ROLE
    agent-ttl: 10s
    etcd-servers: https://127.0.0.1:2381
    etcd-cafile: /etc/tls/ca.crt
    etcd-certfile: /etc/tls/client.crt
    etcd-keyfile: /etc/tls/client.key
  flannel:
    interface: $private_ipv4
    etcd-endpoints: https://127.0.0.1:2381
    etcd-cafile: /etc/tls/ca.crt
    etcd-certfile: /etc/tls/client.crt
    etcd-keyfile: /etc/tls/client.key
  units:
    - {name: etcd2.service, command: start}
    - {name: fleet.service, command: start}
    - name: flanneld.service
      command: start
      drop-ins:
        - name: 50-network.conf
          content: |
            [Service]
            ExecStartPre=ip route replace 10.1.200.0/24 via 172.17.8.1
            ExecStartPre=ip route replace 10.1.240.0/20 via 172.17.8.1
            ExecStartPre=/usr/bin/etcdctl set /coreos.com/network/config \\
              '{"Network": "10.1.0.0/16", "SubnetMax": "10.1.99.0", "Backend": {"Type": "host-gw"}}'
    - name: confd.service
      content: |
        [Service]
        ExecStart=/usr/bin/confd -watch -node https://127.0.0.1:2381 \\
          -client-ca-keys /etc/tls/ca.crt \\
          -client-cert /etc/tls/client.crt -client-key /etc/tls/client.key
write_files: FILES
"""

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
systemctl start confd
timeout 10 sh -c 'until grep red /tmp/colour; do sleep 0.1; done' 2>/dev/null
etcdctl set /colour blue >/dev/null
timeout 10 sh -c 'until grep blue /tmp/colour; do sleep 0.1; done' 2>/dev/null
"""
# Fails if a daemon was restarted since the previous call.
SAME_DAEMONS: Final = """\
systemctl status fleet flanneld confd | grep 'Main PID' >/run/daemons.now
[ -e /run/daemons ] || cp /run/daemons.now /run/daemons
cmp /run/daemons /run/daemons.now && wc -l </run/daemons
"""
RESERVATION: Final = """\
etcdctl set /coreos.com/network/subnets/10.1.150.0-24 \\
    '{"PublicIP": "172.17.8.250", "BackendType": "host-gw"}'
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
    Step("the daemons run", EVERY_HOST, SAME_DAEMONS, "[23]"),
    Step("both CAs are trusted", EVERY_HOST, "cd /etc/tls; cat new/ca.crt >>ca.crt"),
    Step("certificates are reissued", EVERY_HOST, "cd /etc/tls; cp new/server.* new/client.* ."),
    Step("the old CA is removed", EVERY_HOST, "cd /etc/tls; cp new/ca.crt ."),
    Step("all connections to the store end", EVERY_HOST, "systemctl restart etcd2"),
    Step(
        "the store has the new certificate",
        EVERY_HOST,
        "cd /etc/tls/new; curl -s --cacert ca.crt --cert client.crt --key client.key"
        " https://127.0.0.1:2381/v2/keys/message | grep -o Hello",
        "Hello",
    ),
    Step(
        "confd still follows its key",
        "worker1",
        "etcdctl set /colour green >/dev/null; cat /tmp/colour",
        "green",
    ),
    Step("a subnet is reserved", "central1", RESERVATION, ".*PublicIP.*"),
    Step("flanneld adds its route", EVERY_HOST, "ip route | grep -c '^10.1.150.0/24 '", "1"),
    Step("the operator's routes remain", EVERY_HOST, "ip route | grep -c '^10.1.2[04]0.0/'", "2"),
    Step("no daemon was restarted", EVERY_HOST, SAME_DAEMONS, "[23]"),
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
    """Processes of labs, and other processes in this lab's networks."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            argv = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode()
            if "kvraft.tools.lab" in argv or not namespaces([int(process.name)]).isdisjoint(own):
                found.append(f"process {argv}")
    return found


def write_cloud_configs(directory):
    """Write the documents of central hosts and workers, with the files of two CAs."""
    files = []
    for name in ("", "new/"):
        (directory / name).mkdir(exist_ok=True)
        for path in map(Path, create_certificates(directory / name)):
            files.append({"path": f"/etc/tls/{name}{path.name}", "content": path.read_text()})
    for role, proxy in (("central", "off"), ("worker", "observe")):
        text = CLOUD_CONFIG.replace("ROLE", role).replace("PROXY", proxy)
        (directory / role).write_text(text.replace("FILES", json.dumps(files)))
    return directory / "central", directory / "worker"


def story(killed, before):
    """Run all steps; the host `killed` dies `before` one of them, if there is one."""
    begun_s = time.monotonic()
    with tempfile.TemporaryDirectory() as directory:
        documents = write_cloud_configs(Path(directory))
        up = (*LAB, "up", "--central", "3", "--workers", "2", *documents)
        started = subprocess.run(up, check=False)
    passed = started.returncode == 0
    own = set()
    report("five hosts start from a cloud-config", begun_s, passed=passed)
    if passed:
        alive = next(name for name in CENTRAL if name != killed)
        for number, step in enumerate(STORY):
            if killed and number == before:
                subprocess.run((*LAB, "kill", killed), check=True)
                print(f"              {killed} dies")
            if step.host == EVERY_HOST:
                for host in HOSTS:
                    if host != killed or number < before:
                        passed = run_step(step, host) and passed
                continue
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

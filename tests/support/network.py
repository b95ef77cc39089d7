"""Runs a command in a network namespace in which name resolution is slow or unreliable.

Three hosts, `m0.example.test` to `m2.example.test`, have an address of each family on the loopback
of a new network namespace. The hosts file and name servers are private to the command, which
cannot change or reach anything outside.

    ipv6-dropped      a firewall drops IPv6 packets silently, and names have both addresses
    dead-name-server  the first of two name servers does not respond
    kubernetes        a search list, and the SRV records of the members at the name `etcd`

The name server runs inside the namespace.
"""

import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final

import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

DOMAIN: Final = "example.test"
HOSTS: Final = tuple(f"m{number}.{DOMAIN}" for number in range(3))
CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380

_OWN: Final = ("unshare", "--map-root-user", "--net", "--mount", "--fork", "--kill-child")
_DEAD_SERVER: Final = "10.77.0.53"
_LIVING_SERVER: Final = "10.77.0.54"


def address(number: int) -> str:
    return f"10.77.0.{10 + number}"


def _address6(number: int) -> str:
    return f"2001:db8:77::{10 + number}"


@cache
def missing() -> str:
    """The reason why the namespace cannot be created here; empty if it can."""
    for program in ("unshare", "ip", "iptables", "ip6tables"):
        if shutil.which(program) is None:
            return f"{program} is not installed"
    rules = "ip link set lo up && iptables -S && ip6tables -S"
    tried = subprocess.run([*_OWN, "sh", "-c", rules], capture_output=True, text=True, check=False)
    return tried.stderr.strip() if tried.returncode else ""


def command(kind: str, words: Sequence[str]) -> list[str]:
    """The command that runs these words in such a network."""
    return [*_OWN, sys.executable, "-m", __name__, kind, *words]


def _run_inside(kind: str, *words: str) -> int:
    with tempfile.TemporaryDirectory() as directory:
        _prepare(kind, Path(directory))
        return subprocess.run(words, check=False).returncode


def _prepare(kind: str, directory: Path) -> None:
    """Make the hosts; only called in the new network namespace."""
    _run("mount --make-rprivate /")
    _run("ip link set lo up")
    for number in range(len(HOSTS)):
        _run(f"ip address add {address(number)}/32 dev lo")
        _run(f"ip address add {_address6(number)}/128 dev lo nodad")
    hosts = ["127.0.0.1 localhost"]
    resolver = [f"nameserver {_LIVING_SERVER}"]
    if kind == "ipv6-dropped":
        hosts += [f"{_address6(number)} {name}" for number, name in enumerate(HOSTS)]
        hosts += [f"{address(number)} {name}" for number, name in enumerate(HOSTS)]
        _run("ip6tables -A INPUT -d 2001:db8:77::/64 -j DROP")
    elif kind == "dead-name-server":
        _run(f"ip address add {_DEAD_SERVER}/32 dev lo")
        _run(f"iptables -A INPUT -d {_DEAD_SERVER} -j DROP")
        resolver.insert(0, f"nameserver {_DEAD_SERVER}")
    else:
        resolver += [f"search ns.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}", "options ndots:5"]
    for name, lines in (("hosts", hosts), ("resolv.conf", resolver)):
        (directory / name).write_text("\n".join([*lines, ""]))
        _run(f"mount --bind {directory / name} /etc/{name}")
    _run(f"ip address add {_LIVING_SERVER}/32 dev lo")
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind((_LIVING_SERVER, 53))
    threading.Thread(target=_serve, args=(server,), daemon=True).start()


def _run(line: str) -> None:
    subprocess.run(line.split(), check=True, stdin=subprocess.DEVNULL)


def _serve(server: socket.socket) -> None:
    """Serve DNS queries for the hosts indefinitely."""
    while True:
        data, caller = server.recvfrom(1 << 16)
        server.sendto(_respond(dns.message.from_wire(data)).to_wire(), caller)


def _respond(query: dns.message.Message) -> dns.message.Message:
    response = dns.message.make_response(query)
    response.flags |= dns.flags.RA
    (question,) = query.question
    name = question.name.to_text(omit_final_dot=True).lower()
    services = {f"_{kind}._tcp.etcd.{DOMAIN}": port for kind, port in _SERVICES}
    records: list[str] = []
    if name in services and question.rdtype == dns.rdatatype.SRV:
        records = [f"10 0 {services[name]} {host}." for host in HOSTS]
    elif name in HOSTS and question.rdtype == dns.rdatatype.A:
        records = [address(HOSTS.index(name))]
    elif name not in (*HOSTS, *services):
        response.set_rcode(dns.rcode.NXDOMAIN)
    if records:
        kind = dns.rdatatype.to_text(question.rdtype)
        response.answer.append(dns.rrset.from_text(question.name, 60, "IN", kind, *records))
    return response


_SERVICES: Final = (("etcd-server", PEER_PORT), ("etcd-client", CLIENT_PORT))


if __name__ == "__main__":
    sys.exit(_run_inside(*sys.argv[1:]))

"""Runs Debian's etcdctl against the v3 API, and adds members with it."""

import os
import re
import shlex
import shutil
import signal
import subprocess

from jepsen_like.cluster.members import KVRAFT, Member, free_ports, wait_until

FLAGS = ("--enable-v3", "--snapshot-count=5")
TIMEOUT_S = 60


def etcdctl(member, *arguments):
    """Return the output of a command, or its last error line."""
    timeouts = (f"--command-timeout={TIMEOUT_S}s", f"--dial-timeout={TIMEOUT_S}s")
    done = subprocess.run(
        ["etcdctl", f"--endpoints={member.client_url}", *timeouts, *arguments],
        env={"PATH": os.environ["PATH"], "ETCDCTL_API": "3"},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stderr.splitlines()[-1] if done.returncode else done.stdout


def retry(member, expected, *arguments):
    """Repeat a command until its output matches, and return the output."""

    def attempt():
        output = etcdctl(member, *arguments)
        if expected not in output:
            raise LookupError(output)
        return output

    return wait_until(" ".join(arguments), attempt, TIMEOUT_S, 0.1)


class PrintedMember(Member):
    """A member that is configured only by environment variables."""

    def arguments(self):
        return [*self.command, *FLAGS]


def add(cluster, via, name, *flags):
    """Add a member, configure it with the printed variables, and return it and its ID."""
    member = PrintedMember(KVRAFT, name, via.data_dir.parent, tuple(free_ports(2)))
    output = retry(via, "added", "member", "add", name, f"--peer-urls={member.peer_url}", *flags)
    member.environment = dict(re.findall(r'^(ETCD_\w+)="(.*)"$', output, re.MULTILINE)) | {
        "ETCD_DATA_DIR": str(member.data_dir),
        "ETCD_LISTEN_PEER_URLS": member.peer_url,
        "ETCD_LISTEN_CLIENT_URLS": member.client_url,
        "ETCD_ADVERTISE_CLIENT_URLS": member.client_url,
    }
    cluster.members.append(member)
    return member, output.split()[1]


def start(url, line, etcdctl="etcdctl"):
    flags = f"--endpoints={url}" * ("--endpoints" not in line)
    return subprocess.Popen(
        [shutil.which(etcdctl), *shlex.split(f"{flags} --command-timeout=60s {line}")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={"ETCDCTL_DIAL_TIMEOUT": "60s"},
        bufsize=0,
    )


def run(url, line, etcdctl="etcdctl"):
    line, _, count = line.partition(" ^ ")
    line, _, typed = line.partition(" < ")
    with start(url, line, etcdctl) as process:
        try:
            output = b"".join(process.stdout.readline() for _ in range(int(count or 0)))
            if count:
                process.send_signal(signal.SIGINT)
            output += process.communicate(typed.replace(";", "\n").encode(), 90)[0]
        finally:
            process.kill()
    return process.returncode, output.decode()

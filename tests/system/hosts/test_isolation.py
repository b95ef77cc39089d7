"""The hosts themselves: what they cannot reach or change, and what they leave behind."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.system.hosts import systems
from tests.system.packaging.debian import ROOT

INTERRUPTED = """
import sys, time
from pathlib import Path
from tests.system.hosts import systems
from tests.system.packaging.debian import Network
with Network(Path(sys.argv[1])) as network:
    [host] = network.boot(systems.docker())
    print(host.root, host.cgroup, flush=True)
    while True:  # signal.pause() would miss a signal that arrives just before it
        time.sleep(0.1)
"""
# CAP_SYS_MODULE, CAP_SYS_RAWIO, CAP_SYS_BOOT and CAP_SYS_TIME
KERNEL_CAPABILITIES = 1 << 16 | 1 << 17 | 1 << 22 | 1 << 25


def cgroup_of(process):
    return Path(Path(process, "cgroup").read_text().split("0::")[1].strip())


def test_a_host_is_confined_to_its_lan_and_the_callers_cgroup(network):
    first, second = network.boot(systems.server(), 2)
    assert first.do(f"ssh -q {second.address} cat /etc/hostname /proc/1/comm") == "h2\nsystemd\n"
    routes = ("nsenter", "--net", "--target", str(network.gateway.pid), "ip", "route")
    [route] = subprocess.check_output(routes, text=True).splitlines()
    assert route.startswith("10.0.0.0/24 dev lan ")
    assert cgroup_of(first.root.parent).is_relative_to(cgroup_of("/proc/self"))
    writable = (
        "find /proc/sys /sys/kernel /sys/module -path /proc/sys/net -prune -o -writable -print"
    )
    assert first.do(writable) == ""
    for process in ("1", "self"):
        bounding_set = first.do(f"grep CapBnd /proc/{process}/status").split()[1]
        assert not int(bounding_set, 16) & KERNEL_CAPABILITIES


def test_ctrl_c_leaves_no_process_cgroup_or_disk(release, tmp_path):
    command = [sys.executable, "-c", INTERRUPTED, tmp_path]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, process_group=0) as run:
        traces = [Path(os.fsdecode(word)) for word in run.stdout.readline().split()]
        assert [trace.exists() for trace in traces] == [True, True]
        os.killpg(run.pid, signal.SIGINT)
    assert [trace.exists() for trace in traces] == [False, False]
    assert list(tmp_path.iterdir()) == []

"""The packaged boot unit and the guard of etcd2.service, on a real systemd."""

import sys
import uuid

import pytest

from jepsen_like.cluster import machines
from jepsen_like.cluster.members import wait_until
from tests.system.packaging.files import PACKAGING, ROOT

pytestmark = [
    pytest.mark.ci,
    pytest.mark.skipif(bool(machines.missing()), reason=machines.missing()),
]

# A stand-in for the store, with the restart policy of the real one.
ETCD2 = """
[Unit]
StartLimitIntervalSec=0
[Service]
ExecStart=/bin/sh -c 'echo $ETCD_NAME >/run/started; exec sleep 1000'
Restart=on-failure
RestartSec=100ms
"""
VALID = "#cloud-config\ncoreos:\n  etcd2: {name: configured}\n"
INVALID = f"{VALID}  units: [\n"
REASON = "not starting etcd2 without its cloud-config"


@pytest.fixture
def machine(tmp_path):
    command = f"{sys.executable} -m kvraft.layers.cloudinit.main"
    boot_unit = (
        (PACKAGING / "systemd/kvraft-cloudinit.service")
        .read_text()
        .replace("/opt/kvraft/bin/kvraft-cloudinit", command)
        .replace("/usr/share/oem", str(tmp_path))
        .replace("EnvironmentFile=-/etc/environment", f"WorkingDirectory={ROOT}")
    )
    units = {
        "kvraft-cloudinit.service": boot_unit,
        "etcd2.service": ETCD2 + (PACKAGING / "deb/names/etcd2.conf").read_text(),
    }
    with machines.Machine(tmp_path, uuid.uuid4().hex, units) as machine:
        yield machine


def apply(machine, document):
    """Run the boot unit, and return the program's exit status."""
    (machine.directory / "cloud-config.yml").write_text(document)
    machine.systemctl("restart", "kvraft-cloudinit")
    is_active = ("is-active", "kvraft-cloudinit")
    wait_until("it has exited", lambda: machine.systemctl(*is_active) in ("inactive\n", "failed\n"))
    return int(machine.systemctl("show", "-P", "ExecMainStatus", "kvraft-cloudinit"))


def started_name(machine):
    """Wait for a start of etcd2, and return the name that it was given."""
    record = machine.root / "run/started"
    name = wait_until("etcd2 starts", record.read_text)
    record.unlink()
    return name.strip()


def test_etcd2_fails_until_the_first_document_is_corrected(machine):
    # Another drop-in does not supply the document's settings.
    (drop_ins := machine.directory / "etc/system/etcd2.service.d").mkdir()
    (drop_ins / "nice.conf").write_text("[Service]\nNice=1\n")
    machine.systemctl("daemon-reload")
    assert apply(machine, INVALID) == 1
    machine.systemctl("start", "--no-block", "etcd2")
    restarts = ("show", "-P", "NRestarts", "etcd2")
    wait_until("etcd2 retries", lambda: int(machine.systemctl(*restarts)) >= 2)
    wait_until("etcd2 logs the cause", lambda: REASON in machine.journal("etcd2"))
    assert not (machine.root / "run/started").exists()
    assert apply(machine, VALID) == 0
    assert started_name(machine) == "configured"


@pytest.mark.parametrize(("first", "name"), [(VALID, "configured"), ("#cloud-config\n", "")])
def test_etcd2_starts_without_a_document_and_restarts_after_an_invalid_edit(machine, first, name):
    machine.systemctl("start", "etcd2")
    assert started_name(machine) == ""
    assert apply(machine, first) == 0
    assert apply(machine, INVALID) == 1
    machine.systemctl("restart", "etcd2")
    assert started_name(machine) == name
    assert machine.systemctl("show", "-P", "NRestarts", "etcd2") == "0\n"

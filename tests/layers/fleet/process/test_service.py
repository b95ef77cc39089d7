"""Unit files, translated."""

import json
from pathlib import Path

import pytest

from kvraft.layers.fleet import names
from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.plan import Exits, ManagedDirectory
from kvraft.layers.fleet.process.service import Host, specifiers, translate
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.process.units import service

HOST = Host(machine_id="0682a8f2", home="/home/core")


def translated(*lines, unit="", name="a@1.service"):
    return translate(
        name, service("ExecStart=/bin/true", *lines, unit=unit), HOST, {"PATH": "/bin"}
    )


VALUES = [
    ("Type=idle", "oneshot", False),
    ("Type=oneshot", "oneshot", True),
    ("Type=oneshot", "start_timeout_s", None),
    ("RemainAfterExit=yes", "remain", True),
    ("TimeoutStartSec=0", "start_timeout_s", None),
    ("TimeoutStartSec=1min 30s", "start_timeout_s", 90),
    ("TimeoutSec=5", "start_timeout_s", 5),
    ("TimeoutSec=5", "stop_timeout_s", 5),
    ("Description=x", "stop_timeout_s", 90),
    ("TimeoutStopSec=infinity", "stop_timeout_s", None),
    ("RestartSec=0", "restart_delay_s", 0),
    ("Restart=on-failure", "restart", "on-failure"),
    ("KillMode=none", "kill_mode", "none"),
    ("KillSignal=SIGINT", "kill_signal", 2),
    ("KillSignal=3", "kill_signal", 3),
    ("KillSignal=RTMIN+3", "kill_signal", 37),
    ("SuccessExitStatus=7 TEMPFAIL SIGKILL", "clean", Exits((7, 75), (9,))),
    ("RestartPreventExitStatus=1\nRestartPreventExitStatus=\n", "never_again", Exits()),
    ("SendSIGKILL=no", "final_signal", 0),
    ("RuntimeMaxSec=1month", "run_limit_s", 2629800),
    ("UMask=0077", "umask", 0o77),
    ("LimitNOFILE=10:infinity\nLimitCPU=1min", "limits", {"CPU": (60, 60), "NOFILE": (10, -1)}),
    ("LimitAS=4G\nLimitNICE=+5", "limits", {"AS": (4 << 30, 4 << 30), "NICE": (15, 15)}),
    ("CapabilityBoundingSet=CAP_KILL\nCapabilityBoundingSet=CHOWN", "capabilities", (0, 5)),
    ("CapabilityBoundingSet=", "capabilities", ()),
    ("CapabilityBoundingSet=~", "capabilities", None),
    ("StandardOutput=syslog+console", "streams", ("null", "journal", "inherit")),
    ("StateDirectory=%p/%i", "folders", (ManagedDirectory("/var/lib/a/1", "STATE_DIRECTORY"),)),
    ("""Environment="A=x y" B=%i\nEnvironment=C=3""", "environ", "PATH=/bin A=x y B=1 C=3"),
    ("Environment=A=1\nEnvironment=\nEnvironment=B=2", "environ", "PATH=/bin B=2"),
    ("EnvironmentFile=-/etc/%p", "environ_files", ("-/etc/a",)),
    ("WorkingDirectory=/srv/%i", "directory", "/srv/1"),
    ("StartLimitBurst=3", "start_limit", 3),
    ("StartLimitInterval=20", "start_limit_interval_s", 20),
]


@pytest.mark.parametrize(("line", "field", "value"), VALUES)
def test_directives(line, field, value):
    found = getattr(translated(line), field)
    if field == "environ":
        found = " ".join(f"{name}={text}" for name, text in found.items())
    assert found == value


def test_relations_and_the_order_of_start_limits():
    unit = "BindsTo=b@%i.service\nAfter=b@%i.service c.service\nAfter=d.service\nRequires=c.service"
    found = translated(unit=f"{unit}\nStartLimitIntervalSec=7")
    assert found.relations.binds_to == ("b@1.service",)
    assert found.relations.after == ("b@1.service", "c.service", "d.service")
    assert found.relations.requires == ("c.service",)
    assert found.start_limit_interval_s == 7


def test_a_directive_counts_in_its_own_section_only():
    assert translated("After=b.service", unit="User=nobody") == translated()


REJECTED = [
    ("a.timer", ["ExecStart=/bin/true"], "only services"),
    ("a@.service", ["ExecStart=/bin/true"], "template"),
    ("a.service", ["Type=simple"], "no ExecStart="),
    ("a.service", ["ExecStop=/bin/true"], "no ExecStart="),
    ("a.service", ["Type=oneshot", "ExecStart=/bin/true", "Restart=always"], "never let"),
    ("a.service", ["ExecStart=/bin/true", "UMask=9"], "UMask=9: no mode"),
    ("a.service", ["ExecStart=/bin/true", "LimitAS=many"], "LimitAS=many: no number of bytes"),
    ("a.service", ["ExecStart=/bin/true", "CapabilityBoundingSet=FLY"], "no capability FLY"),
    ("a.service", ["ExecStart=/bin/true", "WorkingDirectory=x"], "no path from / on"),
    ("a.service", ["ExecStart=/bin/true", "StandardInput=tty"], "StandardInput=tty needs systemd"),
    ("a.service", ["ExecStart=/bin/true", "StateDirectory=../x"], "no path below /var/lib"),
    ("a.service", ["ExecStart=/bin/true", "DynamicUser=yes"], "DynamicUser=yes .* in User="),
    ("a.service", ["Type=forking", "ExecStart=/bin/true"], "Type=forking needs systemd"),
    ("a.service", ["ExecStart=/bin/true", "ExecStart=/bin/true"], "needs Type=oneshot"),
    ("a.service", ["ExecStart=bin/true"], "ExecStart=bin/true: .* is neither"),
    ("a.service", ["ExecStart=/bin/true", "TimeoutStopSec=soon"], "TimeoutStopSec=soon: "),
    ("a.service", ["ExecStart=/bin/true", "KillSignal=HELLO"], "no signal has this name"),
    ("a.service", ["ExecStart=/bin/true", "KillSignal=99999"], "KillSignal"),
    ("a.service", ["ExecStart=/bin/true", "RemainAfterExit=maybe"], "neither yes nor no"),
    ("a.service", ["ExecStart=/bin/true", "StartLimitBurst=x"], "StartLimitBurst=x"),
    ("a.service", ["ExecStart=/bin/true", 'Environment="A=1'], "quotation mark"),
]


@pytest.mark.parametrize(("name", "lines", "reason"), REJECTED)
def test_what_cannot_be_done_is_refused(name, lines, reason):
    with pytest.raises(BackendError, match=reason):
        translate(name, service(*lines), HOST, {})


def test_the_units_of_the_guides_can_be_run():
    vectors = Path(__file__).parents[3] / "system" / "conformance" / "fleet-units.jsonl"
    for line in vectors.read_text("utf-8").splitlines():
        fields = json.loads(line)
        name = fields["name"].replace("@.", "@1.")
        assert translate(name, parse(fields["text"]), HOST, {}).commands["ExecStart"], name


def test_specifiers():
    host = Host("0682a8f2", "b007", "node00.example", "6.18", "x86-64", {"ID": "debian"})
    found = specifiers(names.split(r"my-app@data-a\x2db.service"), host)
    wanted = {
        "n": r"my-app@data-a\x2db.service",
        "N": r"my-app@data-a\x2db",
        "p": "my-app",
        "P": "my/app",
        "i": r"data-a\x2db",
        "I": "data/a-b",
        "j": "app",
        "f": "/data/a-b",
        "m": "0682a8f2",
        "b": "b007",
        "H": "node00.example",
        "l": "node00",
        "v": "6.18",
        "a": "x86-64",
        "o": "debian",
        "W": "",
        "t": "/run",
        "%": "%",
    }
    assert {letter: found[letter] for letter in wanted} == wanted

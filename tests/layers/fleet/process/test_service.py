"""Translation of unit files into plans."""

import json
import os
import subprocess
import sys
from pathlib import Path
from signal import SIGKILL, SIGTERM

import pytest

from kvraft.layers.fleet import names
from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.conditions import unmet
from kvraft.layers.fleet.process.plan import (
    EXEC_START,
    Command,
    Condition,
    ExitStatusSet,
    ManagedDirectory,
    Mount,
    MountKind,
    Plan,
    Relations,
    from_json,
)
from kvraft.layers.fleet.process.service import Host, specifiers, translate
from kvraft.layers.fleet.process.values import parse_timespan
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
    ("SuccessExitStatus=7 TEMPFAIL SIGKILL", "clean", ExitStatusSet((7, 75), (9,))),
    ("RestartPreventExitStatus=1\nRestartPreventExitStatus=\n", "never_again", ExitStatusSet()),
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
def test_directive_sets_plan_field(line, field, value):
    found = getattr(translated(line), field)
    if field == "environ":
        found = " ".join(f"{name}={text}" for name, text in found.items())
    assert found == value


def test_unit_section_sets_relations_and_start_limit():
    unit = "BindsTo=b@%i.service\nAfter=b@%i.service c.service\nAfter=d.service\nRequires=c.service"
    found = translated(unit=f"{unit}\nStartLimitIntervalSec=7")
    assert found.relations.binds_to == ("b@1.service",)
    assert found.relations.after == ("b@1.service", "c.service", "d.service")
    assert found.relations.requires == ("c.service",)
    assert found.start_limit_interval_s == 7


def test_directive_in_wrong_section_is_ignored():
    assert translated("After=b.service", unit="User=nobody") == translated()


REJECTED = [
    ("a.timer", ["ExecStart=/bin/true"], "only services"),
    ("a@.service", ["ExecStart=/bin/true"], "template"),
    ("a.service", ["Type=simple"], "no ExecStart="),
    ("a.service", ["ExecStop=/bin/true"], "no ExecStart="),
    (
        "a.service",
        ["Type=oneshot", "ExecStart=/bin/true", "Restart=always"],
        "not allowed with Type=oneshot",
    ),
    ("a.service", ["ExecStart=/bin/true", "UMask=9"], "UMask=9: expected an octal mode"),
    ("a.service", ["ExecStart=/bin/true", "LimitAS=many"], "LimitAS=many: expected a size"),
    ("a.service", ["ExecStart=/bin/true", "CapabilityBoundingSet=FLY"], "unknown capability FLY"),
    ("a.service", ["ExecStart=/bin/true", "WorkingDirectory=x"], "not an absolute path"),
    ("a.service", ["ExecStart=/bin/true", "StandardInput=tty"], "StandardInput=tty needs systemd"),
    (
        "a.service",
        ["ExecStart=/bin/true", "StateDirectory=../x"],
        "expected a relative path under /var/lib",
    ),
    ("a.service", ["ExecStart=/bin/true", "DynamicUser=yes"], "DynamicUser=yes .* set User="),
    ("a.service", ["Type=forking", "ExecStart=/bin/true"], "Type=forking needs systemd"),
    ("a.service", ["ExecStart=/bin/true", "ExecStart=/bin/true"], "needs Type=oneshot"),
    ("a.service", ["ExecStart=bin/true"], "ExecStart=bin/true: .* is neither"),
    ("a.service", ["ExecStart=/bin/true", "TimeoutStopSec=soon"], "TimeoutStopSec=soon: "),
    ("a.service", ["ExecStart=/bin/true", "KillSignal=HELLO"], "unknown signal name"),
    ("a.service", ["ExecStart=/bin/true", "KillSignal=99999"], "KillSignal"),
    ("a.service", ["ExecStart=/bin/true", "RemainAfterExit=maybe"], "expected yes or no"),
    ("a.service", ["ExecStart=/bin/true", "StartLimitBurst=x"], "StartLimitBurst=x"),
    ("a.service", ["ExecStart=/bin/true", 'Environment="A=1'], "missing closing quote"),
]


@pytest.mark.parametrize(("name", "lines", "reason"), REJECTED)
def test_invalid_or_unsupported_unit_is_rejected(name, lines, reason):
    with pytest.raises(BackendError, match=reason):
        translate(name, service(*lines), HOST, {})


def test_example_units_from_fleet_docs_are_accepted():
    vectors = Path(__file__).parents[3] / "system" / "conformance" / "fleet-units.jsonl"
    for line in vectors.read_text("utf-8").splitlines():
        fields = json.loads(line)
        name = fields["name"].replace("@.", "@1.")
        assert translate(name, parse(fields["text"]), HOST, {}).commands["ExecStart"], name


def test_specifiers_expand_to_unit_and_host_values():
    host = Host("0682a8f2", "b007", "node00.example", "6.18", "x86-64", {"ID": "debian"})
    found = specifiers(names.split(r"my-app@data-a\x2db.service"), host)
    expected = {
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
    assert {letter: found[letter] for letter in expected} == expected


# --- File system sandboxing, as one list of mounts ------------------------------------------------


def kinds(*lines):
    return {mount.path: str(mount.kind) for mount in translated(*lines).mounts}


def test_stricter_mount_wins_and_managed_directories_stay_writable():
    found = kinds(
        "ProtectSystem=strict",
        "ProtectHome=yes",
        "ReadWritePaths=/srv /usr/a/",
        "ReadOnlyPaths=/srv",
        "StateDirectory=a",
    )
    assert list(found) == sorted(found), "parent paths come first"
    assert found == {
        "/": "read-only",
        "/dev": "writable",
        "/home": "hidden",
        "/proc": "writable",
        "/root": "hidden",
        "/run/user": "hidden",
        "/srv": "read-only",
        "/sys": "writable",
        "/usr/a": "writable",
        "/var/lib/a": "writable",
    }


def test_bind_and_tmpfs_directives_become_mounts():
    found = translated("BindReadOnlyPaths=-/a:/b:norbind /c", "TemporaryFileSystem=/t:ro,size=1M")
    assert found.mounts == (
        Mount(MountKind.BIND, "/b", "/a", "ro,norbind", optional=True),
        Mount(MountKind.BIND, "/c", "/c", "ro"),
        Mount(MountKind.TMPFS, "/t", options="ro,size=1M"),
    )


def test_sandboxing_directives_drop_capabilities():
    assert translated("PrivateTmp=no").capabilities is None
    assert translated(
        "CapabilityBoundingSet=CAP_MKNOD CAP_KILL", "PrivateDevices=yes"
    ).capabilities == (5,)
    assert 16 not in (translated("ProtectKernelModules=yes").capabilities or ())


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (["PrivateTmp=yes", "RootDirectory=/srv"], "RootDirectory= cannot be combined"),
        (["TemporaryFileSystem=/t:exec"], "unknown option exec"),
        (["BindPaths=/a:/b:deep"], "deep is neither rbind nor norbind"),
        (["ReadOnlyPaths=a"], "ReadOnlyPaths=a: not an absolute path"),
        (["ProtectSystem=maybe"], "ProtectSystem=maybe: expected yes or no"),
    ],
)
def test_impossible_mounts_are_rejected(lines, reason):
    with pytest.raises(BackendError, match=reason):
        translated(*lines)


@pytest.mark.ci
def test_real_time_limit_is_set():
    code = (
        "from kvraft.layers.fleet.process.execution import set_limits;"
        "set_limits({'RTTIME': (5, -1), 'CPU': (-1, -1)});"
        "print(*open('/proc/self/limits').read().split())"
    )
    limits = subprocess.check_output([sys.executable, "-W", "error", "-c", code], text=True)
    assert "Max realtime timeout 5 unlimited" in limits


@pytest.mark.ci
def test_mount_error_names_missing_cap_sys_admin():
    code = (
        "from kvraft.layers.fleet.process.mount_namespace import unshare_mounts; unshare_mounts()"
    )
    unprivileged = ["setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin"]
    command = [*(unprivileged if os.geteuid() == 0 else []), sys.executable, "-c", code]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stderr
    assert "PrivateTmp=, RootDirectory= and the like need CAP_SYS_ADMIN: Operation not" in output


# --- Values of directives -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90", 90),
        ("0", 0),
        ("1min 30s", 90),
        ("1min30s", 90),
        ("2.5h", 9000),
        ("100ms", 0.1),
        ("1 week 1d", 691200),
        ("infinity", None),
        ("1month", 2629800),
        ("1M 1m", 2629860),
        ("2 years", 63115200),
    ],
)
def test_time_span_is_parsed(text, seconds):
    assert parse_timespan(text) == seconds


@pytest.mark.parametrize("text", ["", "soon", "5 apples", "-1", "5s x"])
def test_invalid_time_span_is_rejected(text):
    with pytest.raises(ValueError, match="not a time span"):
        parse_timespan(text)


# --- Conditions that prevent a start; `unitcases.txt` compares their tests with systemd -----------


MET = Condition("PathExists", "/")
UNMET = Condition("PathExists", "/nowhere")


def test_all_regular_conditions_and_one_triggering_condition_must_hold():
    first, second = (each._replace(triggers=True) for each in (UNMET, MET))
    assert unmet(()) is None
    assert unmet((MET, UNMET)) == UNMET
    assert unmet((MET, UNMET._replace(negated=True))) is None
    assert unmet((first, second)) is None
    assert unmet((first, MET)) == first
    assert unmet((first, second, UNMET)) == UNMET


def test_condition_is_formatted_as_its_directive():
    assert str(UNMET) == "ConditionPathExists=/nowhere"
    other = Condition("Host", "a*", negated=True, triggers=True, asserts=True)
    assert str(other) == "AssertHost=|!a*"


def test_an_unreadable_path_does_not_meet_a_condition():
    assert unmet((Condition("PathIsReadWrite", "/proc/self/fd/none/x"),)) is not None


# --- Plans for runners ----------------------------------------------------------------------------


COMMAND = Command(("/bin/a", "b c"))
PLAN = Plan(
    "a.service", commands={EXEC_START: (COMMAND,)}, relations=Relations(after=("b.service",))
)
FULL = PLAN._replace(
    conditions=(Condition("PathExists", "/a", negated=True),),
    clean=ExitStatusSet((1,), (2,)),
    folders=(ManagedDirectory("/run/a", "RUNTIME_DIRECTORY"),),
    limits={"NOFILE": (1, 2)},
    environ={"A": "1"},
)


def test_plan_round_trips_through_json():
    assert from_json(FULL.to_json()) == FULL


def test_unknown_plan_fields_are_ignored():
    fields = {"name": "a.service", "commands": {EXEC_START: [{"words": ["x"], "new": 1}]}, "new": 2}
    assert from_json(json.dumps(fields)) == Plan(
        "a.service", commands={EXEC_START: (Command(("x",)),)}
    )


TOLERANT = PLAN._replace(clean=ExitStatusSet((7,), (SIGKILL,)))
EXIT_CASES = [
    (PLAN, 0, 0, True, True),
    (PLAN, 1, 0, True, False),
    (PLAN, 0, SIGTERM, True, True),
    (PLAN, 0, SIGTERM, False, False),
    (PLAN, 0, SIGKILL, True, False),
    (PLAN._replace(oneshot=True), 0, SIGTERM, True, False),
    (TOLERANT, 7, 0, True, True),
    (TOLERANT, 8, 0, True, False),
    (TOLERANT, 0, SIGKILL, True, True),
]


@pytest.mark.parametrize(("plan", "code", "number", "main", "accepted"), EXIT_CASES)
def test_plan_classifies_exit_as_success_or_failure(plan, code, number, main, accepted):
    assert plan.accepts(COMMAND, code, number, main=main) == accepted
    assert plan.accepts(COMMAND._replace(may_fail=True), code, number, main=main)

"""The findings of lint."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.layers.fleet.ctl.commands.lint import Finding, findings, parse_systemd_findings
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl

SERVICE = "[Service]\nExecStart=/bin/true\n"
FLEET = SERVICE + "[X-Fleet]\n"
COMMENT = "the comment is read as part of the value; put it on a line of its own"


def no_sibling(_name):
    return None


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("web.service", SERVICE, []),
        ("web.service", "\ufeff[Service]\r\nExecStart=/bin/true  \r\n[X-Fleet]\r\nGlobal=true", []),
        ("web", SERVICE, [(0, 'unit name must contain "."')]),
        (
            "web.service",
            "",
            [(0, "the file has no options; start with a section such as [Service]")],
        ),
        (
            "web.service",
            "[Service]\nExecStart /bin/true\n",
            [(2, "unexpected newline encountered while parsing option name")],
        ),
        (
            "web.service",
            FLEET + "Global=true\nMachineOf=a.service\n",
            [(3, "Global cannot be used with Peers")],
        ),
        ("a.service", FLEET + "Global=true  # all\n", [(4, f"Global=true  # all: {COMMENT}")]),
        ("a.service", FLEET + "MachineID=ab12 ; db\n", [(4, f"MachineID=ab12 ; db: {COMMENT}")]),
        ("a.service", FLEET + "Conflicts=b* # c\n", [(4, f"Conflicts=b* # c: {COMMENT}")]),
        ("a.service", FLEET + "MachineMetadata=rack=a#1\nGlobal=No\n", []),
        (
            "a.service",
            FLEET + "Global=ture\n",
            [(4, "Global=ture: this value is treated as false; write true or false")],
        ),
        ("a.service", FLEET + "Foo=1\n", [(4, "Foo: unknown option in [X-Fleet]")]),
        (
            "a.service",
            SERVICE + "[X-fleet]\nGlobal=true\n",
            [(3, "[X-fleet] must be spelled [X-Fleet]")],
        ),
        (
            "a.service",
            FLEET + "MachineMetadata=role\nMachineMetadata=a=b\n",
            [(4, "MachineMetadata=role: ignored; write KEY=VALUE")],
        ),
        (
            "a@.service",
            FLEET + "MachineOf=web@%i\n",
            [(4, "MachineOf=web@%i: not a full unit name; write web@%i.service")],
        ),
        (
            "a@.service",
            FLEET + "Conflicts=a@*.service %p@* %n\nConflicts=nginx\nConflicts=a[.service\n",
            [
                (4, "Conflicts=a[.service: this pattern cannot match any unit"),
                (
                    4,
                    (
                        "Conflicts=nginx: the pattern must match a full unit name; write "
                        "nginx.service or nginx*"
                    ),
                ),
            ],
        ),
    ],
)
def test_findings_report_line_and_message(name, text, expected):
    assert findings(name, text, no_sibling) == expected


@pytest.mark.parametrize(
    ("name", "timer", "service", "expected"),
    [
        ("a.timer", "", None, "it starts a.service, which is not in the same directory"),
        (
            "a.timer",
            "Unit=b.service",
            None,
            "it starts b.service, which is not in the same directory",
        ),
        (
            "a.timer",
            "",
            SERVICE,
            "a.service may be scheduled to another machine; add MachineOf=a.service to [X-Fleet]",
        ),
        ("a.timer", "[X-Fleet]\nMachineOf=a.service", SERVICE, None),
        ("a.timer", "", FLEET + "MachineOf=a.timer", None),
        ("a.timer", "[X-Fleet]\nGlobal=yes", FLEET + "Global=yes", None),
        ("a.timer", "[X-Fleet]\nMachineID=m", FLEET + "MachineID=m", None),
        ("a.timer", "", "[Service", None),
    ],
)
def test_timer_must_be_scheduled_with_its_service(name, timer, service, expected):
    text = f"[Timer]\nOnCalendar=daily\n{timer}\n"
    found = findings(name, text, lambda _name: service)
    assert [finding.text for finding in found] == ([expected] if expected else [])


def test_timer_instance_may_refer_to_a_service_template():
    timer = "[Timer]\nOnCalendar=daily\n[X-Fleet]\nMachineOf=a@1.service\n"
    assert not findings("a@1.timer", timer, {"a@.service": SERVICE}.get)


def test_host_specific_systemd_findings_are_ignored():
    output = [
        "/tmp/web.service:6: Unknown key 'ExecStrat' in section [Service], ignoring.",
        "web.service: Command /usr/bin/docker is not executable: No such file or directory",
    ]
    finding = Finding(6, "Unknown key 'ExecStrat' in section [Service], ignoring.")
    assert parse_systemd_findings("/tmp/web.service", output) == [finding]


PIECES = ("[X-Fleet]", "[x-fleet]", "[Timer]", "Unit=a", "Conflicts=", "MachineOf=", "Global=1")


@pytest.mark.ci
@settings(max_examples=40)
@given(
    st.lists(
        st.sampled_from((*PIECES, "\n")) | st.text('[]=%*\\" \n', max_size=4), max_size=12
    ).map("".join)
)
def test_each_finding_has_a_valid_line_number_and_a_message(text):
    for finding in findings("a@1.timer", text, lambda _name: text):
        assert 0 <= finding.line <= text.count("\n") + 1
        assert finding.text


@pytest.mark.ci
def test_lint_accepts_bom_and_crlf_and_reports_bad_files(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")  # systemd's output is tested separately
    good, bad = tmp_path / "good.service", tmp_path / "bad.service"
    good.write_bytes(b"\xef\xbb\xbf[Service]\r\nExecStart=/bin/true  \r\n")
    bad.write_text("[Service]\nExecStart=/bin/true\n[X-Fleet]\nGlobl=true\n")
    (tmp_path / "latin.service").write_bytes(b"[Unit]\nDescription=caf\xe9\n")
    names = ("good.service", "bad.service", "latin.service", "none.service")
    result = fleetctl(FakeFleet(), "lint", *(f"{tmp_path}/{name}" for name in names))
    assert result.code == 1
    assert result.out.replace(f"{tmp_path}/", "").splitlines() == [
        "bad.service:4: Globl: unknown option in [X-Fleet]",
        "latin.service: invalid UTF-8 at byte 22; save the file as UTF-8",
        "none.service: no such file",
    ]
    assert fleetctl(FakeFleet(), "lint", str(good)) == (0, "", "")


@pytest.mark.parametrize(
    ("options", "finding", "warning"),
    [
        ("User=a", "the unit has no ExecStart= in [Service]", ""),
        ("ExecStart=/bin/a\nExecStart=", "the unit has no ExecStart= in [Service]", ""),
        ("Type=forking\nExecStart=/bin/a\nExecStart=/bin/b", "needs Type=oneshot", ""),
        ("Type=oneshot\nExecStart=/bin/a\nRestart=always", "not allowed with Type=oneshot", ""),
        ("Type=oneshot\nExecStart=/bin/a %i\nExecStart=/bin/b", "", ""),
        ("RemainAfterExit=yes\nExecStop=/bin/a", "", ""),
        ("Type=forking\nExecStart=/bin/a", "", "Type=forking needs systemd"),
    ],
)
def test_service_that_cannot_start_is_reported(options, finding, warning):
    warnings = []
    found = findings("a@.service", f"[Service]\n{options}\n", no_sibling, warnings.append)
    assert [finding in each.text for each in found] == [True] * bool(finding)
    assert [warning in each for each in warnings] == [True] * bool(warning)

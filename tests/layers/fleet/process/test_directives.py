"""The table of systemd directives is complete, and matches the implementation and the manual."""

import re
import subprocess
from pathlib import Path

import pytest

from jepsen_like.cluster import machines
from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.conditions import CONDITION_TESTS
from kvraft.layers.fleet.process.directives import (
    GROUPS,
    SECTIONS,
    Support,
    ignored_warnings,
    is_known,
    rejections,
)
from kvraft.layers.fleet.process.service import Host, translate
from kvraft.layers.fleet.process.values import Values
from kvraft.layers.fleet.unit_file import Option, parse
from tests.layers.fleet.process.units import service

CPU_SHARES_WARNING = (
    "CPUShares= in [Service] has no effect without systemd: resource use is not limited"
)


def test_no_directive_is_listed_in_two_groups():
    words = [
        (group.section, word.partition("=")[0]) for group in GROUPS for word in group.names.split()
    ]
    assert sorted(words) == sorted(set(words))


def test_all_supported_directives_are_read(monkeypatch):
    read_names = {"Description"}
    raw = Values.raw

    def note(values, name):
        read_names.add(name)
        return raw(values, name)

    monkeypatch.setattr(Values, "raw", note)
    translate("a.service", service("ExecStart=/bin/true"), Host(), {})
    supported = {
        name
        for group in GROUPS
        if group.support is Support.SUPPORTED
        for name in group.names.split()
    }
    conditions = {
        f"{prefix}{test}" for prefix in ("Condition", "Assert") for test in CONDITION_TESTS
    }
    assert supported == (read_names | conditions) - {"BusName"}
    assert "BusName" in read_names, "it implies a Type="


def test_rejections_name_the_directive_and_give_advice():
    for group in GROUPS:
        for word in group.names.split():
            name, _, harmless = word.partition("=")
            unit = parse(f"[{group.section}]\n{name}=/x\n[Service]\nExecStart=/bin/true\n")
            if group.support is not Support.REJECTED:
                assert list(rejections(unit)) == []
                continue
            assert group.advice
            with pytest.raises(BackendError) as caught:
                translate("a.service", unit, Host(), {})
            assert str(caught.value).startswith(f"{name}=/x in [{group.section}] needs systemd: ")
            assert str(caught.value).endswith(group.advice)
            for value in ("no", "", *harmless.split("|")):
                text = f"[{group.section}]\n{name}=/x\n{name}={value}\n"
                assert list(rejections(parse(text))) == [], text


def test_directives_without_effect_are_listed_once():
    unit = parse(
        "[Unit]\nDescription=x\nDocumentation=y\n"
        "[Service]\nExecReload=x\nCPUShares=9\nCPUShares=8\nX-Own=1\n"
        "Exec=z\n[Install]\nAlias=b\n[X-Fleet]\nC=d\n[Servce]\nE=f\n"
    )
    assert list(ignored_warnings(unit)) == [
        CPU_SHARES_WARNING,
        "Unknown key name 'Exec' in section 'Service', ignoring.",
        "Unknown section 'Servce'. Ignoring.",
    ]
    assert list(ignored_warnings(service("ExecStart=/bin/true"))) == []


@pytest.mark.ci
@pytest.mark.skipif(not machines.SYSTEMD.exists(), reason="there is no systemd here")
def test_every_systemd_directive_is_recognized():
    command = [machines.SYSTEMD, "--dump-configuration-items"]
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    missing = []
    section = ""
    for line in text.splitlines():
        name = line.partition("=")[0]
        if line.startswith("["):
            section = line.strip("[]")
        elif section in SECTIONS and name and not is_known(Option(section, name, "")):
            missing.append(f"[{section}] {name}")
    assert missing == []


def test_manual_contains_current_directive_table():
    """`python -m tests.layers.fleet.process.test_directives` regenerates the table."""
    assert table() in PAGE.read_text("utf-8")


# --- The table of directives as docs/units.md has it; run this module to write it there -----------


PAGE = Path(__file__).parents[4] / "docs" / "units.md"
_TABLE_HEADER = "| Topic | Without systemd | Directives |\n|---|---|---|\n"
_ALL = re.compile(r"<!-- directives -->\n.*?<!-- end of directives -->\n", re.DOTALL)


def table():
    """One part for each section."""
    parts = []
    for section in SECTIONS:
        rows = "".join(_row(group) for group in GROUPS if group.section == section)
        parts.append(f"### [{section}]\n\n{_TABLE_HEADER}{rows}")
    return "\n".join(parts)


def _row(group):
    names = ", ".join(f"`{word.partition('=')[0]}`" for word in group.names.split())
    note = f": {group.advice}" if group.advice else ""
    return f"| {group.topic} | {group.support}{note} | {names} |\n"


def main():
    """Write the table into the page."""
    new = f"<!-- directives -->\n{table()}<!-- end of directives -->\n"
    PAGE.write_text(_ALL.sub(lambda _found: new, PAGE.read_text("utf-8")), "utf-8")


if __name__ == "__main__":
    main()

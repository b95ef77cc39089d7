"""The manual names flags, files, metrics and pages that exist."""

import re
import statistics
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from kvraft.layers.fleet.settings import USAGE as FLEETD_USAGE
from kvraft.server.bootstrap import server_flags
from kvraft.tools.admin import commands as tools
from kvraft.tools.init.main import main as init
from kvraft_cli import table
from kvraft_cli.extra_command import build_parser
from tests.docs import markdown
from tests.system.packaging.files import (
    METRIC,
    PACKAGING,
    ROOT,
    SUFFIXES,
    alerts,
    shown_metrics,
    variables,
)

DOCS: Final = ROOT / "docs"
OPERATIONS: Final = [
    *sorted((DOCS / "operations").glob("*.md")),
    *(DOCS / f"guide/{name}.md" for name in "production operating moving-from-etcd undo".split()),
]
PAGES: Final = [*OPERATIONS, DOCS / "members.md", DOCS / "proxy.md"]
FLAG: Final = re.compile(r"(?<![\w-])--([a-z][a-z0-9-]*)")
KVRAFT: Final = re.compile(r"(?:^|[;&|]\s*|\s)(?:/opt/kvraft/bin/)?kvraft(?=\s|$)")
TOOLS: Final = {**tools.COMMANDS, "init": init}
# In running text a flag may also be one of these programs'.
OTHERS: Final = frozenset(
    ("no-block", "roles", "embedded", "build-arg", "format", "read-only", "learner", "http1")
    + ("driver", "known-hosts-file", "tunnel", "workspace", "restart", "no-build-isolation")
    + ("cascade", "now", "allow-downgrades")
)


def command_lines(page: Path) -> Iterator[str]:
    """The lines of the page's shell blocks, with continuation lines joined."""
    for block in markdown.parse(page.read_text()).blocks:
        if block.language in ("", "sh"):
            yield from re.sub(r"\\\n\s*", "", "\n".join(block.text)).splitlines()


def flags_of_tool(command: str, capsys: pytest.CaptureFixture[str]) -> set[str]:
    with pytest.raises(SystemExit):
        TOOLS[command](["--help"])
    return set(FLAG.findall(capsys.readouterr().out))


def flags_of_kvraftctl() -> set[str]:
    """The global flags, and the flags of `cluster-health` and the commands that etcdctl lacks."""
    (health,) = (command for command in table.COMMANDS if command.name == "cluster-health")
    found = {name for flag in (*table.GLOBAL_FLAGS, *health.flags) for name in flag.names}
    for command in table.EXTRA_COMMANDS:
        found |= set(FLAG.findall(build_parser(command).format_help()))
    return found


def known_flags(capsys: pytest.CaptureFixture[str]) -> dict[str, set[str]]:
    """The flags of the server under the empty name, and those of each sub-command."""
    known = {"": set(server_flags.new_flag_set()._flags)}
    return known | {command: flags_of_tool(command, capsys) for command in TOOLS}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_flags_in_commands_exist(page: Path, capsys: pytest.CaptureFixture[str]) -> None:
    known = known_flags(capsys)
    wrong = []
    for line in command_lines(page):
        for command in re.split(r"\||;|&&", line):
            found = KVRAFT.search(command)
            if found is None:
                continue
            words = command[found.end() :].split()
            tool = words[0] if words and words[0] in TOOLS else ""
            wrong += [
                f"kvraft {tool} --{flag}"
                for flag in FLAG.findall(" ".join(words))
                if flag not in known[tool]
            ]
    assert not wrong


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_flags_in_the_text_exist(page: Path, capsys: pytest.CaptureFixture[str]) -> None:
    known = set().union(*known_flags(capsys).values()) | OTHERS | flags_of_kvraftctl()
    text = re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    words = re.findall(r"`([^`\n]+)`", text)
    assert not {flag for word in words for flag in FLAG.findall(word)} - known


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_documented_environment_variables_exist(page: Path) -> None:
    used = set(re.findall(r"\bETCD_([A-Z]+(?:_[A-Z]+)*)\b(?!_)", page.read_text()))
    assert not used - variables()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_documented_metrics_exist(page: Path) -> None:
    known = shown_metrics()
    names = {word for word in re.findall(r"`([^`\n]+)`", page.read_text()) if METRIC.match(word)}
    wanted = {name for word in names for name in METRIC.findall(word) if not word.endswith("*")}
    assert not {name for name in wanted if SUFFIXES.sub("", name) not in known}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_documented_packaging_files_exist(page: Path) -> None:
    for path in re.findall(r"`(packaging/[\w./-]+)`", page.read_text()):
        assert (ROOT / path).exists(), path


def test_shell_blocks_name_the_machine_to_run_on() -> None:
    place = re.compile(r"# (?:anywhere|on each|on each client machine|on 10\.0\.0\.[1-4])\n")
    for page in OPERATIONS:
        for block in re.findall(r"^```sh\n(.*?)^```$", page.read_text(), re.DOTALL | re.MULTILINE):
            assert place.match(block), f"{page.name}: {block}"


def test_every_alert_is_explained() -> None:
    text = (DOCS / "operations" / "monitoring.md").read_text()
    assert re.findall(r"^\| (Kvraft\w+) \|", text, re.MULTILINE) == list(alerts())


def test_every_page_is_in_the_index() -> None:
    index = (DOCS / "index.md").read_text().splitlines()
    pages = {str(page.relative_to(DOCS).with_suffix("")) for page in DOCS.rglob("*.md")}
    assert pages - set(index) == {"index"}


def test_units_and_files_are_documented() -> None:
    text = "".join(page.read_text() for page in PAGES)
    for file in PACKAGING.rglob("*"):
        if file.is_file() and not {"__pycache__", "archive", "deb"} & set(file.parts):
            assert file.name in text or file.suffix in (".dockerignore", ".py", ".sh"), file


def test_fleetd_settings_and_defaults_match_its_usage() -> None:
    known = {}  # name -> default as it is typed; empty if it has none
    for entry in re.split(r"^  (?=-)", FLEETD_USAGE, flags=re.MULTILINE)[1:]:
        default = re.search(r"\(default: (\S+)\)", entry)
        for name in re.findall(r"(?<!\S)-([a-z-]+)", re.split(r"  |\n", entry)[0]):
            known[name.replace("-", "_")] = default[1].removesuffix(".0") if default else ""
    page = (DOCS / "fleet.md").read_text()
    section = page.partition("## Settings of kvraft-fleetd")[2].partition("\n## ")[0]
    rows = dict(re.findall(r"^\| `(\w+)`[^|]*\|([^|]*)\|", section, re.MULTILINE))
    named = set(re.findall(r"`(\w+)`", section))
    assert known.keys() - named == {"config", "version", "help"}
    assert not rows.keys() - known.keys()
    for name, cell in rows.items():
        default = cell.strip(" `")
        assert default == known[name] or not (default and known[name]), name


def test_readme_speeds_match_the_benchmarks_page() -> None:
    text = (DOCS / "benchmarks.md").read_text()
    row = r"^\| ([^|]+?) +\|(?: +[\d,]+ \|){3} +([\d.]+) \| +([\d.]+) \|"
    measured = {name: ratios for name, *ratios in re.findall(row, text, re.MULTILINE)}
    readme = (ROOT / "README.md").read_text()
    for column, subject in enumerate(("compiled build's worst ratio", "plain build's")):
        ratio, worst = min((float(ratios[column]), name) for name, ratios in measured.items())
        assert f"{subject} is {ratio:.2f} ({worst})" in readme
    means = [
        statistics.geometric_mean(map(float, each)) for each in zip(*measured.values(), strict=True)
    ]
    assert f"compiled build has **{means[0]:.2f} times" in readme
    assert f"plain build {means[1]:.2f} times" in readme
    assert f"means of {len(measured)} workloads" in readme
    assert f"| **{means[0]:.2f}** | **{means[1]:.2f}** |" in text

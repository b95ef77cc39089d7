"""`lint`: checks unit files before they are submitted.

systemd, if installed, validates [Service] and similar sections. This module checks what fleet
reads, and finds units that a fleet accepts but will never start, place, or place together.
"""

import os
import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from kvraft.layers.fleet import names, requirements, unit_file
from kvraft.layers.fleet.ctl import submission
from kvraft.layers.fleet.requirements import SECTION, Requirements
from kvraft.layers.fleet.unit_file import UnitFile
from kvraft.lib import system
from kvraft.lib.cli.errors import BAD_ARGUMENTS, OWN_USAGE, SUCCESS, Failure
from kvraft.lib.go.globs import PatternError, translate
lazy from kvraft.layers.fleet.ctl.context import Context
lazy from kvraft.layers.fleet.process.service import rejection_reasons
lazy from kvraft.lib.cli.flags import Flags

WHOLE_FILE: Final = 0
_ACTIVATING_TYPES: Final = ("timer", "socket", "path")  # units that start a service
_TRAILING_COMMENT: Final = re.compile(r"(^|\s)[#;]")
# `systemd-analyze verify` can be slow, because it also loads the units of this machine.
VERIFY_TIMEOUT_S: Final = 20.0


class Finding(NamedTuple):
    """A problem at a line (counted from 1), or with the whole file."""

    line: int
    text: str


def lint(context: Context, _flags: Flags, arguments: Sequence[str]) -> int:
    """Print all findings as FILE:LINE: TEXT."""
    if not arguments:
        raise Failure("Specify the files to check\n", OWN_USAGE)
    clean = True
    for path in arguments:
        for line, text in _lint_file(path, context.warn):
            clean = False
            context.echo(f"{path}:{line}: {text}" if line != WHOLE_FILE else f"{path}: {text}")
    return SUCCESS if clean else BAD_ARGUMENTS


def _lint_file(path: str, warn: Callable[[str], None]) -> list[Finding]:
    directory, name = os.path.split(path)

    def text_of(other: str) -> str | None:
        other_path = os.path.join(directory, other)
        data = submission.read_bytes(other_path)
        return None if data is None else submission.decode(data, other_path)

    try:
        text = text_of(name)
        if text is None:
            return [Finding(WHOLE_FILE, "no such file")]
        found = findings(name, text, text_of, lambda text: warn(f"{path}: warning: {text}"))
    except submission.UnitSourceError as error:
        return [Finding(WHOLE_FILE, str(error))]
    return sorted([*found, *_verify_with_systemd(os.path.abspath(path))])


def _verify_with_systemd(path: str) -> list[Finding]:
    """Return the findings of `systemd-analyze`, if it is installed."""
    command = ["systemd-analyze", "--man=no", "verify", path]
    try:
        ran = subprocess.run(command, capture_output=True, timeout=VERIFY_TIMEOUT_S, check=False)
    except OSError, subprocess.TimeoutExpired:
        return []
    return parse_systemd_findings(path, ran.stderr.decode("utf-8", "replace").splitlines())


# --- one file ---------------------------------------------------------------------------


def findings(
    name: str,
    text: str,
    other: Callable[[str], str | None],
    warn: Callable[[str], None] = lambda _text: None,
) -> list[Finding]:
    """Return all findings about a unit; `other` returns the text of another unit, or None.

    `warn` receives problems that only some machines have.
    """
    found = []
    try:
        names.check(name)
        file = unit_file.parse(text)
    except names.UnitNameError as error:
        return [Finding(WHOLE_FILE, str(error))]
    except unit_file.UnitFileError as error:
        return [Finding(error.line, str(error))]
    if not file.options:
        return [
            Finding(WHOLE_FILE, "the file has no options; start with a section such as [Service]")
        ]
    try:
        requirements.check(file)
    except requirements.RequirementsError as error:
        found.append(Finding(_section_line(text), str(error)))
    try:
        unit_file.check(file)
    except unit_file.UnitFileError as error:
        found.append(Finding(WHOLE_FILE, str(error)))
    if name.endswith(".service") and not system.WINDOWS:
        everywhere, without_systemd = rejection_reasons(name, file)
        if everywhere:
            found.append(Finding(_option_line(text, "ExecStart"), everywhere))
        elif without_systemd:
            warn(f"the process backend rejects this unit: {without_systemd}")
    for option, problem in _suspicious_options(file):
        found.append(Finding(_option_line(text, option), problem))
    found += _check_activated_unit(name, file, other)
    return sorted(found)


def _suspicious_options(file: UnitFile) -> Iterator[tuple[str, str]]:
    """Yield the options of [X-Fleet] that have no effect, or a surprising one."""
    for option in requirements.unknown_options(file):
        yield option, f"{option}: unknown option in [{SECTION}]"
    for section in dict.fromkeys(option.section for option in file.options):
        if section != SECTION and section.lower() == SECTION.lower():
            yield f"[{section}]", f"[{section}] must be spelled [{SECTION}]"
    fleet = [option for option in file.options if option.section == SECTION]
    commented = [option for option in fleet if _TRAILING_COMMENT.search(option.value)]
    for _, option, value in commented:
        advice = "the comment is read as part of the value; put it on a line of its own"
        yield option, f"{option}={value}: {advice}"
    # Further checks of those lines would only flag the words of the comment.
    file = UnitFile(tuple(option for option in fleet if option not in commented))
    for value in file.values(SECTION, "Global"):
        if not _is_boolean(value):
            yield "Global", f"Global={value}: this value is treated as false; write true or false"
    needs = requirements.read(file)
    for pair in file.values(SECTION, "MachineMetadata"):
        if not pair.startswith('"') and (pair.count("=") != 1 or not all(pair.split("="))):
            yield "MachineMetadata", f"MachineMetadata={pair}: ignored; write KEY=VALUE"
    for peer in needs.peers:
        if not _is_complete(peer):
            yield "MachineOf", f"MachineOf={peer}: not a full unit name; write {peer}.service"
    for option, globs in (("Conflicts", needs.conflicts), ("Replaces", needs.replaces)):
        for glob in globs:
            try:
                translate(glob.pattern)
            except PatternError:
                yield option, f"{option}={glob.pattern}: this pattern cannot match any unit"
                continue
            if not _is_complete(glob.pattern):
                advice = f"write {glob.pattern}.service or {glob.pattern}*"
                yield (
                    option,
                    f"{option}={glob.pattern}: the pattern must match a full unit name; {advice}",
                )


def _is_boolean(value: str) -> bool:
    return value.strip('"').lower() in (*requirements.TRUE_VALUES, "false", "no", "0", "off", "f")


def _is_complete(name: str) -> bool:
    """True if a name or pattern can match a name that includes its type."""
    return name.endswith(("*", "]", "%n")) or name.rpartition(".")[2] in names.TYPES


def _check_activated_unit(
    name: str, file: UnitFile, other: Callable[[str], str | None]
) -> list[Finding]:
    """Check that the service of a timer, socket or path exists and is placed with it."""
    own = names.split(name)
    kind = name.rpartition(".")[2]
    if kind not in _ACTIVATING_TYPES:
        return []
    given = file.values(kind.capitalize(), "Service" if kind == "socket" else "Unit")
    partner = given[-1] if given else f"{own.stem}.service"
    text = other(partner)
    if text is None and own.instance:
        text = other(names.split(partner).template)
    if text is None:
        return [Finding(WHOLE_FILE, f"it starts {partner}, which is not in the same directory")]
    try:
        theirs = requirements.read(unit_file.parse(text), partner)
    except unit_file.UnitFileError:
        return []  # that file has its own findings
    mine = requirements.read(file, name)
    if _are_together(mine, theirs, name, partner):
        return []
    return [
        Finding(
            WHOLE_FILE,
            f"{partner} may be scheduled to another machine; add MachineOf={partner} to "
            f"[{SECTION}]",
        )
    ]


def _are_together(mine: Requirements, theirs: Requirements, name: str, partner: str) -> bool:
    return (
        partner in mine.peers
        or name in theirs.peers
        or theirs.is_global
        or (mine.machine_id != "" and mine.machine_id == theirs.machine_id)
    )


# --- line numbers -----------------------------------------------------------------------


def _option_line(text: str, option: str) -> int:
    pattern = re.escape(option) + ("" if option.startswith("[") else r"\s*=")
    return _matching_line(text, pattern)


def _section_line(text: str) -> int:
    return _matching_line(text, re.escape(f"[{SECTION}]"))


def _matching_line(text: str, pattern: str) -> int:
    found = re.search(rf"^\s*{pattern}", text, re.MULTILINE)
    return text.count("\n", 0, found.end()) + 1 if found else WHOLE_FILE


def parse_systemd_findings(path: str, lines: Sequence[str]) -> list[Finding]:
    """Parse the lines of `systemd-analyze verify` that concern the file itself.

    The others are about this machine, where the unit may never run: a program that is not
    installed, a unit that is not there.
    """
    begins = re.compile(re.escape(path) + r":(\d+): (.+)")
    return [Finding(int(match[1]), match[2]) for line in lines if (match := begins.match(line))]

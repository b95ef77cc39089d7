"""Reads the unit files that arguments name, and decides which of them to submit.

An argument is a path or a name, with or without its type; an instance may come from its template's
file in the same directory. A byte order mark, Windows line endings and trailing spaces do not
change a unit.

The caller creates what `new_files` returns. Invariant: errors are found before anything is created.
"""

import re
from collections.abc import Collection, Sequence
from typing import Final

from kvraft.errors import CallerError
from kvraft.layers.fleet import names, requirements, unit_file
from kvraft.layers.fleet.ctl.driver import DriverError
from kvraft.layers.fleet.model import DesiredState, Fleet, Unit
from kvraft.layers.fleet.unit_file import UnitFile, UnitFileError, parse
from kvraft.lib.quoting import quote
lazy from kvraft.layers.fleet.ctl.context import Context

# A larger unit file is rejected. The limit is generous: real unit files have a few KB.
MAX_BYTES: Final = 1 << 20
_MAX_SHOWN_CHARS: Final = 80  # characters of a bad line

UNCHANGED: Final = "Found same Unit({}) in Registry, nothing to do"

_TRAILING_SPACE: Final = re.compile(r"[ \t\r]+$", re.MULTILINE)

# The states in which `--replace` may replace a unit, by the command's desired state.
_REPLACEABLE: Final = {
    DesiredState.INACTIVE: (DesiredState.INACTIVE,),
    DesiredState.LOADED: (DesiredState.INACTIVE, DesiredState.LOADED),
    DesiredState.LAUNCHED: tuple(DesiredState),
}


class UnitSourceError(CallerError):
    """A file exists but is not a valid unit; `place` is the position, if known."""

    def __init__(self, reason: str, place: str = "") -> None:
        super().__init__(reason)
        self.place = place


def path_of(argument: str) -> str:
    directory, slash, _ = argument.rpartition("/")
    return directory + slash + names.complete(argument)


def template_path(path: str) -> str:
    """Return the path of an instance's template, "" for other units."""
    directory, slash, name = path.rpartition("/")
    parts = names.split(name)
    return directory + slash + parts.template if parts.instance else ""


def read_unit_file(path: str) -> UnitFile | None:
    """Read and parse a unit file; None if it does not exist. Raises UnitSourceError."""
    data = read_bytes(path)
    return None if data is None else parse_content(data, path)


def read_bytes(path: str) -> bytes | None:
    """Return the content of a file, None if there is no file. Raises UnitSourceError."""
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_BYTES + 1)
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise UnitSourceError(f"{path}: {(error.strerror or str(error)).lower()}") from None
    if len(data) > MAX_BYTES:
        raise UnitSourceError(f"{path}: larger than {MAX_BYTES} bytes, the limit for a unit file")
    return data


def parse_content(data: bytes, path: str) -> UnitFile:
    """Decode and parse the content of a unit file. Raises UnitSourceError."""
    text = decode(data, path)
    try:
        return parse(text)
    except UnitFileError as error:
        bad = [*text.split("\n"), ""][error.line - 1]
        raise UnitSourceError(
            str(error), f"{path}:{error.line}: {bad[:_MAX_SHOWN_CHARS]}"
        ) from None


def decode(data: bytes, path: str) -> str:
    """Decode a file, dropping a byte order mark and trailing spaces. Raises UnitSourceError."""
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise UnitSourceError(
            f"invalid UTF-8 at byte {error.start}; save the file as UTF-8", f"{path}:{line}"
        ) from None
    if "\0" in text:
        raise UnitSourceError("the file contains NUL bytes; save it as UTF-8", path)
    return _TRAILING_SPACE.sub("", text)


class SubmissionRejected(CallerError):
    """An argument yields no valid unit; the message is shown to the user."""


def new_files(
    context: Context, arguments: Sequence[str], desired: DesiredState, *, replace: bool
) -> dict[str, UnitFile]:
    """Return the unit files to submit, by name, for a command with this desired state.

    Prints what is left alone. Raises SubmissionRejected, UnitNameError, or DriverError.
    """
    given = {names.complete(argument): argument for argument in arguments}
    fleet = read_with_templates(context, given)
    submission = Submission(fleet, desired, replace=replace)
    files = {name: submission.choose(argument) for name, argument in given.items()}
    for line in submission.warnings:
        context.warn(line)
    for line in submission.notes:
        context.echo(line)
    return {name: file for name, file in files.items() if file is not None}


def read_with_templates(context: Context, units: Collection[str]) -> Fleet:
    """Read the named units and their templates. Raises UnitNameError, or DriverError."""
    for name in units:
        names.check(name)
    templates = (names.split(name).template for name in units)
    queried = list(dict.fromkeys([*units, *filter(None, templates)]))
    try:
        return context.driver.fleet("units", "states", names=queried)
    except DriverError as error:
        raise DriverError(f"error retrieving Unit({queried[0]}) from Registry: {error}") from None


class Submission:
    """Decides what one command submits, given its desired state and `--replace`."""

    def __init__(self, fleet: Fleet, desired: DesiredState, *, replace: bool) -> None:
        self._fleet = fleet
        self._desired = desired
        self._replace = replace
        self.notes: list[str] = []
        """Informational lines, for stdout."""
        self.warnings: list[str] = []

    def choose(self, argument: str) -> UnitFile | None:
        """Return the unit file to submit for an argument; None to keep the fleet's unit.

        Raises SubmissionRejected.
        """
        path = path_of(argument)
        name = names.complete(argument)
        if unit := self._fleet.units.get(name):
            return self._find_replacement(unit, path)
        file = self._find_new_file(name, path)
        self._validate(name, file)
        return file

    def choose_for_roll(self, argument: str) -> UnitFile:
        """Return the content that a unit has after a rolling update. Raises SubmissionRejected.

        Unlike in `choose`, a new instance takes the local template before the submitted one.
        """
        path, name = path_of(argument), names.complete(argument)
        stored = self._fleet.units.get(names.split(name).template)
        if stored and template_path(path) and not self._read_local_file(path, name, "file"):
            local = self._read_local_file(template_path(path), name, "template")
            if local and local.hash != stored.file.hash:
                self._validate(name, local)
                self.warnings.append(
                    f"the submitted template {stored.name} keeps its old content, which start uses "
                    f"for new instances; to update it: "
                    f"fleetctl submit --replace {template_path(path)}"
                )
                return local
        return self.choose(argument) or self._fleet.units[name].file

    def _find_new_file(self, name: str, path: str) -> UnitFile:
        """Find the file, or the template, of a unit that the fleet does not have."""
        if file := self._read_local_file(path, name, "file"):
            return file
        if not (template_file := template_path(path)):
            raise SubmissionRejected(f"unable to find Unit({name}) in Registry or on filesystem")
        template = names.split(name).template
        if unit := self._fleet.units.get(template):
            return unit.file
        if file := self._read_local_file(template_file, name, "template"):
            return file
        raise SubmissionRejected(
            f"failed getting Unit({name}) from template: "
            f"unable to find template Unit({template}) in Registry or on filesystem"
        )

    def _find_replacement(self, unit: Unit, path: str) -> UnitFile | None:
        """Return the new content for an existing unit; None to keep the current one."""
        name = unit.name
        try:
            file = self._read_local_file(path, name, "file")
            if file is None and (template_file := template_path(path)):
                file = self._read_local_file(template_file, name, "template")
        except SubmissionRejected:
            if self._replace:
                raise
            # Treat an unreadable file as empty, so that it differs from the unit in the registry.
            file = UnitFile(())
        if not self._replace:
            if file is not None and file.hash != unit.file.hash:
                self.warnings.append(
                    f"WARNING: Unit {name} in registry differs from local unit file {path}. "
                    "Add --replace to override."
                )
            return None
        if file is None:
            raise SubmissionRejected(f"unable to find Unit({name}) on filesystem")
        if file.hash == unit.file.hash:
            self.notes.append(UNCHANGED.format(name))
            return None
        state = self._fleet.current_state(unit) or unit.desired
        if state not in _REPLACEABLE[self._desired]:
            self.warnings.append(
                f"Warning: can not replace Unit({name}) in state '{state}', "
                "use the appropriate command"
            )
            return None
        self._validate(name, file)
        return file

    def _read_local_file(self, path: str, name: str, kind: str) -> UnitFile | None:
        try:
            return read_unit_file(path)
        except UnitSourceError as error:
            place = f"\n{error.place}" if error.place else ""
            raise SubmissionRejected(
                f"failed getting Unit({name}) from {kind}: {error}{place}"
            ) from None

    def _validate(self, name: str, file: UnitFile) -> None:
        """Reject what every fleet would reject."""
        if self._desired is not DesiredState.INACTIVE and names.split(name).is_template:
            raise SubmissionRejected(f"cannot activate template {quote(name)}")
        try:
            requirements.check(file)
            unit_file.check(file)
        except CallerError as error:
            raise SubmissionRejected(str(error)) from None
        self.warnings += [
            f"WARNING: Unit {name}: unrecognized requirement in [X-Fleet] section: {quote(option)}"
            for option in requirements.unknown_options(file)
        ]

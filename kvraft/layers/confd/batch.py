"""The new files of a group: staged next to their destinations, checked, and then renamed.

Used by `update.py`. However a run ends, each destination has its old or its new content, and no
staged file remains. In a `reload_group`, one failed file blocks all changes; otherwise the other
files are replaced, and `errors` has the reason. A skipped key never blocks other changes.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final, NamedTuple

from kvraft.errors import KvraftError
from kvraft.layers.confd.backends.listing import Listing, without_prefix
from kvraft.layers.confd.errors import RETRY_S, KeySkipped, RunError, retry_delay_s
from kvraft.layers.confd.functions.keys import Keys
from kvraft.layers.confd.logger import log
from kvraft.layers.confd.renderer import Renderer
from kvraft.layers.confd.resource import (
    NAME_FIELD,
    Group,
    Resource,
    dest_for_key,
    matching_keys,
    variables_of,
)
from kvraft.layers.confd.staged_file import Manifest, StagedFile, is_current
from kvraft.lib.atomic_file import AtomicFile
from kvraft.lib.quoting import quote

# A batch joins at most this many of its errors into one message, so that the log stays readable.
MAX_SHOWN_ERRORS: Final = 10


class Change(NamedTuple):
    """A file to replace with its staged version, or to remove if `stage` is None."""

    resource: Resource
    dest: str
    differences: list[str]
    stage: StagedFile | None = None
    name: str = ""
    """With `each`: the name of its key."""

    def replace(self) -> None:
        """Rename the staged file, if any, to the destination. Raises FileError."""
        if self.stage:
            self.stage.replace()


class Batch(ExitStack):
    """The changes that bring the files of some resources up to date with their keys."""

    def __init__(self, group: Group, keep_stage_files: bool) -> None:
        super().__init__()
        self._keep_stage_files = keep_stage_files
        self._manifests: list[Manifest] = []
        # What each destination is written for, so that no two keys or resources share one.
        self._owners = {each.dest: each.file for each in group}
        self.changes: list[Change] = []
        self.errors: list[KvraftError] = []

    def add(self, resource: Resource, listing: Listing) -> None:
        """Render all files of a resource. Raises KvraftError if it is in a group."""
        with self._collecting_errors(resource):
            values = without_prefix(listing.values, resource.prefix)
            resource.require_min_keys(values)
            if resource.each:
                self._add_each(resource, matching_keys(resource.each, values), Keys(values))
            else:
                self._stage(resource, resource.dest, Renderer(resource.src, Keys(values)).render())

    def try_each(self, act: Callable[[Change], object], may_fail: bool = False) -> None:
        """Call `act` with each change, and drop those for which it raises a KvraftError."""
        changes, self.changes = self.changes, []
        for each in changes:
            with self._collecting_errors(each.resource, may_fail):
                act(each)
                self.changes.append(each)

    def apply(self) -> None:
        """Update the manifests, then replace the files. Raises FileError only before replacing."""
        for manifest in self._manifests:
            manifest.update({each.dest for each in self.changes if each.stage})
        self.try_each(Change.replace, may_fail=True)

    def raise_errors(self) -> None:
        """Raise all errors as one."""
        if len(self.errors) > 1:
            errors = sorted(self.errors, key=lambda each: isinstance(each, KeySkipped))
            kind = KeySkipped if isinstance(errors[0], KeySkipped) else RunError
            retry_s = min(filter(None, map(retry_delay_s, errors)), default=None)
            raise kind("; ".join(map(str, errors[:MAX_SHOWN_ERRORS])), retry_s)
        if self.errors:
            raise self.errors[0]

    def _add_each(self, resource: Resource, matches: list[str], keys: Keys) -> None:
        manifest, guard = Manifest(resource.dest), None
        if matches:
            # Stage files are named after the pattern, so the next run finds those of a killed
            # one, whatever keys there are. Spaces would split `{{.src}}` in a shell command.
            guard = self.enter_context(AtomicFile(NAME_FIELD.sub("{{.name}}", resource.dest)))
        else:
            log.warning("%s: no key matches %s", resource.file, resource.each)
        renderer = Renderer(resource.src, keys)
        for key in matches:
            with self._collecting_errors(resource):
                dest, variables = self._claim(key, resource, manifest), variables_of(key)
                data = renderer.render(variables)
                self._stage(resource, dest, data, guard, variables["name"])
        if resource.prune:
            manifest.gone = manifest.old - self._owners.keys()
            for dest in sorted(manifest.gone):
                self.changes.append(Change(resource, dest, [f"the key of {dest} was deleted"]))
        self._manifests.append(manifest)

    def _claim(self, key: str, resource: Resource, manifest: Manifest) -> str:
        """Reserve the file of a key, and return its path. Raises KeySkipped."""
        dest = dest_for_key(key, resource.dest)
        if dest in self._owners:
            clash = f"{dest} is already written for {self._owners[dest]}"
            raise KeySkipped(f"skipping the key {quote(key)}: {clash}; rename one of the keys")
        if dest not in manifest.old and os.path.lexists(dest):
            # Retry, since no key changes when the operator moves that file away.
            raise KeySkipped(
                f"skipping the key {quote(key)}: {dest} was not created by this resource; move "
                "the file away",
                RETRY_S,
            )
        self._owners[dest] = f"the key {quote(key)} of {resource.file}"
        manifest.new.add(dest)
        return dest

    def _stage(
        self,
        resource: Resource,
        dest: str,
        data: bytes,
        guard: AtomicFile | None = None,
        name: str = "",
    ) -> None:
        wanted = data, resource.mode, resource.uid, resource.gid
        # With `each`, most files are unchanged, and staging one costs more than rendering it.
        if guard and not self._keep_stage_files and is_current(dest, *wanted, guard.path):
            log.debug("Target config %s in sync", dest)
            return
        with ExitStack() as own:
            stage = own.enter_context(StagedFile(dest, self._keep_stage_files, guard))
            stage.fill(*wanted)
            if differences := stage.differences():
                if guard:
                    stage.close()
                else:
                    stage.reopen_read_only()
                self.changes.append(Change(resource, dest, differences, stage, name))
                self.push(own.pop_all())
            else:
                log.debug("Target config %s in sync", dest)

    @contextmanager
    def _collecting_errors(self, resource: Resource, may_fail: bool = False) -> Iterator[None]:
        """Add an error to `errors` and continue with the other files; in a group, raise it."""
        try:
            yield
        except KvraftError as error:
            if resource.reload_group and not (may_fail or isinstance(error, KeySkipped)):
                raise
            self.errors.append(error)

"""What `-diff` and `-explain` print."""

import difflib
import os
import posixpath
import re
import subprocess
from collections.abc import Iterable, Mapping
from typing import Final

from kvraft.client.errors import KeyNotFound
from kvraft.errors import CallerError, KvraftError
from kvraft.layers.confd.backends.listing import Backend, without_prefix
from kvraft.layers.confd.functions.keys import Keys
from kvraft.layers.confd.renderer import Renderer
from kvraft.layers.confd.resource import Resource, dest_for_key, matching_keys, variables_of
from kvraft.lib.quoting import escape_controls

_MISSING_KEY: Final = re.compile(r"key does not exist: (.*)")


def diff_files(present: str, new: str) -> str:
    """Return a unified diff between the file `present`, which may not exist, and `new`.

    Raises CallerError. This runs diff(1), because `difflib` takes quadratic time for similar
    blocks, and marks unchanged lines among them.
    """
    old = present if os.path.exists(present) else os.devnull
    command = ["diff", "-a", "-u", "-L", present, "-L", f"{present} (new)", "--", old, new]
    try:
        done = subprocess.run(
            command, check=False, capture_output=True, env=os.environ | {"LC_ALL": "C"}
        )
    except OSError as error:
        raise CallerError(f"-diff cannot run the program diff: {error.strerror}") from None
    if done.returncode not in (0, 1):
        reason = done.stderr.decode(errors="replace").strip() or f"status {done.returncode}"
        raise CallerError(f"-diff cannot compare {present}: {reason}")
    return escape_controls(done.stdout.decode(errors="replace"))


def explain(resource: Resource, backend: Backend) -> tuple[str, bool]:
    """Report the keys that the template sees and lacks, and whether it can be rendered."""
    values: dict[str, str] = {}
    text = [f"{resource.file}: {resource.src} renders {resource.dest}\n"]
    complete = True
    for key in resource.store_keys:
        try:
            values |= backend.read([key]).values
        except KeyNotFound as error:
            complete = complete and resource.may_lack(key)
            text.append(f"  {error}{_hint(key, _nearby_keys(key, backend))}\n")
    seen = without_prefix(values, resource.prefix)
    text += [f"  {key}\n" for key in sorted(seen)]
    if complete:
        problem = _render_error(resource, seen)
        complete = not problem
        text.append(problem)
    return escape_controls("".join(text)), complete


def _render_error(resource: Resource, values: Mapping[str, str]) -> str:
    """Explain why the template cannot be rendered with these keys; empty if it can."""
    try:
        resource.require_min_keys(values)
        renderer = Renderer(resource.src, Keys(values))
        if resource.each:
            for key in matching_keys(resource.each, values):
                dest_for_key(key, resource.dest)
                renderer.render(variables_of(key))
        else:
            renderer.render()
    except KvraftError as error:
        missing = _MISSING_KEY.search(str(error))
        return f"  {error}{_hint(missing[1], values) if missing else ''}\n"
    return ""


def _nearby_keys(key: str, backend: Backend) -> list[str]:
    """List the paths under the nearest existing directory above a missing key."""
    while key != "/":
        key = posixpath.dirname(key)
        try:
            below = backend.read([key]).values
        except KeyNotFound:
            continue
        # The missing key may also be a misspelt directory.
        return [name for path in below for name in _path_and_ancestors(path)]
    return []


def _path_and_ancestors(path: str) -> Iterable[str]:
    while path != "/":
        yield path
        path = posixpath.dirname(path)


def _hint(missing: str, names: Iterable[str]) -> str:
    near = difflib.get_close_matches(missing, set(names), n=1)
    return f"; did you mean {near[0]}?" if near else ""

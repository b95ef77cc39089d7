"""The builds of this checkout: plain, compiled and the archive; and which one a member runs."""

import os
import re
import sys
from pathlib import Path
from typing import Final

from jepsen_like.cluster.members import Member
from jepsen_like.cluster.released import PACKAGES, ROOT

PLAIN: Final = "plain"
COMPILED: Final = "compiled"
ARCHIVE: Final = "archive"
"""The compiled build on the Python and the libraries that the packages ship."""
CHOICES: Final = (ARCHIVE, COMPILED, PLAIN)
COMPILED_TREE: Final = Path("build/compiled")
ARCHIVE_PYTHON: Final = ROOT / "build/archive/kvraft/python/bin/python3"
ARCHIVE_GRPC: Final = ROOT / "build/archive/grpcio"
"""The harness's v3 client library, for that Python."""
_REPORTED: Final = re.compile(rb'^kvraft_info\{.*\bbuild="(\w+)"', re.MULTILINE)


def missing_compiled(root: Path = ROOT) -> str:
    """The reason why the compiled build cannot be used; empty if it is current."""
    stamp = root / COMPILED_TREE / ".ready"
    if not stamp.exists():
        return f"there is no compiled build in {COMPILED_TREE}"
    sources = [path for package in PACKAGES for path in (root / package).rglob("*.py")]
    newest = max(root / "setup.py", *sources, key=os.path.getmtime)
    if os.path.getmtime(newest) > os.path.getmtime(stamp):
        return f"the compiled build in {COMPILED_TREE} is older than {newest.relative_to(root)}"
    return ""


def choose(requested: str | None) -> str | None:
    """The members' build; None if the requested one is unavailable. Prints the reason."""
    if requested == PLAIN:
        return requested
    if requested == ARCHIVE:
        return _enter_archive()
    reason = missing_compiled()
    if not reason:
        return COMPILED
    if requested:
        print(f"{reason}; run `make jepsen` to build it, or use --build plain", file=sys.stderr)
        return None
    print(f"{reason}, so the plain build runs; `make jepsen` builds and tests the compiled one")
    return PLAIN


def _enter_archive() -> str | None:
    """Restart this command on the archive's Python, so that all its children run on that too."""
    if _is_on_archive():
        return ARCHIVE
    if not (ARCHIVE_PYTHON.exists() and ARCHIVE_GRPC.exists()):
        print("the archive is not set up; run `make archive-harness`", file=sys.stderr)
        return None
    command = [str(ARCHIVE_PYTHON), "-m", "jepsen_like", *sys.argv[1:]]
    sys.stdout.flush()
    os.execve(ARCHIVE_PYTHON, command, os.environ | environment(ARCHIVE))


def _is_on_archive() -> bool:
    return Path(sys.executable).resolve() == ARCHIVE_PYTHON.resolve()


def environment(build: str) -> dict[str, str]:
    """The variables that make Python import this build, whatever its working directory is."""
    paths = [ROOT]
    if build == COMPILED:
        paths.insert(0, ROOT / COMPILED_TREE)
    elif build == ARCHIVE:
        paths[:0] = ARCHIVE_PYTHON.parents[1].glob("lib/python3.*/site-packages")
        paths.append(ARCHIVE_GRPC)
    return {"PYTHONSAFEPATH": "1", "PYTHONPATH": os.pathsep.join(map(str, paths))}


def verify(member: Member, build: str) -> None:
    """Raise RuntimeError unless the running member reports this build in its metrics."""
    match = _REPORTED.search(member.call("GET", "/metrics").body)
    reported = match[1].decode() if match else "unknown"
    if reported != (COMPILED if build == ARCHIVE else build):
        raise RuntimeError(f"{member.name} reports build {reported!r}, expected {build!r}")

"""The modules that setup.py compiles. `python -m tests.support.compiled` prints their tests."""

import os
import runpy
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType
from typing import Any
from unittest.mock import patch

import pytest

from kvraft.lib.versions import BUILD
from tests.support.touched import ROOT, mirror_of

COMPILED = BUILD == "compiled"
# `make handlers` measures on the plain build, and must skip the same tests.
GUARDED = COMPILED or "AS_IF_COMPILED" in os.environ
REPLACES_COMPILED = "it replaces a part of a compiled module"

# These use many compiled modules together, or check the build itself.
WHOLE_BUILD = (
    "tests/embedded/test_odd_values.py",
    "tests/server/webui/test_search_routes.py",
    "tests/server/webui/test_v3.py",
    "tests/system/conformance/test_admin.py",
    "tests/system/conformance/test_keys.py",
    "tests/system/conformance/test_v3.py",
    "tests/system/garbage/test_routes.py",
    "tests/system/integration/test_smoke.py",
    "tests/system/integration/test_snapshot_transfer.py",
    "tests/system/packaging/test_compiled.py",
    "tests/tools/admin/test_etcd_export.py",
    "tests/tools/admin/test_etcd_v3.py",
)


@cache
def setup_script() -> dict[str, Any]:
    """The names that setup.py defines."""
    with patch("setuptools.setup"), patch.dict(os.environ, KVRAFT_COMPILED=""):
        return runpy.run_path(str(ROOT / "setup.py"))


@cache
def compiled_paths() -> list[str]:
    return setup_script()["compiled_paths"]()


def tests_of_compiled_modules() -> list[str]:
    """All tests of each module's package, without those of its subpackages."""
    packages = {mirror_of(Path(path)) for path in compiled_paths()}
    files = [path for package in packages for path in (ROOT / package).glob("test_*.py")]
    return sorted({*WHOLE_BUILD, *(str(path.relative_to(ROOT)) for path in files)})


def is_compiled(target: object) -> bool:
    """Whether this is a compiled module, one of its classes, or an instance of such a class."""
    if isinstance(target, ModuleType):
        name = target.__name__
    else:
        name = (target if isinstance(target, type) else type(target)).__module__
    return GUARDED and f"{name.replace('.', '/')}.py" in compiled_paths()


class GuardedMonkeyPatch(pytest.MonkeyPatch):
    """Skips a test that replaces a part of compiled code, which would keep using the original."""

    def setattr(self, target, *arguments, **options):
        owner = resolve_name(target.rpartition(".")[0]) if isinstance(target, str) else target
        if is_compiled(owner):
            pytest.skip(REPLACES_COMPILED)
        super().setattr(target, *arguments, **options)


def shorten(monkeypatch: pytest.MonkeyPatch, module: ModuleType, name: str, value: float) -> None:
    """Lower a delay or size only to save time: the test must also pass with the original value."""
    pytest.MonkeyPatch.setattr(monkeypatch, module, name, value)


if __name__ == "__main__":
    print(*tests_of_compiled_modules())

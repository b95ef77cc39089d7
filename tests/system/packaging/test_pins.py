"""The versions in constraints.txt and setup.cfg install on the systems that kvraft supports."""

import ast
import configparser
import re
import runpy
import sys
from importlib import import_module, metadata
from pathlib import Path
from typing import Final

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

ROOT: Final = Path(__file__).parents[3]
SETUP: Final = (ROOT / "setup.cfg").read_text()
PYTHON: Final = (ROOT / ".python-version").read_text().strip()


def requirements(text: str) -> list[Requirement]:
    return [Requirement(line) for line in text.splitlines() if line and not line.startswith("#")]


def pins() -> dict[str, Requirement]:
    pinned = requirements((ROOT / "constraints.txt").read_text())
    return {canonicalize_name(pin.name): pin for pin in pinned}


@pytest.mark.parametrize(
    ("file", "pattern"),
    [
        ("setup.cfg", r"(?:Python :: |python_requires = >=)(3\.\d+)"),
        ("setup.py", r"MINIMUM_PYTHON.*\((3, \d+)"),
        ("Makefile", r"(?:version_info < \(|[Pp]ython ?)(3(?:\.|, )\d+)"),
        ("packaging/archive/conda.lock", r" python (3\.\d+)"),
        ("packaging/docker/Dockerfile", r"python:(3\.\d+)"),
    ],
)
def test_the_build_uses_one_python(file: str, pattern: str) -> None:
    named = re.findall(pattern, (ROOT / file).read_text())
    assert {version.replace(", ", ".") for version in named} == {PYTHON}


def test_setup_tells_an_old_python_which_one_is_required(monkeypatch: pytest.MonkeyPatch) -> None:
    tree = ast.parse((ROOT / "setup.py").read_text(), feature_version=(3, 9))
    assert not any(getattr(node, "is_lazy", False) for node in ast.walk(tree))
    message = f"kvraft needs Python {PYTHON} or newer, but found Python 3.14.8"
    import_module("setuptools.command.build_ext")  # it must see the true version
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, 14, 8, "final", 0))
        with pytest.raises(SystemExit, match=message):
            runpy.run_path(str(ROOT / "setup.py"))


def test_pins_accept_the_first_release_of_the_supported_python() -> None:
    """A distribution stays at one patch release, so a pin must not need a later one."""
    pinned = pins()
    # Only the metadata of installed versions is available without a network.
    needs = {
        name: SpecifierSet(installed.metadata.get("Requires-Python", ""))
        for installed in metadata.distributions()
        if (name := canonicalize_name(installed.name)) in pinned
        and installed.version in pinned[name].specifier
    }
    assert "pytest" in needs
    assert not {name: str(need) for name, need in needs.items() if f"{PYTHON}.0" not in need}


def test_the_tools_that_build_packages_are_pinned() -> None:
    assert pins().keys() >= {"auditwheel", "build", "mypy", "patchelf", "py-rattler", "setuptools"}


@pytest.mark.parametrize(
    ("name", "version"),
    [
        ("bcrypt", "4.3.0"),  # passlib fails with version 5
        ("cryptography", "46.0.0"),  # pyOpenSSL 26.0.0 accepts only version 46
    ],
)
def test_minimums_accept_the_versions_that_other_packages_need(name: str, version: str) -> None:
    config = configparser.ConfigParser()
    config.read_string(SETUP)
    required = requirements(config["options"]["install_requires"])
    assert {version in one.specifier for one in required if one.name == name} == {True}

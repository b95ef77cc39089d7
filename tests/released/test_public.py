"""Every module, name, parameter and command that a release made public still works."""

import re
import subprocess
import sys
from importlib import import_module
from importlib.metadata import distribution
from pathlib import Path

import pytest

from tests.released.publicnames import attributes, parameters

LINES = (Path(__file__).parent / "public.txt").read_text().splitlines()


def starting_with(prefix):
    return [line.removeprefix(prefix) for line in LINES if line.startswith(prefix)]


def accepts(current, released):
    """Whether each call that fits the released parameters fits the current ones."""
    new, old = (re.findall(r"[\w*]+=?", text) for text in (current, released))
    positional = [word.rstrip("=") for word in old[: old.index("*") if "*" in old else None]]
    return (
        [word.rstrip("=") for word in new[: len(positional)]] == positional
        and all(word in new or f"{word}=" in new for word in old if word != "*")
        and all(word in old for word in new if word[-1] not in "=*")
    )


def problem(line):
    path, name, attribute, released = re.fullmatch(r"([\w.]+):?(\w*)\.?(\w*)(.*)", line).groups()
    try:
        value = import_module(path)
        value = getattr(value, name) if name else value
    except (ImportError, AttributeError) as error:
        return f"{line}: {error}"
    if attribute:
        if not hasattr(value, attribute) and attribute not in attributes(value):
            return f"{line}: is gone"
        value = getattr(value, attribute, None)
    if released and not accepts(parameters(value), released):
        return f"{line}: is now {parameters(value)}"
    return None


def test_released_names_keep_working():
    names = [line for line in LINES if line.startswith("kvraft")]
    assert len(names) > 600
    assert [found for line in names if (found := problem(line))] == []


@pytest.mark.parametrize(
    "line",
    [
        "kvraft.testing.gone",
        "kvraft:Gone",
        "kvraft:Client.gone",
        "kvraft:Client.set(value, key)",
        "kvraft:Client.set(key)",
        "kvraft:Client.set(key=, value)",
        "kvraft:Client.set(key, value, *, gone=)",
    ],
)
def test_removed_name_or_incompatible_signature_is_detected(line):
    assert problem(line)


@pytest.mark.parametrize("name", starting_with("command "))
def test_released_commands_are_installed(name):
    assert callable(
        distribution("kvraft").entry_points.select(group="console_scripts")[name].load()
    )


@pytest.mark.parametrize("module", starting_with("python -m "))
def test_released_modules_run(module):
    words = [sys.executable, "-W", "error", "-m", module, "--help"]
    ran = subprocess.run(words, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    assert "usage" in (ran.stdout + ran.stderr).lower()


def test_the_version_is_the_newest_in_the_changelog():
    changelog = (Path(__file__).parents[2] / "CHANGELOG.md").read_text()
    numbers = re.findall(r"^## (\S+)", changelog, re.MULTILINE)
    assert numbers[0] == import_module("kvraft").__version__
    assert numbers[-16:] == [f"0.{minor}.0" for minor in range(16, 0, -1)]

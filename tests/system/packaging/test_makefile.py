"""The steps that make takes by itself, as `make -n` tells."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[3]

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="there is no make here")


def test_a_copy_of_the_sources_is_replaced_by_the_sources(tmp_path: Path) -> None:
    """`pip install '.[confd]'` puts one into the environment that `make run` uses."""

    def installs(target: str) -> bool:
        command = ["make", "-n", "-f", ROOT / "Makefile", target]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
        return "--- installing kvraft" in done.stdout

    for name in ("setup.cfg", "pyproject.toml", "constraints.txt"):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (1, 1))
    packages = tmp_path / ".venv" / "lib" / "python3.11" / "site-packages"
    packages.mkdir(parents=True)
    for name in (".kvraft", ".ready"):
        (tmp_path / ".venv" / name).touch()
        os.utime(tmp_path / ".venv" / name, (2, 2))
    targets = ("run", "fmt")
    assert [installs(target) for target in targets] == [False, False]
    (packages / "kvraft").mkdir()
    assert [installs(target) for target in targets] == [True, True]

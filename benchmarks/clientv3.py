"""Builds Go programs that use etcd's client, from Debian's packages and without a network."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

from benchmarks.runner import MissingProgram

GOPATH: Final = Path("/usr/share/gocode")
MISSING: Final = (
    "Go or etcd's clientv3 is missing; on Debian: apt-get install golang-go golang-etcd-server-dev"
)


def is_installed() -> bool:
    return bool(shutil.which("go")) and (GOPATH / "src/go.etcd.io/etcd/clientv3").exists()


def build(source: Path, directory: Path) -> Path:
    """Return the program, which is written to the directory. Raises MissingProgram."""
    if not is_installed():
        raise MissingProgram(MISSING)
    program = directory / source.stem
    environment = {**os.environ, "GOPATH": str(GOPATH), "GO111MODULE": "off"}
    subprocess.run(["go", "build", "-o", program, source], env=environment, check=True)
    return program

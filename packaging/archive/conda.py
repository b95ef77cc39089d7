"""Unpacks CPython and its libraries from conda-forge, as `conda.lock` pins them.

    conda.py unpack PREFIX LICENSES    for this machine's architecture
    conda.py upgrade                   pin the newest builds for all architectures

`build.py` runs this in an environment that has py-rattler.
"""

import asyncio
import json
import platform
import re
import shutil
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import rattler
from rattler.exceptions import SolverError
from rattler.package_streaming import download_and_extract

LOCK: Final = Path(__file__).with_name("conda.lock")
CHANNEL: Final = rattler.Channel("conda-forge")
SUBDIRS: Final = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
# The build string excludes the free-threaded and the debug build.
PYTHON: Final = "python 3.15.* *_cp315"
# The long-term branch, supported until April 2030. Other branches get fixes for about a year.
OPENSSL: Final = "openssl 3.5.*"
# The oldest supported system, RHEL 8.
HOST: Final = {"__glibc": "2.28", "__linux": "4.18", "__unix": "0"}
# CPython's other dependencies serve modules that `build.py` removes.
PACKAGES: Final = "python openssl bzip2 libexpat libffi liblzma libmpdec libzlib".split()
# pyroute2 imports sqlite3. CPython's package requires the newest SQLite, which may exist only with
# 40 MB of ICU, so SQLite is solved separately. `build.py` checks that the two work together.
SQLITE: Final = "libsqlite"
NO_ICU: Final = "icu <0"
# Only their licenses are used: the wheels from PyPI contain this code, but not all its licenses.
LICENSES_ONLY: Final = ("bcrypt", "cryptography", "libuv", "yaml", "zlib-ng")
# Replaces the installation prefix in all files. OpenSSL loads its configuration, modules and CAs
# from there, so no user may be able to create it. Debian reserves this name for that purpose.
NO_PREFIX: Final = b"/nonexistent"
HEADER: Final = """\
# The packages from conda-forge that the archive and the Debian package contain, or
# whose licenses they contain.
# `make upgrade` writes this file. Columns: platform, name, version, build, SHA-256.
"""


async def upgrade() -> None:
    host = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in HOST.items()
    ]

    async def pins(
        subdir: str, specs: Sequence[str], names: Sequence[str], *constraints: str
    ) -> list[str]:
        solution = await rattler.solve(
            [CHANNEL],
            specs,
            platforms=[subdir, "noarch"],
            virtual_packages=host,
            constraints=constraints,
        )
        records = {record.name.normalized: record for record in solution}
        found = [(name, records[name]) for name in names]
        return [f"{subdir} {name} {x.version} {x.build} {x.sha256.hex()}\n" for name, x in found]

    lines = []
    for subdir in SUBDIRS.values():
        try:
            lines += await pins(subdir, [PYTHON, OPENSSL], PACKAGES)
        except SolverError:
            # A mirror may lack that branch for one architecture, which must not block the other.
            lines += await pins(subdir, [PYTHON], PACKAGES)
            print(
                f"warning: {OPENSSL} does not resolve for {subdir}, so another branch is pinned;"
                " run `make upgrade` with all of conda-forge before you build for that platform"
            )
        lines += await pins(subdir, [SQLITE], [SQLITE], NO_ICU)
    lines += await pins(SUBDIRS["x86_64"], LICENSES_ONLY, LICENSES_ONLY)
    LOCK.write_text(HEADER + "".join(lines))


async def unpack(prefix: Path, licenses: Path) -> None:
    """Unpack all packages into `prefix`, and their licenses into `licenses`."""
    client = rattler.Client()
    pins = [line.split() for line in LOCK.read_text().splitlines() if not line.startswith("#")]
    for subdir, name, version, build, checksum in pins:
        if subdir != SUBDIRS[platform.machine()] and name not in LICENSES_ONLY:
            continue
        file = f"{name}-{version}-{build}.conda"
        with tempfile.TemporaryDirectory(dir=prefix.parent) as directory:
            package = Path(directory, name)
            url = f"{CHANNEL.base_url.rstrip('/')}/{subdir}/{file}"
            found, _ = await download_and_extract(client, url, package)
            if found.hex() != checksum:
                sys.exit(f"cannot use {file}: its SHA-256 is not the one in {LOCK.name}")
            copy_licenses(package / "info", licenses / f"{name}-{version}")
            if name not in LICENSES_ONLY:
                replace_prefix(package)
                shutil.rmtree(package / "info")
                shutil.copytree(package, prefix, symlinks=True, dirs_exist_ok=True)


def replace_prefix(package: Path) -> None:
    """Replace the placeholder that a conda package has wherever it names its own location."""
    for entry in json.loads((package / "info/paths.json").read_text())["paths"]:
        if not (placeholder := entry.get("prefix_placeholder", "").encode()):
            continue
        file = package / entry["_path"]
        # In a binary, each string is padded to its old length, so that no offset changes.
        padding = b"\0" if entry["file_mode"] == "binary" else b""
        parts = re.split(b"(%s[^\0]*)" % re.escape(placeholder), file.read_bytes())
        for number in range(1, len(parts), 2):
            new = parts[number].replace(placeholder, NO_PREFIX)
            parts[number] = new + padding * (len(parts[number]) - len(new))
        file.write_bytes(b"".join(parts))


def copy_licenses(info: Path, target: Path) -> None:
    if (info / "licenses").is_dir():
        shutil.copytree(info / "licenses", target)
    else:  # SQLite is in the public domain, and its package has no license file
        target.mkdir(parents=True)
        name = json.loads((info / "index.json").read_text())["license"]
        (target / "LICENSE").write_text(f"SPDX-License-Identifier: {name}\n")


if __name__ == "__main__":
    asyncio.run(upgrade() if sys.argv[1] == "upgrade" else unpack(*map(Path, sys.argv[2:])))

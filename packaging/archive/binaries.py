"""Checks that the binaries of a tree need nothing from the host that a supported Linux lacks."""

import os
import re
import subprocess
from pathlib import Path
from typing import Final

# That of RHEL 8. The wheels of the dependencies are selected by the same number.
GLIBC: Final = (2, 28)
# The C library and GCC's runtime libraries, which wheels may expect on every host (PEP 600).
HOST_LIBRARY: Final = re.compile(r"(ld-linux.*|lib(c|m|dl|pthread|rt|util|gcc_s|stdc\+\+))\.so\.\d")


def find(tree: Path) -> list[Path]:
    """Return all executables and shared libraries below `tree`."""

    def is_binary(path: Path) -> bool:
        with path.open("rb") as file:
            return file.read(4) == b"\x7fELF"

    files = (path for path in tree.rglob("*") if path.is_file() and not path.is_symlink())
    return sorted(filter(is_binary, files))


def _headers(binary: Path) -> str:
    command = ("objdump", "--private-headers", binary)
    return subprocess.check_output(command, text=True, env=os.environ | {"LC_ALL": "C"})


def needed(binary: Path) -> list[str]:
    """Return the names of the libraries that a binary is linked with."""
    return re.findall(r"^ +NEEDED +(\S+)$", _headers(binary), re.MULTILINE)


def problems(tree: Path) -> list[str]:
    """Return one line for each reason why a binary would not run on every supported host."""
    shipped = {path.name for path in tree.rglob("*.so*")}
    found = []
    for binary in find(tree):
        name, headers = binary.relative_to(tree), _headers(binary)
        for version in re.findall(r" GLIBC_(\S+)$", headers, re.MULTILINE):
            # A version without a number, such as GLIBC_ABI_DT_RELR, is a recent one.
            if not version[0].isdigit() or tuple(map(int, version.split("."))) > GLIBC:
                found.append(f"{name} needs glibc {version}")
        for library in needed(binary):
            if library not in shipped and not HOST_LIBRARY.fullmatch(library):
                found.append(f"{name} needs {library}")
        for paths in re.findall(r"^ +R(?:UN)?PATH +(.*)$", headers, re.MULTILINE):
            outside = [path for path in paths.split(":") if not path.startswith("$ORIGIN")]
            found += [f"{name} loads libraries from {path!r}" for path in outside]
    return found

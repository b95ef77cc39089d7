"""The addresses of a host: `$private_ipv4` and the like in a document, and /etc/environment.

Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

ENVIRONMENT_FILE: Final = "/etc/environment"
# The name in a document, and the variable with its value, here and in /etc/environment.
ADDRESSES: Final = {
    "public_ipv4": "COREOS_PUBLIC_IPV4",
    "private_ipv4": "COREOS_PRIVATE_IPV4",
    "public_ipv6": "COREOS_PUBLIC_IPV6",
    "private_ipv6": "COREOS_PRIVATE_IPV6",
}
_NAME: Final = re.compile(rf"(?<!\\)\$({'|'.join(ADDRESSES)})")
_COMMENT: Final = re.compile(r"(^|\s)#.*")
_ASSIGNMENT: Final = re.compile(r"(\w+)=", re.ASCII)


def substitute(text: str, environ: Mapping[str, str]) -> str:
    """Insert the addresses. An unknown one is empty, and `\\$` stands for a dollar.

    A name right after another one is not replaced: coreos-cloudinit did the same, and documents
    may rely on it.
    """
    for name, variable in ADDRESSES.items():
        value = environ.get(variable, "")
        safe = value.replace("\\", r"\\")
        text = re.sub(rf"(^|[^\\])\${name}", rf"\g<1>{safe}", text)
        text = text.replace(f"\\${name}", f"${name}")
    return text


def without_value(text: str, environ: Mapping[str, str]) -> Iterator[tuple[int, str]]:
    """The variables in a document that have no value, each with its first line."""
    left = {name for name, variable in ADDRESSES.items() if not environ.get(variable)}
    for number, line in enumerate(text.split("\n"), 1):
        if "$" in line:
            for name in _NAME.findall(_COMMENT.sub("", line)):
                if name in left:
                    left.remove(name)
                    yield number, name


def with_value(environ: Mapping[str, str]) -> dict[str, str]:
    """The variables that have a value, as in /etc/environment."""
    return {name: environ[name] for name in ADDRESSES.values() if environ.get(name)}


def updated(content: str, values: Mapping[str, str]) -> str:
    """Set values in a file of assignments: in their lines, or sorted at the end."""
    if not values:
        return content
    left = dict(values)
    lines = []
    for line in content.splitlines():
        found = _ASSIGNMENT.match(line)
        name = found[1] if found else ""
        lines.append(f"{name}={left.pop(name)}" if name in left else line)
    lines += [f"{name}={left[name]}" for name in sorted(left)]
    return "".join(f"{line}\n" for line in lines)

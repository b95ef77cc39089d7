"""Loads the libraries that only an extra of kvraft installs, such as Jinja2 for confd."""

import shlex
import sys
from importlib import import_module
from types import ModuleType

from kvraft.errors import CallerError


class NotInstalled(CallerError):
    """A feature needs a library that is missing."""


def import_optional(name: str, purpose: str) -> ModuleType:
    """Import an optional library at its first use. Raises NotInstalled."""
    try:
        return import_module(name)
    except ImportError:
        raise NotInstalled(missing_library_text(name.partition(".")[0], purpose)) from None


def missing_library_text(package: str, purpose: str) -> str:
    """The error for a missing library, with the command that installs it for this interpreter.

    It names the library, not the extra: kvraft is on no package index.
    """
    command = [sys.executable, "-m", "pip", "install", package.replace("_", "-")]
    return f"{purpose} needs {package}, which is not installed; run {shlex.join(command)}"

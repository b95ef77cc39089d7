"""The values of `--ui`."""

from __future__ import annotations

from typing import Final

OFF: Final = "off"
READ: Final = "read"
EDIT: Final = "edit"
MODES: Final = (OFF, READ, EDIT)

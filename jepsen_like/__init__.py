"""Tests under faults, in virtual time (`sim`) and on real processes (`campaign`). See README.md."""

import kvraft  # noqa: F401 (installs the importer of moved modules)

"""The sources of confd's keys: a `store`, the `environment`, or YAML `documents`.

`listing` has their common interface.
"""

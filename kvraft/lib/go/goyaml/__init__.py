"""YAML as go-yaml 2 reads it, the library of confd and coreos-cloudinit.

`scalars` has the types of words. `reader` builds the tree of a document, with its lines and within
bounds. The parser itself is PyYAML's.
"""

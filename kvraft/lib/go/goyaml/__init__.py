"""YAML as parsed by go-yaml 2, the library of confd and coreos-cloudinit.

`scalars` resolves the types of scalars. `reader` builds a document's tree, with line numbers and
size limits. The parser itself is PyYAML's.
"""

"""Makes the reader's trees comparable."""

from kvraft.lib.go.goyaml.reader import Mapping, Scalar


def plain(node):
    """The tree as lists, dictionaries and values."""
    if isinstance(node, Scalar):
        return node.value
    if isinstance(node, Mapping):
        return {key.text: plain(value) for key, value in node.items}
    return [plain(each) for each in node.items]

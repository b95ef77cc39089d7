"""The reader beside PyYAML's own loader, on random documents with anchors, merges and typos."""

import random
import re
from collections import Counter
from itertools import count

import pytest
import yaml

from kvraft.lib.go.goyaml.reader import DocumentError, read
from tests.lib.go.goyaml.trees import plain

pytestmark = pytest.mark.ci

DOCUMENTS = 1000
REJECTED = "rejected"
# Each is a pattern and its replacement, for one place in a document.
TYPOS = {
    "indent a line": (r"(?m)^(?=.)", " "),
    "indent a line by a level": (r"(?m)^(?=.)", "  "),
    "outdent a line": (r"(?m)^  ?", ""),
    "uncomment a line": (r"#", ""),
    "comment out a line": (r"(?m)^(?=.)", "#"),
    "drop a bracket": (r"[][{}]", ""),
    "double a bracket": (r"[][{}]", r"\g<0>\g<0>"),
    "drop a quote": (r'"', ""),
}


class Writer:
    """Writes a valid document. Its few keys collide often, and its scalars are unambiguous."""

    def __init__(self, rng):
        self.rng = rng
        self.numbers = count()
        self.anchors = []
        self.maps = []  # the anchors of maps

    def document(self):
        if self.rng.random() < 0.2:
            return self.collection(4, None, is_map=True) + "\n"
        indent = self.rng.choice(["", "", "  "])
        return self.rng.choice(["", "---"]) + self.entries(4, indent, is_map=True) + "\n"

    def value(self, depth, indent):
        """`indent` is None within brackets."""
        chance = self.rng.random()
        if self.anchors and chance < 0.15:
            return f"*{self.rng.choice(self.anchors)} "
        if depth <= 0 or chance < 0.4:
            number = next(self.numbers)
            return self.rng.choice([f"v{number}", f'"v {number}"', str(number), "null"])
        return self.collection(depth, indent, is_map=self.rng.random() < 0.75)

    def collection(self, depth, indent, is_map):
        if indent is None or self.rng.random() < 0.3:
            text = self.entries(depth, None, is_map)
            text = f"{{{text}}}" if is_map else f"[{text}]"
        else:
            text = self.entries(depth, indent + "  ", is_map)
        if self.rng.random() < 0.4:
            return text
        self.anchors.append(anchor := f"x{next(self.numbers)}")
        if is_map:
            self.maps.append(anchor)
        return f"&{anchor} {text}"

    def entries(self, depth, indent, is_map):
        entries = []
        for key in self.rng.sample(["a", "b", "c", "d", "<<"], self.rng.randint(1, 4)):
            if not is_map:
                entry = ("" if indent is None else "- ") + self.value(depth - 1, indent)
            elif key == "<<":
                entry = self.rng.choice(["<<: ", "!!merge <<: "]) + self.merged(depth - 1, indent)
            else:
                entry = f"{key}: {self.value(depth - 1, indent)}"
            if indent is not None and self.rng.random() < 0.2:
                entries.append("# e: v" if is_map else "# - v")
            entries.append(entry)
        if indent is None:
            return ", ".join(entries)
        return "".join(f"\n{indent}{entry}" for entry in entries)

    def merged(self, depth, indent):
        if depth > 0 and self.rng.random() < 0.3:
            return self.collection(depth, indent, is_map=True)
        aliases = [f"*{name} " for name in self.maps[-4:]]
        aliases = self.rng.sample(aliases, min(len(aliases), self.rng.randint(1, 3)))
        return aliases[0] if len(aliases) == 1 else f"[{', '.join(aliases)}]"


def expanded(node, parents=()):
    """Copy each aliased node, and make each `<<` unique.

    PyYAML 6.0.5 skips a merged key that it has seen before, even in a map of lower priority. It
    also drops all but the last `<<` of a map.
    """
    if node in parents:
        raise yaml.YAMLError("a value contains itself")
    if isinstance(node, yaml.ScalarNode):
        is_merge = node.tag.endswith(":merge")
        return yaml.ScalarNode(node.tag, str(node.start_mark.index) if is_merge else node.value)
    parents = (*parents, node)
    if isinstance(node, yaml.SequenceNode):
        return yaml.SequenceNode(node.tag, [expanded(item, parents) for item in node.value])
    pairs = [(expanded(key, parents), expanded(value, parents)) for key, value in node.value]
    return yaml.MappingNode(node.tag, pairs)


def with_text_keys(value):
    if isinstance(value, dict):
        return {"null" if k is None else str(k): with_text_keys(v) for k, v in value.items()}
    return [with_text_keys(item) for item in value] if isinstance(value, list) else value


def by_pyyaml(text):
    loader = yaml.CSafeLoader(text)
    try:
        node = loader.get_single_node()
        return node and with_text_keys(loader.construct_document(expanded(node)))
    except yaml.YAMLError:
        return REJECTED


def by_reader(text):
    try:
        return plain(read(text, 1_000_000, ignores_tags=False).root)
    except DocumentError:
        return REJECTED


def test_valid_documents_have_the_structure_that_pyyaml_gives(seed):
    rng = random.Random(seed)
    for _ in range(DOCUMENTS):
        text = Writer(rng).document()
        assert by_reader(text) == by_pyyaml(text) != REJECTED, text


def test_typos_are_rejected_or_read_as_by_pyyaml(seed):
    rng = random.Random(seed)
    rejections = Counter()
    for _ in range(DOCUMENTS):
        valid = Writer(rng).document()
        for name, (pattern, replacement) in TYPOS.items():
            if places := list(re.finditer(pattern, valid)):
                # Half of the typos are at either end, where a parser may stop early.
                place = rng.choice(rng.choice([places, [places[0], places[-1]]]))
                text = valid[: place.start()] + place.expand(replacement) + valid[place.end() :]
                expected = by_pyyaml(text)
                assert by_reader(text) == expected, f"{name}:\n{text}"
                rejections[name] += expected == REJECTED
    assert all(rejections[name] for name in TYPOS)

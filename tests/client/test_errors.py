"""Exceptions and results can be sent to another process, as process pools do."""

import inspect
import pickle

import pytest

import kvraft.errors
from kvraft.client import errors
from kvraft.client.model import KeyNode, MemberRecord, Result, Resync, WatchEvent
from kvraft.embedded import errors as embedded_errors

CLASSES = {
    kind.__name__: kind
    for module in (kvraft.errors, errors, embedded_errors)
    for _, kind in inspect.getmembers(module, inspect.isclass)
    if issubclass(kind, Exception)
}
EXAMPLES = {int: 7, str: "text", dict[str, str]: {"/a": "why"}}


@pytest.mark.parametrize("kind", CLASSES.values(), ids=CLASSES)
def test_exceptions_can_be_pickled(kind: type[Exception]) -> None:
    types = getattr(kind.__init__, "__annotations__", {"message": str})
    error = kind(*(EXAMPLES[each] for name, each in types.items() if name != "return"))
    error.add_note("a note")
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))


def test_results_can_be_pickled() -> None:
    node = KeyNode("/a", "1")
    for _ in range(128):  # the deepest tree that a member stores
        node = KeyNode("/a", dir=True, nodes=(node,))
    results = [Result("get", node), WatchEvent("set", node, None, 1), Resync(node, 1, "initial")]
    for result in results:
        assert len(list(pickle.loads(pickle.dumps(result)).node.walk())) == 129
    member = MemberRecord("1", "m1", (), ())
    assert pickle.loads(pickle.dumps(member)) == member


def test_a_missing_key_is_a_lookup_error() -> None:
    assert isinstance(errors.etcd_error(100, "Key not found"), LookupError)

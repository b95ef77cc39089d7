"""The changes that the tree workload draws are valid, and lead to the state that it expects."""

import random
from types import SimpleNamespace

from jepsen_like.check.committed_log import execute
from jepsen_like.check.history import Outcome
from jepsen_like.check.model import Change, Model
from jepsen_like.workloads.tree import Subtree
from tests.harness.workloads.test_checks import done

ROOT = b"/c/tree/s1"
CLIENT = SimpleNamespace(value=lambda: b"v")


def test_a_subtree_follows_the_model_until_it_is_deleted_or_expires() -> None:
    for seed in range(50):
        subtree, model = Subtree(ROOT, random.Random(seed)), Model()
        while not (subtree.over or subtree.expiring):
            nodes = model.tree(ROOT, model.index)
            assert (subtree.state or {}) == {path: node.value for path, node in nodes.items()}
            request = subtree.next(CLIENT)
            result = execute(model, request)
            if isinstance(result, Change):
                subtree.record(done(request, at=0, key=result.path))
            else:
                assert result.kind == "DIRECTORY_NOT_EMPTY", seed
                subtree.record(done(request, at=0, outcome=Outcome.REFUSED))
        assert (ROOT in model.nodes) == subtree.expiring


def test_a_change_of_unknown_outcome_is_the_last_one() -> None:
    subtree = Subtree(ROOT, random.Random(1))
    subtree.record(done(subtree.next(CLIENT), at=0, outcome=Outcome.UNKNOWN))
    assert subtree.over

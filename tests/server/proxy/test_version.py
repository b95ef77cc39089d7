"""How a proxy reads the `/version` of a member."""

import pytest

from kvraft.server.proxy.main import serves_v3


@pytest.mark.parametrize(
    "body",
    [b'{"etcdserver":"3.5.33","etcdcluster":"3.5.0"}', b'{\n  "etcdserver": "3.6.0-rc.1"\n}\n'],
)
def test_v3_is_detected_in_any_json_layout(body):
    assert serves_v3(body)


@pytest.mark.parametrize(
    "body",
    [
        b'{"etcdserver":"2.3.8","etcdcluster":"3.0.0"}',
        b'{"etcdserver":"2.3.8","upstream":{"etcdserver":"3.5.33"}}',
        b'{"etcdserver":"3.',
        b'{"etcdserver":3.5}',
        b'{"etcdserver":""}',
        b"{}",
        b"[]",
        b"etcd 2.0.13",
        b"\xff",
        pytest.param(b"[" * 100_000, id="deep nesting"),
    ],
)
def test_other_versions_and_malformed_documents_are_not_v3(body):
    assert not serves_v3(body)

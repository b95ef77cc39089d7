"""The hosts of a lab and their documents."""

from __future__ import annotations

from kvraft.layers.cloudinit.main import validate
from kvraft.tools.lab import plan


def test_hosts_have_names_addresses_and_documents_without_mistakes():
    hosts = plan.hosts("10.0.0", 2, 1)
    assert [host[:2] for host in hosts] == [
        ("central1", "10.0.0.101"),
        ("central2", "10.0.0.102"),
        ("worker1", "10.0.0.103"),
    ]
    assert [host.is_central for host in hosts] == [True, True, False]
    assert "role=central" in hosts[0].document
    assert "role=worker" in hosts[2].document
    assert "proxy: observe" in hosts[2].document
    assert not [found for host in hosts for found in validate(host.document)]


def test_documents_of_the_user():
    both = plan.hosts("10.0.0", 1, 1, "a")
    assert [host.document for host in both] == ["a", "a"]
    assert [host.document for host in plan.hosts("10.0.0", 1, 1, "a", "b")] == ["a", "b"]


def test_the_public_discovery_is_replaced():
    text = "discovery: https://discovery.etcd.io/<token>\nother: https://discovery.etcd.iox/a"
    assert plan.with_token(text, "http://here/1") == (
        "discovery: http://here/1\nother: https://discovery.etcd.iox/a"
    )

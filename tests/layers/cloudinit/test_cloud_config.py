"""The addresses of the host, in documents and in /etc/environment."""

from __future__ import annotations

import pytest

from kvraft.layers.cloudinit.cloud_config import substitute, updated, with_value

ENVIRON = {
    "COREOS_PRIVATE_IPV4": "192.168.50.14",
    "COREOS_PUBLIC_IPV4": "203.0.113.29",
    "HOME": "/",
}


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("$private_ipv4", "192.168.50.14"),
        ("a: http://$private_ipv4:2379\n", "a: http://192.168.50.14:2379\n"),
        ("x$private_ipv4y", "x192.168.50.14y"),
        (r"\$private_ipv4", "$private_ipv4"),
        ("${private_ipv4} $PRIVATE_IPV4", "${private_ipv4} $PRIVATE_IPV4"),
        ("$private_ipv4$private_ipv4", "192.168.50.14$private_ipv4"),
        ("$private_ipv4 $public_ipv4", "192.168.50.14 203.0.113.29"),
        ("[$public_ipv6]", "[]"),
    ],
)
def test_substitution(text, result):
    assert substitute(text, ENVIRON) == result


def test_the_environment_file_is_brought_up_to_date():
    before = "FOO=bar\nCOREOS_PUBLIC_IPV4=10.0.0.1\nLAST=x"
    after = "FOO=bar\nCOREOS_PUBLIC_IPV4=203.0.113.29\nLAST=x\nCOREOS_PRIVATE_IPV4=192.168.50.14\n"
    assert updated(before, with_value(ENVIRON)) == after
    assert updated(after, with_value(ENVIRON)) == after
    assert updated("# no end", {}) == "# no end"

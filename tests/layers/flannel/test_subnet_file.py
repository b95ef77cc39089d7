"""The subnet file, which container runtimes and later daemons read."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from kvraft.layers.flannel.subnet_file import (
    SubnetFile,
    parse_subnet_file,
    read_subnet_file,
    write_subnet_file,
)

FOUND = SubnetFile(IPv4Network("10.5.0.0/16"), IPv4Network("10.5.5.0/24"), 1472, True)
TEXT = """\
FLANNEL_NETWORK=10.5.0.0/16
FLANNEL_SUBNET=10.5.5.1/24
FLANNEL_MTU=1472
FLANNEL_IPMASQ=true
"""


def test_the_file_is_written_only_if_it_changes(tmp_path):
    path = tmp_path / "new" / "subnet.env"
    assert read_subnet_file(str(path)) is None
    assert write_subnet_file(str(path), FOUND)
    assert path.read_text() == TEXT
    assert path.stat().st_mode & 0o777 == 0o644
    assert not write_subnet_file(str(path), FOUND)
    assert write_subnet_file(str(path), FOUND._replace(masquerade=False))
    assert read_subnet_file(str(path)) == FOUND._replace(masquerade=False)
    assert [each.name for each in path.parent.iterdir()] == ["subnet.env"]


@pytest.mark.parametrize(
    "text", [TEXT, "\ufeff" + TEXT.replace("\n", "\r\n"), TEXT.rstrip(), TEXT.replace("=", ' = "')]
)
def test_an_edited_file_is_read(text):
    assert parse_subnet_file(text) == FOUND


def test_a_subnet_alone_is_enough():
    assert parse_subnet_file("FLANNEL_SUBNET=10.5.5.1/24\n").subnet == FOUND.subnet
    with pytest.raises(ValueError, match="junk"):
        parse_subnet_file("FLANNEL_SUBNET=junk\n")

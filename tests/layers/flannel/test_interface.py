"""The choice of the network's interface."""

from ipaddress import IPv4Address, IPv4Interface

import pytest

from kvraft.layers.flannel.interface import NoInterface, choose_interface, public_address
from tests.layers.flannel.hosts import interface

INTERFACES = [
    interface("lo", "127.0.0.1/8", mtu=65536),
    interface("eth0", "169.254.7.7/16", "10.0.2.15/24"),
    interface("eth1", "192.168.77.1/24", "192.168.77.100/24"),
    interface("eth2", "169.254.8.8/16"),
    interface("eth3"),
    interface("eth4", "10.9.0.1/24", mtu=0),
]


@pytest.mark.parametrize(
    ("names", "patterns", "name", "address"),
    [
        ([], [], "eth0", "10.0.2.15"),
        (["eth1"], [], "eth1", "192.168.77.1"),
        (["192.168.77.100"], [], "eth1", "192.168.77.100"),
        (["eth9", "eth2"], [], "eth2", "169.254.8.8"),
        (["eth9"], [r"^192\.168"], "eth1", "192.168.77.1"),
        ([], ["eth9", "h1$"], "eth1", "192.168.77.1"),
        ([], ["7.100", "h0$"], "eth1", "192.168.77.100"),
        ([], [r"^1[[:digit:]]*\."], "eth0", "10.0.2.15"),
        ([], [r"^[[:alpha:]]+[2[:punct:]]$"], "eth2", "169.254.8.8"),
        ([], [r"^[:digt0e-h]+$|\[[:digit:]]"], "eth0", "10.0.2.15"),
    ],
)
def test_interface_is_chosen_by_name_address_or_regex(names, patterns, name, address):
    chosen, at = choose_interface(INTERFACES, "eth0", names, patterns)
    assert (chosen.name, str(at.ip)) == (name, address)


@pytest.mark.parametrize(
    ("default", "names", "patterns", "text"),
    [
        ("", [], [], "Unable to find default route; choose one with -iface"),
        ("eth0", ["eth9"], ["wlan"], "regexes provided: available: lo, eth0, eth1,"),
        ("eth0", ["lo"], [], "failed to find IPv4 address for interface lo"),
        ("eth0", ["127.0.0.1"], [], "failed to find IPv4 address for interface lo"),
        ("eth0", ["eth3"], [], "failed to find IPv4 address for interface eth3"),
        ("eth0", ["eth4"], [], "failed to determine MTU for 10.9.0.1 interface eth4"),
        ("eth0", [], ["("], "is not a valid regular expression"),
        ("eth0", [], ["[[:^digit:]]"], "[:^digit:] is not one of [:alnum:], [:alpha:], [:digit:]"),
    ],
)
def test_no_usable_interface_raises_error(default, names, patterns, text):
    with pytest.raises(NoInterface) as caught:
        choose_interface(INTERFACES, default, names, patterns)
    assert text in str(caught.value)


def test_interface_with_public_ip_is_preferred_to_default_route():
    lo = interface("lo", "127.0.0.1/8", "10.0.0.7/32", mtu=65536)
    for public_ip, name in (
        ("192.168.77.100", "eth1"),
        ("1.2.3.4", "eth0"),  # behind NAT
        ("10.0.0.7", "eth0"),  # announced to a router
    ):
        chosen, address = choose_interface([lo, *INTERFACES[1:]], "eth0", public_ip=public_ip)
        assert chosen.name == name
    assert choose_interface(INTERFACES, "", public_ip="192.168.77.1")[0].name == "eth1"
    assert (
        choose_interface(INTERFACES, "eth0", ["eth2"], public_ip="192.168.77.1")[0].name == "eth2"
    )


def test_public_ip_overrides_interface_address():
    here = IPv4Interface("10.0.2.15/24")
    assert public_address("", here) == here.ip
    assert public_address("1.2.3.4", here) == IPv4Address("1.2.3.4")
    with pytest.raises(NoInterface, match="^invalid public IP address: junk$"):
        public_address("junk", here)

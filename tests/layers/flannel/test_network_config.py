"""Network configurations and their errors, and the subnet file."""

from ipaddress import IPv4Network

import pytest

from kvraft.layers.flannel.network_config import Backend, BackendError, ConfigError, parse
from kvraft.layers.flannel.subnet_file import (
    SubnetFile,
    parse_subnet_file,
    read_subnet_file,
    write_subnet_file,
)


def parse_with_network(fields):
    return parse(f'{{"Network": "10.5.0.0/16", {fields}}}')


@pytest.mark.parametrize(
    ("text", "network", "subnet_len", "subnet_min", "subnet_max"),
    [
        ('{"Network": "10.5.0.0/16"}', "10.5.0.0/16", 24, "10.5.1.0", "10.5.255.0"),
        ('\ufeff\r\n{"network": " 10.5.7.9/16 "} \n', "10.5.0.0/16", 24, "10.5.1.0", "10.5.255.0"),
        ('{"Network": "10.5.1.0/24"}', "10.5.1.0/24", 26, "10.5.1.64", "10.5.1.192"),
        ('{"Network": "10.5.1.0/28"}', "10.5.1.0/28", 30, "10.5.1.4", "10.5.1.12"),
        ('{"Network": "10.0.0.0/22"}', "10.0.0.0/22", 24, "10.0.1.0", "10.0.3.0"),
        ('{"Network": "0.0.0.0/0", "SubnetLen": 2}', "0.0.0.0/0", 2, "64.0.0.0", "192.0.0.0"),
        ('{"Network": "10.5.0.0/22", "SubnetLen": 0}', "10.5.0.0/22", 24, "10.5.1.0", "10.5.3.0"),
    ],
)
def test_subnet_defaults_are_derived_from_network(
    text, network, subnet_len, subnet_min, subnet_max
):
    config = parse(text)
    assert (config.network, config.subnet_len) == (IPv4Network(network), subnet_len)
    assert (str(config.subnet_min), str(config.subnet_max)) == (subnet_min, subnet_max)


def test_subnet_len_min_and_max_override_the_defaults():
    config = parse_with_network(
        '"SubnetLen": 28, "SubnetMin": "10.5.9.16", "SubnetMax": "10.5.10.0"'
    )
    assert config.subnet_len == 28
    assert (str(config.subnet_min), str(config.subnet_max)) == ("10.5.9.16", "10.5.10.0")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("not json", "invalid character 'o' in literal null (expecting 'u')"),
        ("", "unexpected end of JSON input"),
        ("tru", "unexpected end of JSON input"),
        ('{"Network": 10.5.0.0/16}', "invalid character '.' after object key:value pair"),
        (
            "[" * 30_000 + "]" * 30_000,
            "the JSON is nested too deeply, or contains a number that is too long",
        ),
        (" " * 70_000, "it is longer than 65536 characters"),
        ("[1]", "json: cannot unmarshal array into Go value of type subnet.Config"),
        ("{}", 'Network is missing; example: {"Network": "10.5.0.0/16"}'),
    ],
)
def test_invalid_document_raises_flannel_error_message(text, message):
    with pytest.raises(ConfigError) as caught:
        parse(text)
    assert str(caught.value) == message


STRING = "json: cannot unmarshal string into Go"


# If a field is repeated, the last value is used.
@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ('"Network": "10.5.0.0/33"', "invalid CIDR address: 10.5.0.0/33"),
        ('"Network": "10.5.0.0"', "invalid CIDR address: 10.5.0.0"),
        ('"Network": "10.5.0/16"', "invalid CIDR address: 10.5.0/16"),
        ('"Network": 5', "invalid CIDR address: 5"),
        ('"Network": "fd00::/48"', "Network fd00::/48 is IPv6; only IPv4 is supported"),
        ('"Network": "10.5.0.0/29"', "Network is too small. Minimum useful network prefix is /28"),
        ('"SubnetLen": 31', "SubnetLen must be less than /31"),
        ('"SubnetLen": 17', "Network must be able to accommodate at least four subnets"),
        ('"SubnetLen": "24"', f"{STRING} struct field Config.SubnetLen of type uint"),
        (
            '"SubnetLen": -1',
            "json: cannot unmarshal number -1 into Go struct field Config.SubnetLen of type uint",
        ),
        ('"SubnetMin": "10.6.0.0"', "SubnetMin is not in the range of the Network"),
        ('"SubnetMax": "10.6.0.0"', "SubnetMax is not in the range of the Network"),
        ('"SubnetMin": "10.5.0.1"', "SubnetMin is not on a SubnetLen boundary: 10.5.0.1"),
        ('"SubnetMax": "10.5.9.7"', "SubnetMax is not on a SubnetLen boundary: 10.5.9.7"),
        ('"SubnetMin": "banana"', "Invalid IP address format"),
        (
            '"SubnetMin": "10.5.9.0", "SubnetMax": "10.5.1.0"',
            "SubnetMin 10.5.9.0 is above SubnetMax 10.5.1.0: no subnet is left",
        ),
        (
            '"Backend": "udp"',
            (
                "error decoding Backend property of config: "
                f"{STRING} value of type struct {{ Type string }}"
            ),
        ),
    ],
)
def test_invalid_field_raises_flannel_error_message(fields, message):
    with pytest.raises(ConfigError) as caught:
        parse_with_network(fields)
    assert str(caught.value) == message
    assert not isinstance(caught.value, BackendError)


@pytest.mark.parametrize(
    ("text", "backend"),
    [
        ("null", Backend("udp", port=8285)),
        ('{"Type": "udp", "Port": 9000}', Backend("udp", port=9000)),
        ('{"type": "ALLOC"}', Backend("alloc")),
        ('{"Type": "host-gw"}', Backend("host-gw")),
        ('{"Type": "vxlan"}', Backend("vxlan", port=0, vni=1)),
        (
            '{"Type": "vxlan", "VNI": 160, "Port": 8472, "GBP": true, "DirectRouting": true}',
            Backend("vxlan", port=8472, vni=160, gbp=True, direct_routing=True),
        ),
    ],
)
def test_backend_options_are_parsed(text, backend):
    assert parse_with_network(f'"Backend": {text}').backend == backend


DECODING = "Error registering network: error decoding"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{}", "Error fetching backend: unknown backend type:  (supported:"),
        ('{"Type": "nope"}', "Error fetching backend: unknown backend type: nope (supported:"),
        ('{"Type": "udp", "Port": "x"}', f"{DECODING} UDP backend config: Port must be"),
        ('{"Type": "vxlan", "VNI": 16777216}', f"{DECODING} VXLAN backend config: VNI must be"),
        ('{"Type": "vxlan", "GBP": 1}', f"{DECODING} VXLAN backend config: GBP must be"),
    ],
)
def test_invalid_backend_raises_backend_error(text, message):
    with pytest.raises(BackendError) as caught:
        parse_with_network(f'"Backend": {text}')
    assert str(caught.value).startswith(message)


FOUND = SubnetFile(IPv4Network("10.5.0.0/16"), IPv4Network("10.5.5.0/24"), 1472, True)
TEXT = """\
FLANNEL_NETWORK=10.5.0.0/16
FLANNEL_SUBNET=10.5.5.1/24
FLANNEL_MTU=1472
FLANNEL_IPMASQ=true
"""


def test_subnet_file_is_written_only_if_it_changes(tmp_path):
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
def test_subnet_file_tolerates_bom_crlf_and_quotes(text, tmp_path):
    (path := tmp_path / "subnet.env").write_bytes(text.encode())
    assert read_subnet_file(str(path)) == FOUND


def test_subnet_file_requires_only_a_valid_subnet():
    assert parse_subnet_file("FLANNEL_SUBNET=10.5.5.1/24\n").subnet == FOUND.subnet
    with pytest.raises(ValueError, match="junk"):
        parse_subnet_file("FLANNEL_SUBNET=junk\n")

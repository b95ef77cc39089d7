"""kvraft/lib/net/urls.py: valid URLs, and the error messages for invalid ones."""

import pytest

from kvraft.lib.net import urls
from kvraft.lib.net.urls import Address, UrlError

NO_PORT = 'URL address does not have the form "host:port": '


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("ftp://1:1", "URL scheme must be http or https: ftp://1:1"),
        ("unix:///run/x", "URL scheme must be http or https: unix:///run/x"),
        ("localhost:2379", "URL scheme must be http or https: localhost:2379"),
        ("", "URL scheme must be http or https: "),
        ("foo", "URL scheme must be http or https: foo"),
        ("http://127.0.0.1", NO_PORT + "http://127.0.0.1"),
        ("http:", NO_PORT + "http:"),
        ("http://::1:2", NO_PORT + "http://::1:2"),
        ("http://[::1]", NO_PORT + "http://[::1]"),
        ("http://a[b:1", NO_PORT + "http://a[b:1"),
        ("http://127.0.0.1:1/x", "URL must not contain a path: http://127.0.0.1:1/x"),
        ("http://127.0.0.1:1/", "URL must not contain a path: http://127.0.0.1:1/"),
        (
            "127.0.0.1:2379",
            'parse "127.0.0.1:2379": first path segment in URL cannot contain colon',
        ),
        (":1", 'parse ":1": missing protocol scheme'),
        ("http://h:x", 'parse "http://h:x": invalid port ":x" after host'),
        ("http://u:se/cret@h:1", 'parse "http://u:se/cret@h:1": invalid port *** after host'),
        ("http://[::1]x:1", 'parse "http://[::1]x:1": invalid port "x:1" after host'),
        ("http://[::1:1", "parse \"http://[::1:1\": missing ']' in host"),
        ("http://a b:1", 'parse "http://a b:1": invalid character " " in host name'),
        ("http://u ser@h:1", 'parse "http://u ser@h:1": net/url: invalid userinfo'),
        ("http://h%41:1", 'parse "http://h%41:1": invalid URL escape "%41"'),
        ("http://%zz", 'parse "http://%zz": invalid URL escape "%zz"'),
        ("http://h:1/%z", 'parse "http://h:1/%z": invalid URL escape "%z"'),
        ("http://h:1#%zz", 'parse "http://h:1#%zz": invalid URL escape "%zz"'),
        (
            "http://a\x01:1",
            'parse "http://a\\x01:1": net/url: invalid control character in URL',
        ),
    ],
)
def test_invalid_url_is_rejected(text: str, error: str) -> None:
    with pytest.raises(UrlError) as caught:
        urls.normalize_urls([text])
    assert str(caught.value) == error


@pytest.mark.parametrize(
    ("text", "url", "address"),
    [
        (" http://127.0.0.1:2379 ", "http://127.0.0.1:2379", Address("http", "127.0.0.1", 2379)),
        ("HTTPS://Host:1", "https://Host:1", Address("https", "Host", 1)),
        ("http://[::1]:2379", "http://[::1]:2379", Address("http", "::1", 2379)),
        ("http://:2379", "http://:2379", Address("http", "", 2379)),
        ("http://h:", "http://h:", Address("http", "h", 0)),
        ("http://u:p@h:1", "http://u:p@h:1", Address("http", "h", 1)),
        (
            "http://[fe80::1%25eth0]:2379",
            "http://[fe80::1%25eth0]:2379",
            Address("http", "fe80::1%eth0", 2379),
        ),
    ],
)
def test_valid_url_is_normalized_and_parsed(text: str, url: str, address: Address) -> None:
    assert urls.normalize_url(text) == url
    assert urls.parse_address(url) == address


@pytest.mark.parametrize(
    "url", ["http://127.0.0.1:2379", "https://[::1]:1", "http://[fe80::1%25eth0.7]:2", "http://:3"]
)
def test_an_address_can_be_written_as_a_url(url: str) -> None:
    assert urls.format_url(urls.parse_address(url)) == url


def test_url_list_is_sorted_lexicographically() -> None:
    given = ["http://b:9", "http://b:10", "http://a:1"]
    assert urls.normalize_urls(given) == ("http://a:1", "http://b:10", "http://b:9")


def test_empty_url_list_is_rejected() -> None:
    with pytest.raises(UrlError, match="^no valid URLs given$"):
        urls.normalize_urls([])


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("127.0.0.1", "address 127.0.0.1: missing port in address"),
        ("::1:1", "address ::1:1: too many colons in address"),
    ],
)
def test_split_host_port_rejects_invalid_address(text: str, error: str) -> None:
    with pytest.raises(UrlError) as caught:
        urls.split_host_port(text)
    assert str(caught.value) == error


def _resolve(host: str) -> str:
    known = {"one": "10.0.0.1", "two": "10.0.0.2", "10.0.0.1": "10.0.0.1"}
    if host not in known:
        raise OSError(host)
    return known[host]


@pytest.mark.parametrize(
    ("left", "right", "same"),
    [
        (["http://unknown:1"], ["http://unknown:1"], True),
        (["http://one:1", "http://two:1"], ["http://two:1", "http://10.0.0.1:1"], True),
        (["http://one:1"], ["http://two:1"], False),
        (["http://one:1"], ["http://one:2"], False),
        (["http://one:1"], ["https://one:1"], False),
        (["http://one:1"], ["http://unknown:1"], False),
        (["http://one:1"], ["http://one:1", "http://two:1"], False),
    ],
)
def test_same_urls_compares_lists_after_resolving_hosts(
    left: list[str], right: list[str], same: bool
) -> None:
    assert urls.same_urls(left, right, _resolve) is same


def test_resolving_an_address_needs_no_name_server() -> None:
    assert urls.resolve_host("127.0.0.1") == "127.0.0.1"
    assert urls.resolve_host("::1") == "::1"


def test_syntax_check_accepts_any_scheme() -> None:
    urls.check_url_syntax("app://some/where?x=%zz")
    with pytest.raises(UrlError):
        urls.check_url_syntax("http://a b")


@pytest.mark.parametrize("host", ["a%ff", "a\ud800"])
def test_host_that_is_not_utf8_gets_a_replacement_character(host):
    assert urls.parse_address(urls.normalize_url(f"http://{host}:1")).host == "a\ufffd"


def test_member_url_may_have_a_percent_sign_in_its_password():
    assert urls.parse_address("http://user:100%@host:1") == Address("http", "host", 1)


@pytest.mark.parametrize("separator", "/?#")
def test_invalid_port_error_hides_a_possible_password(separator):
    with pytest.raises(UrlError, match=r"invalid port \*\*\* after host"):
        urls.normalize_url(f"http://user:sec{separator}ret@host:1")

"""`diff`: equal servers, each kind of difference, and errors."""

import json

from tests.cli.conftest import Ran, fill, kvraftctl
from tests.support.sockets import closed_url


def test_diff_reports_equality_and_each_kind_of_difference(source, target):
    fill(target)
    ran = kvraftctl("diff", source.url, target.url)
    # in-order keys are named after indexes, which differ between servers
    assert [line[:8] for line in ran.out.splitlines()] in ([], ["- /queue", "+ /queue"])
    target.client.delete("/queue", recursive=True)
    source.client.delete("/queue", recursive=True)
    assert kvraftctl("diff", source.url, target.url).code == 0
    target.client.set("/app/name", "x" * 50)
    target.client.refresh("/lock", 100)
    target.client.delete("/empty", recursive=True)
    target.client.set("/new", "")
    ran = kvraftctl("diff", source.url, target.url)
    assert ran.code == 1
    assert f'~ /app/name "web" -> "{"x" * 40}"... (50 characters)\n' in ran.out
    assert "- /empty directory\n" in ran.out
    assert '+ /new ""\n' in ran.out
    assert "\nt /lock " in ran.out
    assert "4 differences; 7 keys at the source\n" in ran.err
    assert kvraftctl("diff", "-q", source.url, target.url) == Ran(1, "", "")
    assert kvraftctl("diff", "-q", "--prefix", "/session", source.url, target.url).code == 0
    ran = kvraftctl("diff", "--json", "--ignore-ttl", source.url, target.url)
    found = {document["key"]: document for document in map(json.loads, ran.out.splitlines())}
    assert set(found) == {"/app/name", "/empty", "/new"}
    assert found["/empty"] == {"key": "/empty", "difference": "missing", "source": {"dir": True}}


def test_diff_names_the_side_that_fails(source):
    ran = kvraftctl("diff", source.url, closed_url())
    assert ran.code == 2
    assert ran.err.startswith("kvraftctl diff: TARGET: ")
    ran = kvraftctl("diff", "nonsense://x", source.url)
    assert ran.code == 2
    assert ran.err.startswith("kvraftctl diff: SOURCE: ")


def test_prefix_missing_on_both_sides_is_an_error(source):
    ran = kvraftctl("diff", "--prefix", "/typo", source.url, source.url)
    reason = "--prefix: neither SOURCE nor TARGET has a key /typo"
    assert ran == Ran(2, "", f"kvraftctl diff: {reason}\n")
    ran = kvraftctl("diff", "-q", "--hidden", "/_typo", source.url, source.url)
    assert (ran.code, ran.err.count("\n")) == (2, 1)
    ran = kvraftctl("sync", "--same-ids", "--once", "--prefix", "/typo", source.url, source.url)
    assert ran == Ran(2, "", f"kvraftctl sync: {reason}\n")


def test_diff_reports_that_invalid_utf8_is_not_compared(source, target):
    source.set_bytes("/bytes", b"\xff")
    target.set_bytes("/bytes", b"\xfe")
    words = ("diff", "--prefix", "/bytes", source.url, target.url)
    ran = kvraftctl(*words)
    assert (ran.code, ran.out) == (0, "")
    assert ran.err.startswith("not compared: the invalid UTF-8 in /bytes, ")
    assert kvraftctl(*words, "--quiet") == Ran(0, "", "")

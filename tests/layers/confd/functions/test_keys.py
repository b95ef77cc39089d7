"""Functions that read keys."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.layers.confd.functions.keys import Keys, functions
from kvraft.layers.confd.functions.scalars import base
from kvraft.lib.go.template.signatures import FunctionError
from kvraft.lib.go.template.verbs import text_of

SHOP = {
    "/app/db/host": "db1",
    "/app/db/port": "5432",
    "/app/db-old/host": "db0",
    "/app/name": "shop",
    "/app/web/a": "10.0.0.1:80",
    "/app/web/b": "10.0.0.0:80",
    "/apple/x": "",
    "/top": "1",
}


def result_text(name, *arguments, values=SHOP):
    return text_of(functions(Keys(values))[name].call(*arguments))


@pytest.mark.parametrize(
    ("name", "arguments", "text"),
    [
        ("exists", ["/app/name/"], "false"),
        ("exists", ["/app/db"], "false"),
        ("getv", ["/app/name", "other"], "shop"),
        ("getv", ["/nope", "first", "second"], "first"),
        ("getv", ["/apple/x", "other"], ""),
        ("gets", ["/t*"], "[{/top 1}]"),
        ("getvs", ["/app/*/host"], "[db0 db1]"),
        ("ls", ["/app"], "[db db-old name web]"),
        ("ls", ["/app/"], "[db db-old name web]"),
        ("ls", ["app"], "[]"),
        ("lsdir", ["/app"], "[db db-old web]"),
        ("lsdir", ["/"], "[]"),
    ],
)
def test_results(name, arguments, text):
    assert result_text(name, *arguments) == text


def test_a_key_that_is_a_directory_as_well():
    values = {"/a": "1", "/a/b": "2", "/a/b/c": "3"}
    assert result_text("ls", "/a", values=values) == "[a b]"
    assert result_text("lsdir", "/a", values=values) == "[b]"


@pytest.mark.parametrize("name", ["get", "getv"])
def test_missing_keys(name):
    with pytest.raises(FunctionError, match=r"^key does not exist: /nope$"):
        result_text(name, "/nope")


def test_a_bad_pattern_is_refused_whatever_keys_there_are():
    for values in (SHOP, {}):
        with pytest.raises(FunctionError, match="syntax error in pattern"):
            result_text("gets", "/zzz/[", values=values)


NAMES = st.lists(st.sampled_from(["a", "a-", "a0", "b", "é"]), min_size=1, max_size=4)


@pytest.mark.ci
@settings(max_examples=50)
@given(st.lists(NAMES), NAMES)
def test_listings_are_those_of_a_look_at_every_key(paths, names):
    values = {"/" + "/".join(path): "" for path in paths}
    directory = "/" + "/".join(names)
    below = [key.removeprefix(directory + "/") for key in values if key.startswith(directory + "/")]
    children = {key.partition("/")[0] for key in below}
    if directory in values:
        children.add(base(directory))
    order = sorted(children, key=str.encode)
    assert functions(Keys(values))["ls"].call(directory) == order
    directories = {key.partition("/")[0] for key in below if "/" in key}
    assert functions(Keys(values))["lsdir"].call(directory) == sorted(directories, key=str.encode)


def test_a_listing_looks_at_one_key_of_each_directory():
    looked_at = 0

    class Counted(bytes):
        """The name of a key that counts how often it is taken apart."""

        def startswith(self, *arguments):
            nonlocal looked_at
            looked_at += 1
            return super().startswith(*arguments)

    keys = Keys({f"/d/{number % 10}/{number}": "" for number in range(10_000)})
    keys._names = [Counted(name) for name in keys._names]
    assert keys.children("/d") == list("0123456789")
    assert looked_at <= 11

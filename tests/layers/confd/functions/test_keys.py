"""Functions that read keys."""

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
        ("lsdir", ["/"], "[app apple]"),
        ("ls", ["/"], "[top]"),
    ],
)
def test_key_functions_return_expected_values(name, arguments, text):
    assert result_text(name, *arguments) == text


def test_listing_handles_key_that_is_also_a_directory():
    values = {"/a": "1", "/a/b": "2", "/a/b/c": "3"}
    assert result_text("ls", "/a", values=values) == "[a b]"
    assert result_text("lsdir", "/a", values=values) == "[b]"


@pytest.mark.parametrize("name", ["get", "getv"])
def test_missing_key_raises_error(name):
    with pytest.raises(FunctionError, match=r"^key does not exist: /nope$"):
        result_text(name, "/nope")


def test_invalid_pattern_is_rejected_even_without_keys():
    for values in (SHOP, {}):
        with pytest.raises(FunctionError, match="syntax error in pattern"):
            result_text("gets", "/zzz/[", values=values)


NAMES = st.lists(st.sampled_from(["a", "a-", "a0", "b", "é"]), min_size=1, max_size=4)


@pytest.mark.ci
@settings(max_examples=50)
@given(st.lists(NAMES), NAMES)
def test_ls_and_lsdir_match_a_full_scan(paths, names):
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


def test_listing_inspects_one_key_per_subdirectory():
    inspected = 0

    class Counted(bytes):
        """A key name that counts how often it is inspected."""

        def startswith(self, *arguments):
            nonlocal inspected
            inspected += 1
            return super().startswith(*arguments)

    keys = Keys({f"/d/{number % 10}/{number}": "" for number in range(10_000)})
    keys._names = [Counted(name) for name in keys._names]
    assert keys.children("/d") == list("0123456789")
    assert inspected <= 11

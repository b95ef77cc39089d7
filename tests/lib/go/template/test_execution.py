"""The execution of templates."""

import sys
from collections import ChainMap
from random import Random
from types import MappingProxyType

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.lib.go.template import Template, TemplateError
from kvraft.lib.go.template.signatures import FunctionError, function
from kvraft.lib.go.template.values import ANYTHING, INTEGERS, STRINGS, Slice, Struct


class Pair(Struct):
    """A value with two fields and a method."""

    type_name = "test.Pair"

    def __init__(self, key, value):
        self.key = key
        self.value = value

    def fields(self):
        return {"Key": self.key, "Value": self.value}

    def methods(self):
        return {"Times": function("(int) string")(lambda count: self.key * count)}


def fail():
    raise FunctionError("as asked")


def fold(count):
    """Nested maps."""
    folded = "x"
    for _ in range(count):
        folded = {"a": folded}
    return folded


FUNCTIONS = MappingProxyType(
    {
        "fail": function("() (string, error)")(fail),
        "fold": function("(int) interface {}")(fold),
        "join": function("([]string) string")("".join),
        "pair": function("(string, interface {}) test.Pair")(Pair),
        "seq": function("(int) []int")(lambda end: Slice(INTEGERS, range(end))),
        "words": function("(...string) []string")(lambda *words: Slice(STRINGS, words)),
    }
)
DATA = MappingProxyType(
    {
        "a": {"b": {"c": "deep"}},
        "list": Slice(ANYTHING, ["x", 1.5, None]),
        "nil": None,
        "text": "t",
        "n": 2,
    }
)


def render(text):
    return Template.parse("t", text, FUNCTIONS).render(dict(DATA))


def error_message(text):
    template = Template.parse("t", text, FUNCTIONS)
    with pytest.raises(TemplateError) as caught:
        template.render(dict(DATA))
    return str(caught.value)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{{.a.b.c}} {{$.a.b.c}} {{(.a).b.c}}", "deep deep deep"),
        ("{{.x}} {{.x.y.z}} {{.nil}}", "<no value> <no value> <no value>"),
        ("{{.a}} {{.list}}", "map[b:map[c:deep]] [x 1.5 <nil>]"),
        ("{{range .list}}{{.}},{{end}}", "x,1.5,<no value>,"),
        ("{{$v := 0}}{{range $v = seq 3}}{{end}}{{$v}}", "2"),
        ("{{$v := 0}}{{range $v := seq 3}}{{$v := 9}}{{end}}{{$v}}", "0"),
        (
            "{{range seq 2}}{{range seq 9}}{{if eq . 2}}{{break}}{{end}}{{.}}{{end}};{{end}}",
            "01;01;",
        ),
        ("{{range $i := seq 3}}{{range words}}{{else}}{{continue}}{{end}}{{$i}}{{end}}", ""),
        ("{{with $x := .text}}{{$x}}{{.}}{{end}}{{with 0}}{{else}}{{.text}}{{end}}", "ttt"),
        ("{{if $x := 0}}{{else if $y := 1}}{{$x}}{{$y}}{{end}}", "01"),
        ("{{template `u` .text}}{{template `u`}}{{define `u`}}{{$}};{{end}}", "t;<no value>;"),
        ("{{(pair `k` 1).Value}} {{(pair `k` 1).Times 3}} {{3 | (pair `k` 1).Times}}", "1 kkk kkk"),
        ("{{and 1 0 fail}} {{or 0 1 fail}} {{2 | and 1}} {{2 | or 0}}", "0 1 2 2"),
        ("{{join nil}}{{join .none}}{{join (words `a` `b`)}}", "ab"),
    ],
)
def test_template_renders_expected_text(text, expected):
    assert render(text) == expected


def test_template_can_be_rendered_repeatedly():
    template = Template.parse("t", "{{$x := .}}{{range seq 2}}{{$x}}{{end}}", FUNCTIONS)
    assert [template.render("a"), template.render("b")] == ["aa", "bb"]


def test_custom_function_overrides_builtin():
    own = {"or": function("(int, int) int")(lambda first, second: first | second)}
    assert Template.parse("t", "{{or 1 2}}", own).render() == "3"


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("{{fail}}", '1:2: executing "t" at <fail>: error calling fail: as asked'),
        ("é\né {{join (words 1)}}", '2:17: executing "t" at <1>: expected string; found 1'),
        ("{{define `u`}}{{fail}}{{end}}{{template `u`}}", '1:16: executing "u" at <fail>'),
        ("{{template `u` .text}}", '1:11: executing "t" at <{{template "u" .text}}>'),
        ("{{(fail | join).a}}", '1:3: executing "t" at <fail>'),
    ],
)
def test_errors_include_the_position(text, place):
    assert error_message(text).startswith(f"template: t:{place}")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{template `u`}}", 'template "u" not defined'),
        ("{{if 0}}{{$x := 1}}{{else}}{{$x}}{{end}}", "undefined variable: $x"),
        ("{{nil}}", "nil is not a command"),
        ("{{2 | .text}}", "text is not a method but has arguments"),
        ("{{.nil.x}}", "nil pointer evaluating interface {}.x"),
        ("{{join 1}}", "can't handle 1 for arg of type []string"),
        ("{{range 3}}{{end}}", "range can't iterate over 3"),
        ("{{fold 9999}}", "a value is nested too deeply"),
    ],
)
def test_execution_error_names_the_cause(text, message):
    assert error_message(text).endswith(f">: {message}")


def test_template_recursion_depth_is_limited(monkeypatch):
    recursive = "{{define `u`}}{{if .}}{{template `u` (slice . 1)}}{{end}}{{end}}{{template `u` .}}"
    assert Template.parse("t", recursive, FUNCTIONS).render("x" * 3000) == ""
    monkeypatch.setattr("kvraft.lib.go.template.execution.MAX_TEMPLATE_DEPTH", 50)
    endless = "{{define `u`}}{{template `u`}}{{end}}{{template `u`}}"
    assert error_message(endless).endswith("exceeded maximum template depth (50)")


def calls_in(work):
    """The number of function calls: a measure of time that does not depend on other processes."""
    calls = 0

    def count(frame, event, argument):
        nonlocal calls
        calls += event in ("call", "c_call")

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        work()
    finally:
        sys.setprofile(before)
    return calls


@pytest.mark.parametrize(
    "piece",
    [
        "text {{.text}}\n",
        "{{$x := .n}}{{if eq $x 1}}a{{else if $x}}b{{end}}",
        "{{range seq 3}}{{.}}{{end}}",
        "{{if 1}}{{end}}{{- /* c */ -}}",
        "{{define `u`}} {{end}}{{template `u`}}",
    ],
)
@pytest.mark.ci
def test_render_cost_is_linear_in_template_size(piece):
    assert calls_in(lambda: render(piece * 500)) < 11 * calls_in(lambda: render(piece * 50))


def test_render_cost_is_linear_in_item_count():
    template = Template.parse("t", "{{range $i, $x := .}}{{$i}}{{len $x}}{{end}}", FUNCTIONS)
    short, long = (Slice(STRINGS, ["x"] * count) for count in (100, 1000))
    assert calls_in(lambda: template.render(long)) < 11 * calls_in(lambda: template.render(short))


PIECES = (
    "{{ }} {{- -}} if else end range with define template block break continue nil . $ $x $y := "
    "= | ( ) , .Key .a.b true 1 2.5 0x 'a' \"b\" `u` \" ' ` /* */ and or eq len index printf seq "
    "pair fail words {{if {{end}} {{else}} {{range {{define {{$x:= @ é \x00"
).split()


@pytest.mark.ci
@settings(max_examples=200)
@given(st.lists(st.sampled_from([*PIECES, " ", "\n"]), max_size=25))
def test_arbitrary_template_renders_or_raises_template_error(pieces):
    for text in ("".join(pieces), "{{" + " ".join(pieces) + "}}"):
        try:
            made = Template.parse("t", text, FUNCTIONS).render(Pair("k", dict(DATA)))
        except TemplateError as error:
            made = str(error)
        assert isinstance(made, str)


@given(st.text().filter(lambda text: "{{" not in text))
def test_text_without_actions_stays_as_it_is(text):
    assert render(text) == text


# Nested statements are compared with a model. It calls itself for each body, keeps a dictionary for
# each block, and leaves loops by an exception; the execution does none of this.


class LoopExit(Exception):
    """A `break` or `continue` that propagates to the enclosing loop."""


def random_body(random, depth, in_loop):
    kinds = ["show", ":=", "="]
    kinds += ["break", "continue"] * in_loop + ["if", "range"] * (depth > 0)
    return [random_statement(random, kind, depth, in_loop) for kind in random.choices(kinds, k=3)]


def random_statement(random, kind, depth, in_loop):
    name, number = random.choice("xy"), random.randrange(4)
    if kind in ("break", "continue"):
        return (kind,)
    if kind == "show":
        return (kind, name)
    if kind in (":=", "="):
        return (kind, name, number)
    otherwise = random_body(random, depth - 1, in_loop)
    if kind == "if":
        return (kind, name, random_body(random, depth - 1, in_loop), otherwise)
    return (kind, name, number, random_body(random, depth - 1, True), otherwise)


def written(body):
    """The body as text of a template."""
    text = ""
    for statement in body:
        match statement:
            case ("show", name):
                text += f"{{{{${name}}}}},"
            case (":=" | "=" as sign, name, number):
                text += f"{{{{${name} {sign} {number}}}}}"
            case ("if", name, then, otherwise):
                text += f"{{{{if ${name}}}}}{written(then)}{{{{else}}}}{written(otherwise)}"
                text += "{{end}}"
            case ("range", name, number, each, otherwise):
                text += f"{{{{range ${name} := seq {number}}}}}{written(each)}"
                text += f"{{{{else}}}}{written(otherwise)}{{{{end}}}}"
            case (keyword,):
                text += f"{{{{{keyword}}}}}"
    return text


def interpret(body, variables, printed):
    """Run a body."""
    for statement in body:
        match statement:
            case ("show", name):
                printed.append(f"{variables[name]},")
            case (":=", name, number):
                variables[name] = number
            case ("=", name, number):
                next(block for block in variables.maps if name in block)[name] = number
            case ("if", name, then, otherwise):
                interpret(then if variables[name] else otherwise, variables.new_child(), printed)
            case ("range", name, number, each, otherwise):
                loop(name, number, each, variables, printed)
                if not number:  # the variable is still the list
                    interpret(otherwise, variables.new_child({name: []}), printed)
            case (keyword,):
                raise LoopExit(keyword)


def loop(name, number, body, variables, printed):
    for item in range(number):
        try:
            interpret(body, variables.new_child({name: item}), printed)
        except LoopExit as leave:
            if leave.args == ("break",):
                return


@pytest.mark.ci
@settings(max_examples=100)
@given(st.integers(0, 1 << 32))
def test_nested_statements_match_the_reference_model(seed):
    body = random_body(Random(seed), depth=3, in_loop=False)
    printed = []
    interpret(body, ChainMap({"x": 0, "y": 1}), printed)
    template = Template.parse("t", "{{$x := 0}}{{$y := 1}}" + written(body), FUNCTIONS)
    assert template.render() == "".join(printed)

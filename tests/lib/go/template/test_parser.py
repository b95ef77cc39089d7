"""The template parser: syntax trees and syntax errors."""

import pytest

from kvraft.lib.go.template.errors import TemplateError
from kvraft.lib.go.template.nodes import Break, Call, If, Range, Text, With
from kvraft.lib.go.template.parser import parse
from kvraft.lib.go.template.pipelines import MAX_PARENTHESES

FUNCTIONS = frozenset(("f", "g"))


def error_message(text):
    with pytest.raises(TemplateError) as caught:
        parse("t", text, FUNCTIONS)
    return str(caught.value)


def test_if_range_and_with_are_parsed_into_nodes():
    body = parse(
        "t",
        "a{{if 1}}b{{else if 2}}c{{else}}d{{end}}"
        "{{range f}}{{break}}{{else}}e{{end}}{{with $x := 3}}{{$x}}{{end}}",
        FUNCTIONS,
    )["t"]
    text, condition, loop, scope = body
    assert text == Text("a")
    assert [(str(when), then) for when, then in condition.arms] == [
        ("1", (Text("b"),)),
        ("2", (Text("c"),)),
    ]
    assert condition.otherwise == (Text("d"),)
    assert isinstance(loop, Range)
    assert (str(loop.pipeline), loop.body, loop.otherwise) == ("f", (Break(),), (Text("e"),))
    assert isinstance(scope, With)
    assert str(scope.pipeline) == "$x := 3"


def test_define_and_block_create_named_templates():
    bodies = parse(
        "t", '{{define "a"}}1{{end}} {{template `a` .x}}{{block "b" 2}}3{{end}}', FUNCTIONS
    )
    assert sorted(bodies) == ["a", "b", "t"]
    assert bodies["a"] == (Text("1"),)
    assert bodies["b"] == (Text("3"),)
    assert [str(call) for call in bodies["t"] if isinstance(call, Call)] == [
        '{{template "a" .x}}',
        '{{template "b" 2}}',
    ]


@pytest.mark.parametrize("first", [" \n", "x"])
def test_nonempty_definition_overrides_empty_one(first):
    second = "x" if first != "x" else " \n"
    text = f'{{{{define "a"}}}}{first}{{{{end}}}}{{{{define "a"}}}}{second}{{{{end}}}}'
    assert parse("t", text, FUNCTIONS)["a"] == (Text("x"),)


@pytest.mark.parametrize(
    "pipeline",
    [
        'f "a" `b` 1.50 nil true . .a.b $ $.c',
        "(f 1 | g).a.b",
        "f.a (f | g) 'x'",
        "$x := f | g",
        "$x, $y := f",
    ],
)
def test_pipeline_str_reproduces_its_source(pipeline):
    (statement,) = parse("t", f"{{{{range {pipeline}}}}}{{{{end}}}}", FUNCTIONS)["t"]
    assert str(statement.pipeline) == pipeline


def test_trailing_pipe_is_accepted():
    (statement,) = parse("t", "{{f | }}", FUNCTIONS)["t"]
    assert str(statement.pipeline) == "f"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{range}}{{end}}", "missing value for range"),
        ("{{()}}", "missing value for parenthesized pipeline"),
        ("{{range $a, $b}}{{end}}", 'undefined variable "$b"'),
        ("{{range $a, 1}}{{end}}", "range can only initialize variables"),
        ("{{f | g | .}}", "non executable command in pipeline stage 3"),
        ("{{| f}}", 'unexpected "|" in command'),
        ("{{f @}}", 'unexpected "@" in operand'),
        ('{{f("x")}}', 'unexpected "(" in operand'),
        ("{{1.a}}", 'bad number syntax: "1.a"'),
        ('{{"x".a}}', 'unexpected . after term "\\"x\\""'),
        (r'{{"\z"}}', "invalid syntax"),
        ("{{else if f}}", "unexpected {{else}}"),
        ('{{define "a"}}{{else}}{{end}}', "unexpected {{else}} in define clause"),
        ('{{block "a" 1}}{{else}}{{end}}', "unexpected {{else}} in block clause"),
        ("{{if f}}{{else}}{{else}}{{end}}", "expected end; found {{else}}"),
        ("{{range f}}{{else if f}}{{end}}", "unexpected <if> in input"),
        ("{{with f}}{{else with f}}{{end}}", "unexpected <with> in else"),
        ("{{if f}}{{end f}}", 'unexpected "f" in end'),
        ('{{define "a"}}', "unexpected EOF"),
        ('{{if f}}{{define "a"}}{{end}}{{end}}', "unexpected <define> in command"),
        ("{{define a}}{{end}}", 'unexpected "a" in define clause'),
        ("{{template f}}", 'unexpected "f" in template clause'),
        ('1{{define "t"}}2{{end}}', 'template: multiple definition of template "t"'),
        ("{{range f}}{{else}}{{continue}}{{end}}", "{{continue}} outside {{range}}"),
        ('{{range f}}{{block "a" .}}{{break}}{{end}}{{end}}', "{{break}} outside {{range}}"),
        ("{{range f}}{{break f}}{{end}}", 'unexpected "f" in {{break}}'),
    ],
)
def test_syntax_error_names_the_cause(text, message):
    assert error_message(text).startswith(f"template: t:1: {message}")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("\n\n{{h}}", "t:3: function"),
        ("{{f\n\n", "t:3: unclosed action started at t:1"),
        ('\n{{f\n"}}', "t:3: unterminated quoted string in action started at t:2"),
        ("{{if f}}\n{{f}}\n{{/*", "t:3: unclosed comment"),
        ("{{if f}}\n\n", "t:3: unexpected EOF"),
    ],
)
def test_syntax_error_names_the_line(text, message):
    assert error_message(text).startswith(f"template: {message}")


def test_variables_are_scoped_to_their_statement():
    parse("t", "{{$x := 1}}{{if $y := 2}}{{$x}}{{$y}}{{else}}{{$y}}{{end}}{{$x}}", FUNCTIONS)
    assert "undefined" in error_message('{{$x := 1}}{{define "a"}}{{$x}}{{end}}')


def test_parenthesis_depth_is_limited():
    fits = "(" * MAX_PARENTHESES + "1" + ")" * MAX_PARENTHESES
    parse("t", f"{{{{{fits}}}}}", FUNCTIONS)
    assert error_message(f"{{{{({fits})}}}}") == (
        f"template: t:1: more than {MAX_PARENTHESES} nested parentheses"
    )


def test_statement_depth_is_unlimited():
    deep = 2000
    (statement,) = parse("t", "{{if 1}}" * deep + "{{end}}" * deep, FUNCTIONS)["t"]
    assert isinstance(statement, If)

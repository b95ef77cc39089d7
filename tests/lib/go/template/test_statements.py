"""Nested statements, compared with a model that runs them as Python would.

The model calls itself for each body, keeps a dictionary for each block, and leaves loops by an
exception; the execution does none of this.
"""

from __future__ import annotations

from collections import ChainMap
from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.lib.go.template import Template
from kvraft.lib.go.template.signatures import function
from kvraft.lib.go.template.values import INTEGERS, Slice

FUNCTIONS = {"seq": function("(int) []int")(lambda end: Slice(INTEGERS, range(end)))}


class Leave(Exception):
    """A `break` or `continue` on its way to the loop."""


def some_body(random, depth, in_loop):
    kinds = ["show", ":=", "="]
    kinds += ["break", "continue"] * in_loop + ["if", "range"] * (depth > 0)
    return [some_statement(random, kind, depth, in_loop) for kind in random.choices(kinds, k=3)]


def some_statement(random, kind, depth, in_loop):
    name, number = random.choice("xy"), random.randrange(4)
    if kind in ("break", "continue"):
        return (kind,)
    if kind == "show":
        return (kind, name)
    if kind in (":=", "="):
        return (kind, name, number)
    otherwise = some_body(random, depth - 1, in_loop)
    if kind == "if":
        return (kind, name, some_body(random, depth - 1, in_loop), otherwise)
    return (kind, name, number, some_body(random, depth - 1, True), otherwise)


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


def run(body, variables, printed):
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
                run(then if variables[name] else otherwise, variables.new_child(), printed)
            case ("range", name, number, each, otherwise):
                loop(name, number, each, variables, printed)
                if not number:  # the variable is still the list
                    run(otherwise, variables.new_child({name: []}), printed)
            case (keyword,):
                raise Leave(keyword)


def loop(name, number, body, variables, printed):
    for item in range(number):
        try:
            run(body, variables.new_child({name: item}), printed)
        except Leave as leave:
            if leave.args == ("break",):
                return


@settings(max_examples=100)
@given(st.integers(0, 1 << 32))
def test_statements_do_what_the_model_does(seed):
    body = some_body(Random(seed), depth=3, in_loop=False)
    printed = []
    run(body, ChainMap({"x": 0, "y": 1}), printed)
    template = Template.parse("t", "{{$x := 0}}{{$y := 1}}" + written(body), FUNCTIONS)
    assert template.render() == "".join(printed)

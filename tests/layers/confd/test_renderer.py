"""Rendering of Go and Jinja2 templates, and the template functions that query the host."""

import socket

import pytest

from kvraft.layers.confd.functions.host import Service
from kvraft.layers.confd.functions.keys import Keys
from kvraft.layers.confd.renderer import (
    Renderer,
    RenderingError,
    SystemHost,
    compile_jinja,
    functions,
)
from kvraft.lib.go.template.builtins import BUILTINS
from kvraft.lib.go.template.verbs import text_of
from kvraft.lib.net import srv as services
from kvraft.lib.net.srv import SrvLookupError
from tests.layers.confd.fakes import FakeHost

VALUES = Keys(
    {"/app/name": "shop", "/web/a": "10.0.0.1", "/web/b": "10.0.0.2", "/conf": '{"a": [1]}'}
)
TEXTS = {"a.tmpl": 'é {{getv "/app/name"}}\n', "a.j2": 'é {{ getv("/app/name") }}\n'}


@pytest.mark.parametrize("name", TEXTS)
def test_utf8_template_renders_without_bom_and_utf16_is_rejected(tmp_path, name):
    """The output is UTF-8 without a byte order mark; otherwise rendering fails."""
    path = tmp_path / name
    for encoding in ("utf-8", "utf-8-sig"):
        path.write_text(TEXTS[name], encoding)
        assert Renderer(str(path), VALUES).render() == "é shop\n".encode()
    for encoding in ("utf-16", "utf-16-le", "utf-16-be"):
        path.write_text(TEXTS[name], encoding)
        with pytest.raises(RenderingError, match="saved as UTF-16; save it as UTF-8"):
            Renderer(str(path), VALUES).render()


@pytest.mark.parametrize(("name", "text"), [("a.tmpl", "{{.name}}"), ("a.j2", "{{ name }}")])
def test_extra_variables_are_available_to_templates(tmp_path, name, text):
    (tmp_path / name).write_text(text)
    assert Renderer(str(tmp_path / name), Keys({})).render({"name": "shop"}) == b"shop"


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ('{{ getv("/app/name") }}\n', "shop\n"),
        ('{{ getv("/nope", "other") }}', "other"),
        (
            '{% for pair in gets("/web/*") %}{{ pair.key }}={{ pair.value }} {% endfor %}',
            "/web/a=10.0.0.1 /web/b=10.0.0.2 ",
        ),
        ('{{ getvs("/web/*") | join(",") }}', "10.0.0.1,10.0.0.2"),
        ('{{ ls("/web") | length }} {{ exists("/web") }}', "2 False"),
        ('{{ json(getv("/conf")).a[0] }} {{ json(getv("/conf")).a }}', "1 [1]"),
        ("{{ json('{\"port\": 8080}').port + 1 }}", "8081"),
        ("{{ jsonArray('[12345678901234567890,0.5,2.0]') }}", "[12345678901234567890, 0.5, 2.0]"),
        ("é{{ toUpper('é') }}", "éÉ"),
    ],
)
def test_jinja_templates_can_call_confd_functions(template, text):
    assert compile_jinja("/none/a.j2", template, VALUES)(None) == text


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("a\n{% if %}", "template: a.j2:2: Expected an expression"),
        ("a\n\n{{ nope }}", "template: a.j2:3: 'nope' is undefined"),
        ('\n{{ getv("/nope") }}', "template: a.j2:2: key does not exist: /nope"),
        (
            "{{ getv.__globals__ }}",
            "access to attribute '__globals__' of 'method' object is unsafe",
        ),
        ("{{ 1 / 0 }}", "template: a.j2:1: division by zero"),
    ],
)
def test_jinja_errors_raise_rendering_error(template, message):
    with pytest.raises(RenderingError) as caught:
        compile_jinja("/none/a.j2", template, VALUES)(None)
    assert message in str(caught.value)


def test_jinja_includes_come_from_the_same_directory(tmp_path):
    part, path = tmp_path / "part.j2", str(tmp_path / "a.j2")
    for encoding in ("utf-8", "utf-8-sig"):
        part.write_text('{{ getv("/app/name") }}', encoding)
        assert compile_jinja(path, "{% include 'part.j2' %}!", VALUES)(None) == "shop!"
    part.write_text("shop", "utf-16")
    with pytest.raises(
        RenderingError, match="included template is not valid UTF-8; save it as UTF-8"
    ):
        compile_jinja(path, "{% include 'part.j2' %}!", VALUES)(None)
    for name in ("../part.j2", "/etc/hostname"):
        with pytest.raises(RenderingError, match=f"a.j2:1: '?{name}"):
            compile_jinja(path, f"{{% include '{name}' %}}", VALUES)(None)


# The functions that confd's manual lists.
NAMES = """
    add atoi base base64Decode base64Encode contains datetime dir div exists fileExists get getenv
    gets getv getvs join json jsonArray lookupIP lookupIPV4 lookupIPV6 lookupSRV ls lsdir map mod
    mul parseBool replace reverse seq sortByLength sortKVByLength split sub toLower toUpper
    trimSuffix
""".split()


@pytest.fixture
def table():
    return functions(Keys({"/a": "1"}), FakeHost({"HOME": "/root"}))


def test_all_confd_functions_are_defined(table):
    assert sorted(table) == NAMES
    assert not set(table) & set(BUILTINS)


@pytest.mark.parametrize(
    ("name", "arguments", "text"),
    [
        ("getv", ["/a"], "1"),
        ("datetime", [], "2026-05-28 20:26:40 +0000 UTC"),
        ("getenv", ["HOME", "x"], "/root"),
        ("getenv", ["NOPE", "x"], "x"),
        ("getenv", ["NOPE"], ""),
        ("fileExists", ["/etc/hosts"], "true"),
        ("fileExists", ["/nope"], "false"),
        ("lookupIP", ["db"], "[10.0.0.10 10.0.0.2 ::1]"),
        ("lookupIPV4", ["db"], "[10.0.0.10 10.0.0.2]"),
        ("lookupIPV6", ["db"], "[::1]"),
        ("lookupIP", ["nobody"], "[]"),
        ("lookupSRV", ["db", "tcp", "example.com"], "[{a. 8 1 2} {a. 90 1 2} {b. 80 1 2}]"),
    ],
)
def test_functions_return_values_from_keys_and_host(table, name, arguments, text):
    assert text_of(table[name].call(*arguments)) == text


def test_system_host_reads_environment_and_checks_files(tmp_path, monkeypatch):
    monkeypatch.setenv("CONFD_T", "va")
    monkeypatch.delenv("CONFD_T_NONE", raising=False)
    assert SystemHost().variable("CONFD_T") == "va"
    assert SystemHost().variable("CONFD_T_NONE") == ""
    assert SystemHost().file_exists(str(tmp_path))
    assert not SystemHost().file_exists(str(tmp_path / "nope"))


def test_system_host_clock_is_monotonic():
    earlier, later = SystemHost().now(), SystemHost().now()
    assert earlier.monotonic_ns <= later.monotonic_ns
    assert text_of(earlier).count(" ") == 4


def test_system_host_resolves_addresses(monkeypatch):
    def found(name, port, **_):
        if name != "db":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(0, 0, 0, "", ("10.0.0.1", 0)), (0, 0, 0, "", ("::1", 0, 0, 0))]

    monkeypatch.setattr(socket, "getaddrinfo", found)
    assert sorted(SystemHost().addresses("db")) == ["10.0.0.1", "::1"]
    assert SystemHost().addresses("nobody") == []


def test_system_host_resolves_srv_records_and_logs_errors(monkeypatch, caplog):
    """On an error a template finds nothing, as in confd, but the log has a warning."""

    def look_up(name):
        if name == "_db._udp.example.com":
            raise SrvLookupError("no such host", missing=True)
        if name not in ("_db._tcp.example.com", "plain.example.com"):
            raise SrvLookupError(f"lookup {name}: connection refused")
        return [services.SrvRecord("host.example.com.", 80, 1, 2)]

    monkeypatch.setattr(services, "look_up", look_up)
    found = [Service("host.example.com.", 80, 1, 2)]
    assert SystemHost().services("db", "tcp", "example.com") == found
    assert SystemHost().services("", "", "plain.example.com") == found
    assert SystemHost().services("db", "udp", "example.com") == []
    assert not caplog.messages
    assert SystemHost().services("", "", "other.example.com") == []
    assert caplog.messages == ["lookup other.example.com: connection refused"]


def test_imported_template_keeps_no_state_between_files(tmp_path):
    (tmp_path / "part.j2").write_text("{% set comma = joiner() %}")
    (tmp_path / "a.j2").write_text("{% from 'part.j2' import comma %}{{ comma() }}{{ name }}")
    renderer = Renderer(str(tmp_path / "a.j2"), VALUES)
    assert [renderer.render({"name": name}) for name in "ab"] == [b"a", b"b"]

"""The settings of template resources, and the errors for invalid settings."""

import pytest

from kvraft.layers.confd import toml
from kvraft.layers.confd.resource import Resource, ResourceError, build, find, load
from kvraft.layers.confd.toml import TomlError

MINIMAL = 'src = "a.tmpl"\ndest = "/out"\n'


def read(text="", prefix=""):
    return build("a.toml", toml.parse(f"[template]\n{MINIMAL}{text}".encode()), "/t", prefix)


def test_minimal_resource_uses_defaults():
    assert read() == Resource("a.toml", "/t/a.tmpl", "/out", "/", ())


def test_absolute_src_is_relative_to_template_directory():
    document = toml.parse(b'[template]\nsrc = "/sub/a.tmpl"\ndest = "out"')
    assert build("a.toml", document, "/t").src == "/t/sub/a.tmpl"


@pytest.mark.parametrize(
    ("resource_prefix", "global_prefix", "key", "expected"),
    [
        ("", "", "/db", "/db"),
        ("app", "", "db", "/app/db"),
        ("/app/", "", "/db/", "/app/db"),
        ("/app", "/prod", "db", "/prod/db"),
        ("", "prod", "/", "/prod"),
        ("", "", "", "/"),
        ("/a", "", "../../b", "/b"),
    ],
)
def test_store_keys_are_joined_with_prefix(resource_prefix, global_prefix, key, expected):
    assert read(f'prefix = "{resource_prefix}"\nkeys = ["{key}"]', global_prefix).store_keys == (
        expected,
    )


@pytest.mark.parametrize(
    ("text", "mode"),
    [("0644", 0o644), ("0o600", 0o600), ("", None), ("0x1ff", 0o777)],
)
def test_mode_is_parsed_as_go_integer_literal(text, mode):
    assert read(f'mode = "{text}"').mode == mode


def test_kvraft_specific_settings_are_parsed():
    found = read(
        'min_keys = 2\ncheck_cmd_timeout = "1m30s"\nreload_cmd_timeout = "0.5s"\n'
        'reload_retry = "2h"\nreload_lock = "locks/nginx"'
    )
    assert found.min_keys == 2
    assert (found.check_timeout_s, found.reload_timeout_s, found.reload_retry_s) == (90, 0.5, 7200)
    assert found.reload_lock == "/locks/nginx"
    found = read('reload_group = "web"\ndebounce = "2s"')
    assert (found.reload_group, found.debounce_s) == ("web", 2)


def test_each_adds_its_parent_directory_to_store_keys():
    """The directory above the pattern is read, whatever other keys are given."""
    for more, keys in (
        ("", ("/sites",)),
        ('keys = ["sites/"]', ("/sites",)),
        ('keys = ["/global"]\nprefix = "p"', ("/p/global", "/p/sites")),
    ):
        text = f'[template]\nsrc = "a"\neach = "sites/*"\ndest = "/out/{{{{.name}}}}"\n{more}'
        found = build("a.toml", toml.parse(text.encode()), "/t")
        assert (found.each, found.store_keys, found.prune) == ("/sites/*", keys, False)


@pytest.mark.parametrize(
    ("text", "seconds"), [('"500ms"', 0.5), ('"1d"', 86400), ('"3"', 3), ("3", 3)]
)
def test_durations_accept_units_and_plain_seconds(text, seconds):
    assert read(f"debounce = {text}").debounce_s == seconds


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('mode = "rw"', 'line 4: mode: strconv.ParseUint: parsing "rw": invalid syntax'),
        ('mode = "0x100000000"', "value out of range"),
        ('reload_retry = "soon"', 'line 4: reload_retry: "soon": expected a duration such as'),
        ('check_cmd_timeout = "0s"', "must be above zero"),
        ('reload_lock = "/"', 'line 4: reload_lock: "/" is not a key'),
        (
            'each = "/sites/*"',
            'line 3: dest: use each together with a name placeholder, as in "/etc/nginx',
        ),
        ("prune = true", "line 4: prune: requires each"),
        (
            'reload_group = "a"\nreload_cmd = "x {{.dest}}"',
            "line 5: reload_cmd: the command runs once",
        ),
    ],
)
def test_invalid_setting_is_rejected(text, message):
    with pytest.raises(TomlError) as caught:
        read(text)
    assert message in str(caught.value)


def test_errors_name_the_file(tmp_path):
    file = tmp_path / "a.toml"
    for text, message in [
        ("src = 'a'", "empty src template: there is no [template] table"),
        ("[template]\nsrc = 'a'", "empty dest"),
        ("[template", "line 1: "),
        ("[template]\nsrc = 'a'\ndest = '{{.name}}'", "line 3: dest: use each together with"),
        ("[template]\nsrc = 'a'\ndest = '{{.name}}/a'\neach = '*'", "line 3: dest: {{.name}} is"),
        ("[template]\nsrc = 'a'\ndest = '{{.name}}'\neach = '['", 'line 4: each: "[": syntax'),
    ]:
        file.write_text(text)
        with pytest.raises(ResourceError) as caught:
            load(str(file), str(tmp_path), "")
        assert str(caught.value).startswith(f"Cannot process template resource {file} - {message}")
    with pytest.raises(ResourceError, match="No such file or directory"):
        load(str(tmp_path / "none"), str(tmp_path), "")


@pytest.mark.parametrize(
    ("text", "mode"),
    [
        *((text, int(text, 8)) for text in ("700", "600", "644", "440", "400", "0420")),
        *((str(mode), mode) for mode in (0o644, 0o600, 0o755, 0o640)),
        ("0x1a4", 0o644),
    ],
)
def test_a_mode_is_octal_unless_only_the_decimal_reading_is_plausible(text, mode, tmp_path, caplog):
    file = tmp_path / "a.toml"
    file.write_text(f"[template]\n{MINIMAL}mode = '{text}'")
    assert load(str(file), str(tmp_path), "").mode == mode
    assert not caplog.messages


def test_unknown_settings_are_logged_with_suggestions(tmp_path, caplog):
    """The original confd ignores such settings silently."""
    file = tmp_path / "a.toml"
    file.write_text(
        f"[template]\n{MINIMAL}owner = 'nginx'\nchekc_cmd = 'x'\nx = 1\n[template2]\na = 1"
    )
    load(str(file), str(tmp_path), "")
    ignored = "unknown setting ignored"
    alone = "ignored; a file defines one resource, with all settings under [template]"
    assert caplog.messages == [
        f"{file}: line 7: template2: {alone}",
        f"{file}: line 5: chekc_cmd: {ignored}; did you mean check_cmd?",
        f"{file}: line 4: owner: {ignored}; did you mean uid, which takes a number?",
        f"{file}: line 6: x: {ignored}",
    ]


def test_resources_are_found_at_any_depth_in_order(tmp_path):
    top = tmp_path / "conf.d"
    for name in ("b.toml", "a/z.toml", "a.txt", "ctoml", "a/x/y.toml"):
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).touch()
    names = ["a/x/y.toml", "a/z.toml", "b.toml", "ctoml"]
    assert find(str(tmp_path)) == [str(top / name) for name in names]
    with pytest.raises(FileNotFoundError):
        find(str(tmp_path / "none"))

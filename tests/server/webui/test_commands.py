"""The "Copy as" commands of the web UI, whose key may come from an untrusted link."""

import shutil
import subprocess
from urllib.parse import quote

import pytest

from tests.server.webui.conftest import choose_action, go_to, with_v3

pytestmark = [pytest.mark.chromium, pytest.mark.ci]
expect = pytest.importorskip("playwright.sync_api").expect

CONTROL_CHARACTERS = [chr(code) for code in (*range(0x20), *range(0x7F, 0xA0))]


def commands_for(page, api, paths):
    script = """async ([api, paths]) => {
        const { shellCommands } = await import("/ui/commands.js");
        return paths.map((path) => shellCommands(api, path));
    }"""
    return page.evaluate(script, [api, paths])


@with_v3
def test_link_with_control_characters_offers_no_etcdctl_command(page):
    page.evaluate("navigator.clipboard.writeText = async (text) => { window.copied = text }")
    go_to(page, "!v3:a%20b")
    expect(page.locator("#chosen h1")).to_contain_text("a b")
    choose_action(page, "Copy as etcdctl")
    assert page.evaluate("copied").endswith(" get -- 'a b'")

    go_to(page, "!v3:a%03%0Atouch%20ran%0A")
    expect(page.locator("#chosen h1")).to_contain_text("touch ran")
    expect(page.locator("#chosen")).to_contain_text("This key does not exist.")
    expect(page.get_by_role("button", name="Copy as", include_hidden=True)).to_have_count(0)


def test_no_command_contains_a_control_character(page):
    names = [f"/a{character}b{end}" for character in CONTROL_CHARACTERS for end in ("", "/")]
    assert commands_for(page, "v3", names) == [{}] * len(names)
    for name, commands in zip(names, commands_for(page, "v2", names), strict=True):
        assert list(commands) == ["curl"]
        assert commands["curl"].endswith("/v2/keys" + quote(name.rstrip("/")))


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_shell_reads_the_key_as_one_literal_argument(shell, page, tmp_path):
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    cases = [("v2", "kvraftctl", key) for key in ("/a\\'; echo ran; #", "/a\\\\", "/$(echo ran)")]
    cases += [("v3", "etcdctl", key) for key in ("=ls", "%self", "~", "'; echo ran; #", "*")]
    for api, program, key in cases:
        (commands,) = commands_for(page, api, [key])
        script = commands[program].replace(program, "printf '%s\\n'", 1)
        output = subprocess.check_output([shell, "-c", script], cwd=tmp_path, text=True)
        assert output.splitlines()[-1] == key

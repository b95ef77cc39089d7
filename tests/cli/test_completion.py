"""Completion scripts: well-formed, complete, and bash completes as it should."""

import shutil
import subprocess

import pytest

from kvraft.lib.cli.flags import Command
from kvraft_cli.table import COMMANDS, EXTRA_COMMANDS, GLOBAL_FLAGS
from tests.cli.conftest import kvraftctl

SHELLS = ("bash", "zsh", "fish")
EXTRA_NAMES = [command.name for command in EXTRA_COMMANDS]


@pytest.fixture
def script(tmp_path):
    path = tmp_path / "completion.bash"
    path.write_text(kvraftctl("completion", "bash").out)
    return path


def complete(script, *words):
    """The words that bash offers for the last of these."""
    quoted = " ".join(f"'{word}'" for word in ("kvraftctl", *words))
    text = (
        f"source {script}; complete -p kvraftctl >/dev/null || exit 1; COMP_WORDS=({quoted}); "
        f'COMP_CWORD={len(words)}; _kvraftctl; printf "%s\\n" "${{COMPREPLY[@]}}"'
    )
    ran = subprocess.run(
        ["bash", "-uc", text], capture_output=True, text=True, timeout=20, check=False
    )
    assert (ran.returncode, ran.stderr) == (0, "")
    return ran.stdout.split()


@pytest.mark.parametrize("shell", SHELLS)
def test_every_command_and_flag_is_in_the_script(shell):
    ran = kvraftctl("completion", shell)
    assert (ran.code, ran.err) == (0, "")
    for entry in COMMANDS:
        assert entry.name in ran.out
        commands = (entry,) if isinstance(entry, Command) else (*entry.commands, *entry.extra)
        for flag in (flag for command in commands for flag in command.flags):
            assert flag.names[0] in ran.out
    for name in (*EXTRA_NAMES, *(flag.names[0] for flag in GLOBAL_FLAGS)):
        assert name in ran.out
    for name in ("until-idle", "if-absent", "tolerance", "value-bytes"):
        assert name in ran.out


@pytest.mark.ci
@pytest.mark.parametrize("shell", SHELLS)
def test_the_shell_itself_accepts_the_script(shell, tmp_path):
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    path = tmp_path / "script"
    path.write_text(kvraftctl("completion", shell).out)
    ran = subprocess.run(
        [shell, "-n", str(path)], capture_output=True, text=True, timeout=20, check=False
    )
    assert (ran.returncode, ran.stderr) == (0, "")


@pytest.mark.ci
def test_bash_completes_commands_flags_values_and_files(script, tmp_path):
    (tmp_path / "dump.json").touch()
    assert set(complete(script, "")) >= {"get", "set", "member", "help", *EXTRA_NAMES}
    assert complete(script, "upd") == ["update", "updatedir"]
    assert complete(script, "--endpoints", "http://x", "upd") == ["update", "updatedir"]
    assert "--endpoints" in complete(script, "--e")
    assert complete(script, "--output", "") == ["simple", "extended", "json"]
    assert complete(script, "-o", "e") == ["extended"]
    assert complete(script, "member", "") == ["list", "add", "remove", "update"]
    assert complete(script, "role", "grant", "--rea") == ["--read", "--readwrite"]
    assert complete(script, "set", "k", "v", "--tt") == ["--ttl"]
    assert complete(script, "help", "exp") == ["export"]
    assert complete(script, "sync", "--once", "--ttl") == ["--ttl-poll"]
    assert complete(script, "import-json", "--ttl", "") == ["left", "restart", "drop"]
    assert complete(script, "import-json", f"{tmp_path}/d") == [f"{tmp_path}/dump.json"]
    assert complete(script, "export", "-o", "x", "--hid") == ["--hidden"]
    assert complete(script, "completion", "b") == ["bash"]


@pytest.mark.ci
@pytest.mark.parametrize(
    "flags",
    [
        "--endpoints http : //a : 2379,http : //b : 2379",
        "--endpoints = http : //[ :: 1] : 2379",
        "--endpoints http : //me : word @ a -u me : word",
        "--output = json --debug = true",
    ],
)
def test_bash_completes_after_a_value_that_it_has_split(script, flags):
    assert complete(script, *flags.split(), "upd") == ["update", "updatedir"]
    assert complete(script, *flags.split(), "member", "l") == ["list"]


@pytest.mark.ci
@pytest.mark.skipif(not shutil.which("fish"), reason="fish is not installed")
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("--endpoints http://a:2379 upd", ["update", "updatedir"]),
        ("-o json member li", ["list"]),
        ("get upd", []),
    ],
)
def test_fish_completes_one_command_after_the_value_of_a_flag(line, expected, tmp_path):
    text = f"{kvraftctl('completion', 'fish').out}complete -C 'kvraftctl {line}'"
    command = [shutil.which("fish"), "--no-config", "-c", text]
    output = subprocess.check_output(command, text=True, env={"HOME": str(tmp_path)})
    assert [each.split("\t")[0] for each in output.splitlines()] == expected


def test_zsh_is_told_that_a_short_flag_takes_a_value():
    assert "'-o=[" in kvraftctl("completion", "zsh").out


def test_name_option_sets_the_completed_command():
    assert kvraftctl("completion", "bash", "--name", "etcdctl").out.endswith(
        "complete -F _etcdctl etcdctl\n"
    )


def test_unknown_shell_error_lists_the_supported_shells():
    ran = kvraftctl("completion", "csh")
    assert (ran.code, ran.out) == (2, "")
    error = ran.err.replace("'", "")  # only some versions of argparse quote the choices
    assert "argument shell: invalid choice: csh" in error
    assert "(choose from bash, zsh, fish)" in error


@pytest.mark.parametrize("name", ["a b;rm", "", "/bin/etcdctl", "$(x)", "é"])
def test_invalid_command_name_is_rejected(name):
    ran = kvraftctl("completion", "bash", "--name", name)
    assert (ran.code, ran.out) == (2, "")
    assert f"argument --name: {name!r} must be a command name" in ran.err

"""Programs of a lab's hosts that are shell scripts."""

from __future__ import annotations

import subprocess

from kvraft.tools.lab import programs


def test_sudo_runs_its_arguments(tmp_path):
    programs.install(str(tmp_path), {})
    sudo = f"{tmp_path}{programs.BIN_DIR}/sudo"
    for words in (
        ["printf", "%s|", "-u", "a b"],
        ["-E", "-u", "core", "--", "printf", "%s|", "-u", "a b"],
        ["-n", "--user", "root", "A=a b", "sh", "-c", 'printf "%s|" -u "$A"'],
    ):
        assert subprocess.check_output((sudo, *words), text=True) == "-u|a b|"

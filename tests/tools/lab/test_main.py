"""The arguments of `kvraft lab`, and its documents."""

from __future__ import annotations

import pytest

from kvraft.tools.lab import main


def test_a_first_word_that_is_no_command(tmp_path, capsys):
    document = tmp_path / "user-data"
    document.touch()
    assert main.parse([]).command == "up"
    assert main.parse(["--workers", "1"]).workers == 1
    assert main.parse([str(document)]).document == str(document)
    assert main.parse(["logs"]).command == "logs"
    with pytest.raises(SystemExit):
        main.parse(["log"])
    assert "invalid choice: 'log'" in capsys.readouterr().err


def test_what_is_passed_over_in_a_document_is_said(tmp_path, capsys):
    document = tmp_path / "cloud-config.yml"
    document.write_text("#cloud-config\ncoreos:\n  etcd2:\n    nam: a\n")
    assert main._read(str(document)).startswith("#cloud-config")
    output = capsys.readouterr().err
    assert output == f'{document}:\nline 4: warning: unrecognized key "nam"\n'

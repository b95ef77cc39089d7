"""Unit files as people save them."""

import pytest

from kvraft.layers.fleet.ctl import submission
from kvraft.layers.fleet.unit_file import parse

CLEAN = "# why\n[Service]\nExecStart=/bin/sh -c \\\n  'sleep 9' \\\n  --\nNice=1\n"


@pytest.mark.parametrize(
    "data",
    [
        CLEAN.encode(),
        CLEAN.encode("utf-8-sig"),
        CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.replace("\n", " \t\n").encode(),
        CLEAN.rstrip().encode(),
    ],
    ids=["clean", "byte order mark", "Windows", "blanks", "no last newline"],
)
def test_one_unit_however_it_was_saved(data):
    assert submission.parse_content(data, "web.service").hash == parse(CLEAN).hash


@pytest.mark.parametrize(
    ("data", "reason", "place"),
    [
        (CLEAN.encode("utf-16"), "not UTF-8", "web.service:1"),
        (CLEAN.encode("utf-16-le"), "zero bytes", "web.service"),
        (CLEAN.encode() + b"Description=caf\xe9\n", "not UTF-8", "web.service:7"),
        (b"[Service]\n\nExecStart\n", "unexpected newline", "web.service:3: ExecStart"),
        (b"[Service] x\n", "found garbage", "web.service:1: [Service] x"),
    ],
)
def test_bad_files_are_refused_with_the_line(data, reason, place):
    with pytest.raises(submission.UnitSourceError, match=reason) as refused:
        submission.parse_content(data, "web.service")
    assert refused.value.place == place


def test_files_of_arguments(tmp_path):
    assert submission.path_of("web") == "web.service"
    assert submission.path_of("./units/web@1.socket") == "./units/web@1.socket"
    assert submission.template_path("units/web@1.service") == "units/web@.service"
    assert submission.template_path("web@.service") == submission.template_path("web.service") == ""
    assert submission.read_unit_file(f"{tmp_path}/web.service") is None
    assert submission.read_unit_file(f"{tmp_path}/none/web.service") is None
    with pytest.raises(submission.UnitSourceError, match="is a directory"):
        submission.read_unit_file(str(tmp_path))
    big = tmp_path / "big.service"
    big.write_bytes(b"#" * (submission.MAX_BYTES + 1))
    with pytest.raises(submission.UnitSourceError, match="larger than"):
        submission.read_unit_file(str(big))

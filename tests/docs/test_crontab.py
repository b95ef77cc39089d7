"""The manual's crontab works as its user, in the directory that its page creates."""

from __future__ import annotations

import getpass
import os
import pwd
import re
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.docs import markdown
from tests.docs.runner import ROOT

PAGE: Final = ROOT / "docs" / "guide" / "operating.md"
CRONTAB: Final = re.compile(r"^ *(?:[\d*/,-]+ ){5}(?P<user>\w+) (?P<command>.+)$", re.MULTILINE)
INSTALL: Final = re.compile(r"^\$ (install .*/backup)$", re.MULTILINE)
CREDENTIALS: Final = ("admin.env", "root.password", "members-ca.pem", "client.pem", "client.key")
# A stand-in for the program, which the crontab's user may not be able to read.
PROGRAM: Final = """\
#!/bin/sh
case $1 in
    backup) while [ "$1" != --out ]; do shift; done; echo whole > "$2" && echo "saved $2" ;;
    verify) grep whole "$2" ;;
esac
"""


@pytest.fixture
def machine() -> Iterator[Path]:
    """A root directory that any user can enter, with the stand-in installed."""
    with tempfile.TemporaryDirectory(prefix="kvraft-cron-") as name:
        root = Path(name)
        root.chmod(0o755)
        program = root / "opt" / "kvraft" / "bin" / "kvraft"
        program.parent.mkdir(parents=True)
        program.write_text(PROGRAM)
        program.chmod(0o755)
        yield root


def test_nightly_backup_job_saves_silently_and_deletes_old_backups(machine: Path) -> None:
    text = PAGE.read_text("utf-8")
    (line,) = CRONTAB.finditer(text)
    user, command = line["user"], line["command"]
    install = "\n".join(INSTALL.findall(text))
    if os.geteuid() != 0:  # only root can become another user
        install, user = install.replace(f"-o {user}", ""), getpass.getuser()
    absolute_paths = re.compile(r"(?<![\w.])/(?=opt/|backup\b)")
    (script,) = (block for block in markdown.parse(text).blocks if block.argument == "backup.sh")
    (machine / "backup.sh").write_text(absolute_paths.sub(f"{machine}/", "\n".join(script.text)))
    for name in CREDENTIALS:
        (machine / name).touch(0o600)

    subprocess.run(
        ["sh", "-ec", absolute_paths.sub(f"{machine}/", install)], cwd=machine, check=True
    )
    backups = machine / "backup"
    for age_days in (20, 2):
        old = backups / f"kvraft-{age_days}.backup"
        old.touch()
        os.utime(old, (time.time() - age_days * 86400,) * 2)
    account = pwd.getpwnam(user)
    done = subprocess.run(
        ["sh", "-c", absolute_paths.sub(f"{machine}/", command)],
        cwd=machine,
        user=account.pw_uid,
        group=account.pw_gid,
        extra_groups=[] if os.geteuid() == 0 else None,
        capture_output=True,
        text=True,
        check=False,
    )

    assert (done.returncode, done.stdout + done.stderr) == (0, "")  # cron would mail it
    new, kept = sorted(backups.glob("*.backup"), key=os.path.getsize, reverse=True)
    assert re.fullmatch(r"kvraft-\d{4}-\d\d-\d\d\.backup", new.name)
    assert kept.name == "kvraft-2.backup"

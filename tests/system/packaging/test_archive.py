"""The parts of the archive's build that need no download; test_distributions.py has the rest."""

import ctypes
import os
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system.packaging.files import PACKAGING

ARCHIVE = PACKAGING / "archive"
problems = runpy.run_path(str(ARCHIVE / "binaries.py"))["problems"]

pytestmark = pytest.mark.linux


def compile_library(target: Path, source: str, *flags: str) -> None:
    target.parent.mkdir(exist_ok=True)
    command = ("cc", "-shared", "-fPIC", "-x", "c", "-", "-o", target, *flags)
    subprocess.run(command, input=source, text=True, check=True)


@pytest.mark.skipif(not shutil.which("cc"), reason="no C compiler is installed")
@pytest.mark.skipif(
    sys.platform != "linux" or not hasattr(ctypes.CDLL(None), "gettid"), reason="needs glibc 2.30"
)
def test_binaries_that_need_more_than_an_old_host_has_are_reported(tmp_path):
    tree, other = tmp_path / "tree", tmp_path / "other"
    compile_library(other / "libother.so", "int other(void) { return 1; }")
    uses_other = "int other(void); int f(void) { return other(); }"
    compile_library(tree / "good.so", "int getpid(void); int f(void) { return getpid(); }")
    compile_library(tree / "new.so", "int gettid(void); int f(void) { return gettid(); }")
    compile_library(tree / "linked.so", uses_other, f"-L{other}", "-lother", "-Wl,-rpath,/build")
    assert problems(tree) == [
        "linked.so needs libother.so",
        "linked.so loads libraries from '/build'",
        "new.so needs glibc 2.30",
    ]


def test_launcher_passes_name_arguments_environment_and_status_through_a_link(tmp_path):
    tree = tmp_path / "a b"
    for directory in ("bin", "python/bin"):
        (tree / directory).mkdir(parents=True)
    (tree / "python/bin/python3").symlink_to(os.path.realpath(sys.executable))
    shown = "sys.argv, os.environ['a.b'], os.getenv('SHELLOPTS'), open('/proc/self/comm').read()"
    main = f"import os\ndef main(): print({shown}); return 7"
    launcher = (ARCHIVE / "launcher").read_text().replace("from @MODULE@ import main", main)
    (tree / "bin/kvraft").write_text(launcher)
    (tree / "bin/kvraft").chmod(0o755)
    (tmp_path / "etcd").symlink_to("a b/bin/kvraft")
    command = [str(tmp_path / "etcd"), "-c", "", "$x y"]
    environ = {"PATH": "", "PYTHONHOME": "/nonexistent", "a.b": "kept"}
    for options in ({}, {"SHELLOPTS": "errexit:pipefail"}):
        variables = environ | options
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        shown = f"{command} kept {options.get('SHELLOPTS')} etcd\n\n"
        assert (done.returncode, done.stdout, done.stderr) == (7, shown, "")

    copy = shutil.copy(tree / "bin/kvraft", tree)
    done = subprocess.run([copy], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (127, "")
    assert "link to this command instead of copying it" in done.stderr


def test_lock_pins_the_packages_for_both_architectures_by_checksum():
    lines = [line for line in (ARCHIVE / "conda.lock").read_text().splitlines() if line[0] != "#"]
    names = {"linux-64": set(), "linux-aarch64": set()}
    for line in lines:
        assert re.fullmatch(r"\S+ [\w-]+ [\w.]+ \w+ [0-9a-f]{64}", line)
        names[line.split()[0]].add(line.split()[1])
    assert names["linux-64"] >= names["linux-aarch64"] > {"python", "openssl"}

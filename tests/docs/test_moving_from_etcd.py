"""The migration guide works as written, there and back, if etcd has directories of its own.

tests/system/hosts/test_moving.py covers the default directories, and what systemd does.
"""

import re

import pytest

from tests.docs import markdown
from tests.docs.machines import Site
from tests.docs.runner import ROOT
from tests.support.admin import row

pytestmark = [pytest.mark.etcd35, pytest.mark.timeout(600)]

PAGE = ROOT / "docs" / "guide" / "moving-from-etcd.md"


@pytest.fixture
def site(tmp_path):
    made = Site(tmp_path)
    yield made
    made.close()


def fill(site):
    """Write keys and enable both kinds of auth. Returns the ID of a lease."""
    lease = site.v3("lease grant 3600").split()[1]
    for command in (
        "put app/k first",
        "put app/k second",
        f"put app/leased v --lease {lease}",
        "user add root:v3secret",
        "user grant-role root root",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user add app:password",
        "user grant-role app app",
        "auth enable",
    ):
        assert "Error" not in site.v3(command), command
    for command in (
        "set /old one",
        "user add root:secret",
        "role add app",
        "role grant app --path '/app/*' --readwrite",
        "user add web:password",
        "user grant web --roles app",
        "auth enable",
        "role remove guest",
    ):
        assert "Error" not in site.v2(command), command
    return lease


def check_v3(site, expected, lease):
    assert site.v3_state() == expected
    assert "app/leased" in site.v3(f"lease timetolive {lease} --keys")
    assert "permission denied" in site.v3("put other v", "app:password")
    assert "authentication failed" in site.v3("get app/k", "app:wrong")
    assert site.v3("put app/k newer", "app:password") == "OK\n"


def check_v2_auth(site):
    assert "Insufficient credentials" in site.v2("get /old", "root:wrong")
    assert "Insufficient credentials" in site.v2("get /old", "web:password")
    assert site.v2("set /app/k v", "web:password") == "v\n"
    assert {*site.v2("role list").split()} - {"guest"} == {"app", "root"}
    assert "/*" not in site.v2("role get guest")


def check_output(shown, printed):
    """The page shows the output of one run, whose numbers and IDs differ from this one's."""
    shown, printed = (
        [re.sub(r"\b(?:\d+|[0-9a-f]{12,16})\b", "0", line) for line in lines]
        for lines in (shown, printed.splitlines())
    )
    assert markdown.same(shown, printed), printed


def last_entry(output):
    term, index = re.search(r"last entry +term (\d+), index (\d+)", output).groups()
    return int(term), int(index)


def raft_index(output):
    index, term = row(output, "raft index").split(" of term ")
    return int(term), int(index)


def contents(site, block):
    return {row(output, "content") for output in site.on_each(block)}


def leave_default_directories(site, start):
    """Run an empty etcd in the default directory, as the installation of Debian's package does."""
    site.configure("etcd", has_wal_dir=False)
    site.on_each(start)
    site.wait_until_healthy()
    for machine in site.machines:
        machine.kill()


@pytest.mark.parametrize(("has_wal_dir", "data_dir"), [(True, None), (False, "srv/etcd")])
def test_three_members_move_to_kvraft_and_back(site, has_wal_dir, data_dir):
    blocks = markdown.parse(PAGE.read_text()).blocks
    find, prepare, mark, *steps = (one.text for one in blocks if one.language == "sh")
    there, (read_marker, hash_kvraft, save_v2, *back, add_v2, hash_etcd) = steps[:4], steps[4:]
    variables = mark[:-2]
    shown = [block.text for block in blocks if block.language == "text"]
    if data_dir:
        leave_default_directories(site, back[-1])
        for machine in site.machines:
            # etcdutl rejects a directory that is not empty, such as a mount point.
            (machine.root / data_dir / "lost+found").mkdir(parents=True)
    site.configure("etcd", has_wal_dir, data_dir)
    site.on_each(back[-1])
    site.wait_until_healthy()
    lease = fill(site)

    for files in site.on_each(find):
        assert f" /{data_dir or 'var/lib/etcd/default'}/member/snap/db" in files
    for findings in site.on_each(prepare):
        assert "is valid for another" in findings
        assert not re.search("^error", findings, re.MULTILINE), findings
    site.run(mark)
    expected = site.v3_state()
    printed = site.move(there, last_entry)
    site.run(variables + read_marker)
    assert contents(site, hash_kvraft) == {row(printed[0], "content")}
    check_v3(site, expected, lease)
    check_v2_auth(site)
    assert site.v2("get /old") == "one\n"
    assert site.v2("set /new two") == "two\n"
    assert site.v3("del move-marker") == "1\n"
    assert site.shell("\n".join(variables + read_marker)).returncode == 1

    site.run(variables + save_v2)
    saved = (site.root / "v2-auth.txt").read_text()
    assert "User: web\nRoles:  app\n" in saved
    assert "Role: app\nKV Read:\n\t/app/*\n" in saved
    assert site.v3("put app/last write") == "OK\n"
    site.run(mark)
    expected = site.v3_state()
    verified, _ = site.move(back, raft_index)
    assert row(verified, "content") not in contents(site, hash_etcd)
    assert "Key not found" in site.v2("get /old")
    site.run(variables + add_v2)
    site.run(variables + read_marker)
    assert contents(site, hash_etcd) == {row(verified, "content")}
    check_v3(site, expected, lease)
    assert [site.v2(f"get {key}") for key in ("/old", "/new")] == ["one\n", "two\n"]
    check_v2_auth(site)

    for lines, output in zip(shown, (*printed, verified), strict=True):
        check_output(lines, output.replace("/srv/etcd", "/var/lib/etcd/default"))

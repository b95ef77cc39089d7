"""Memory limits as Linux reports them, and the errors that mean that one is reached."""

import errno
import os
import resource
import threading

import pytest

from kvraft.lib.program import memory

V2_STAT = "anon 70\nfile 900\nshmem 10\n"
V1_STAT = "rss 1\ntotal_cache 900\ntotal_rss 80\n"


def write_cgroups(root, groups, files):
    paths = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in {**paths, "proc/self/cgroup": groups}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text + "\n")


@pytest.mark.parametrize(
    ("groups", "files", "ratio"),
    [
        ("0::/", {"memory.max": "100", "memory.stat": V2_STAT}, 0.8),
        (
            "0::/a/b",
            {"a/b/memory.max": "max", "a/memory.max": "100", "a/memory.stat": V2_STAT},
            0.8,
        ),
        (
            "4:memory:/docker/only-on-the-host\n1:cpu:/\n0::/",
            {"memory/memory.limit_in_bytes": "100", "memory/memory.stat": V1_STAT},
            0.8,
        ),
        (
            "4:memory:/",
            {"memory/memory.limit_in_bytes": str(2**63 - 4096), "memory/memory.stat": V1_STAT},
            0,
        ),
        ("0::/", {"memory.max": "max", "memory.high": "100", "memory.stat": V2_STAT}, 0.8),
        ("0::/", {"memory.max": "200", "memory.high": "100", "memory.stat": V2_STAT}, 0.8),
        (
            "4:memory:/",
            {
                "memory/memory.limit_in_bytes": str(2**63 - 4096),
                "memory/memory.stat": V1_STAT + "hierarchical_memory_limit 100",
            },
            0.8,
        ),
        ("", {}, 0),
    ],
)
def test_cgroup_limits_are_compared_with_memory_that_cannot_be_freed(
    tmp_path, groups, files, ratio
):
    write_cgroups(tmp_path, groups, files)
    assert memory.nearest_limit(str(tmp_path)).ratio == ratio
    assert memory.available_bytes(str(tmp_path)) == (100 if ratio else memory.machine_bytes())


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/a/b", {"a/memory.max": "max", "a/b/memory.max": "max"}, []),
        ("0::/a/b", {"a/memory.max": "100", "a/b/memory.max": "max"}, ["a"]),
        ("4:memory:/a/b", {"memory/a/b/tasks": ""}, ["b"]),
        (
            "4:memory:/a/b",
            {"memory/a/memory.limit_in_bytes": "9", "memory/a/b/tasks": ""},
            ["a", "b"],
        ),
        ("4:memory:/only-on-the-host", {"memory/tasks": ""}, ["memory"]),
        ("4:memory:/", {"memory/release_agent": ""}, []),
    ],
)
def test_statistics_are_read_only_where_a_limit_may_apply(
    tmp_path, monkeypatch, groups, files, expected
):
    write_cgroups(tmp_path, groups, files)
    read, paths = memory._read, []
    monkeypatch.setattr(memory, "_read", lambda path: paths.append(path) or read(path))
    memory.nearest_limit(str(tmp_path))
    assert [path.split("/")[-2] for path in paths if path.endswith("memory.stat")] == expected


@pytest.mark.parametrize(
    ("kind", "ratio"), [(resource.RLIMIT_AS, 0.9), (resource.RLIMIT_DATA, 0.5)]
)
@pytest.mark.linux
def test_nearest_limit_compares_usage_with_rlimits(tmp_path, monkeypatch, kind, ratio):
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/statm").write_text("90 1 1 1 0 50 0\n")
    limits = {kind: 100 * resource.getpagesize()}
    monkeypatch.setattr(resource, "getrlimit", lambda k: (limits.get(k, resource.RLIM_INFINITY), 0))
    assert memory.nearest_limit(str(tmp_path)).ratio == ratio


def test_a_limit_above_the_machines_memory_does_not_count(tmp_path):
    write_cgroups(tmp_path, "0::/", {"memory.max": str(1 << 60), "memory.stat": V2_STAT})
    assert memory.available_bytes(str(tmp_path)) == memory.machine_bytes()


@pytest.mark.parametrize(
    ("limits_mb", "available_mb"),
    [((1000, 900), 750), ((1000, 700), 700), ((200, 700), 50)],
)
@pytest.mark.linux
def test_available_bytes_excludes_unused_address_space(
    tmp_path, monkeypatch, limits_mb, available_mb
):
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/statm").write_text("90 1 1 1 0 50 0\n")
    limits = dict(zip((resource.RLIMIT_AS, resource.RLIMIT_DATA), limits_mb, strict=True))
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limits[kind] * 10**6, 0))
    assert memory.available_bytes(str(tmp_path)) == available_mb * 10**6


@pytest.mark.parametrize(
    ("cause", "expected"),
    [
        (MemoryError(), True),
        (OSError(errno.ENOMEM, ""), True),
        (RuntimeError("can't start new thread"), True),
        (OSError(errno.EIO, ""), False),
    ],
)
def test_failed_allocation_is_recognized_in_the_exception_chain(cause, expected):
    error = ValueError()
    error.__context__ = cause
    assert memory.is_exhaustion(error) is expected


@pytest.mark.parametrize(("limit", "sizes"), [(1 << 40, [1 << 20]), (resource.RLIM_INFINITY, [])])
@pytest.mark.linux
def test_thread_stacks_shrink_only_under_a_resource_limit(monkeypatch, limit, sizes):
    requested = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    monkeypatch.setattr(threading, "stack_size", requested.append)
    memory.shrink_thread_stacks()
    assert requested == sizes


@pytest.mark.linux
def test_machine_ratio_counts_resident_pages(tmp_path):
    assert memory.machine_ratio(str(tmp_path)) == 0
    pages = os.sysconf("SC_PHYS_PAGES")
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/statm").write_text(f"{pages} {pages // 4} 0 0 0 {pages} 0")
    assert memory.machine_ratio(str(tmp_path)) == pytest.approx(0.25, abs=0.001)

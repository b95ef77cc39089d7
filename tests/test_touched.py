"""The selection of tests for `make check`."""

from tests.support.touched import FLAG_AND_METRIC_FILES, FLAG_AND_METRIC_TESTS, ROOT, touched


def test_the_listed_files_exist():
    listed = (*FLAG_AND_METRIC_FILES, *FLAG_AND_METRIC_TESTS)
    assert [file for file in listed if not (ROOT / file.partition("::")[0]).exists()] == []


def test_only_files_of_flags_and_metrics_select_the_checks_of_their_lists():
    assert set(FLAG_AND_METRIC_TESTS) <= set(touched(["kvraft/embedded/options.py"]))
    assert "tests/embedded/test_options.py" in touched(["kvraft/server/running_member.py"])
    assert set(FLAG_AND_METRIC_TESTS).isdisjoint(touched(["kvraft/core/raft/log.py"]))

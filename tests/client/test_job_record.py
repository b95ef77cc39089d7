"""The stored formats of a job."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.client.job import MAX_TRACEBACK_CHARS
from kvraft.client.job_record import MAX_JOB_BYTES, JobRecord
from kvraft.client.model import JOB_PREFIX
from kvraft.client.value_codec import MAX_ERROR_CHARS

FIELDS = '"value": "7", "attempts": 2, "failed": false, "error": "e", "worker": "w"'


def test_stored_formats_are_read():
    first = JobRecord("7", 2, False, "e", "w")
    assert JobRecord.parse(f'{{"kvraft_job": 1, {FIELDS}}}') == first
    second = f'{{"kvraft_job": 2, {FIELDS}, "claim": "c", "since": 1.5}}'
    assert JobRecord.parse(second) == first._replace(claim="c", since=1.5)


@pytest.mark.parametrize(
    "text",
    [
        f'{{"kvraft_job": 2, {FIELDS}}}',
        f'{{"kvraft_job": 3, {FIELDS}, "claim": "c"}}',
        f'{{"kvraft_job": 1, {FIELDS}, "since": NaN}}',
        f'{{"kvraft_job": 1, {FIELDS}, "since": 1e300}}',
        '{"kvraft_job": 1}',
        "[]",
        pytest.param("[" * 10**5, id="deep"),
        "",
        None,
    ],
)
def test_other_texts_are_no_jobs(text):
    assert JobRecord.parse(text) is None


def test_only_a_job_that_can_be_rewritten_is_read():
    error, trace = "😀" * MAX_ERROR_CHARS, "😀" * MAX_TRACEBACK_CHARS
    assert JobRecord.parse(JobRecord("x" * MAX_JOB_BYTES, error=error, traceback=trace).text())
    by_hand = json.loads(JobRecord("ü" * (MAX_JOB_BYTES // 4)).text())
    assert JobRecord.parse(json.dumps(by_hand, ensure_ascii=False)) is None


@given(st.builds(JobRecord, claim=st.text(), traceback=st.text(), since=st.floats(0, 2**33)))
def test_each_record_is_read_as_it_was_written(record):
    assert record.text().startswith(JOB_PREFIX)
    assert JobRecord.parse(record.text()) == record

"""`queue`: statistics, and the handling of failed jobs."""

import json
from datetime import UTC, datetime

import pytest

from kvraft.client.errors import OutcomeUnknown
from kvraft.client.value_codec import Codec
from kvraft.client.work_queue import Queue
from tests.cli.conftest import Member, Ran, kvraftctl
from tests.support.sockets import closed_url


def fail(member: Member, value: str = "job", error: str = "no route", name: str = "emails") -> str:
    """Put a job with exactly this text, let it fail, and return its key."""
    queue = member.client.queue(name, attempts=1, codec=Codec(str, str))
    key = queue.put(value)
    with queue.take():
        raise ValueError(error)
    return key


def counts(member: Member, name: str = "emails") -> tuple[int, int]:
    stats = member.client.queue(name).stats()
    return stats.waiting, stats.failed


def test_stats_counts_each_state(target):
    fail(target)
    queue = target.client.queue("emails")
    for delay_s in (0, 0, 0, 600, 600, 600):
        queue.put("job", delay_s=delay_s)
    with queue.take():
        text = target.ctl("queue", "stats", "emails")
        document = json.loads(target.ctl("queue", "stats", "--json", "emails").out)
    assert text.code == 0
    assert text.out.startswith("waiting  2 (oldest: ")
    assert text.out.endswith(" s)\nrunning  1\ndelayed  3\nfailed   1\n")
    assert document.pop("oldest_waiting_s") >= 0
    assert document == {"waiting": 2, "running": 1, "delayed": 3, "failed": 1}


def test_drained_queue_is_healthy(target):
    queue = target.client.queue("emails")
    queue.put("job")
    with queue.take():
        pass
    zeros = "waiting  0\nrunning  0\ndelayed  0\nfailed   0\n"
    assert target.ctl("queue", "stats", "emails") == Ran(0, zeros, "")
    assert target.ctl("queue", "failed", "emails") == Ran(0, "", "")
    assert target.ctl("queue", "discard", "emails", "--all") == Ran(
        0, "", "discarded 0 of 0 jobs\n"
    )


@pytest.mark.parametrize("name", ["shop/emials", "shop", "shop/emails/jobs", "key", "key/below"])
def test_name_of_anything_else_is_an_error(target, name):
    fail(target, name="shop/emails")
    target.client.set("/key", "value")
    for words in (["stats", "--json"], ["failed"], ["requeue", "--all"], ["discard", "--all"]):
        ran = target.ctl("queue", *words, name)
        assert (ran.code, ran.out) == (2, "")
        assert f"no job has ever been put into /{name};" in ran.err


def test_unreachable_server_prints_no_statistics():
    ran = kvraftctl("--endpoints", closed_url(), "queue", "stats", "emails")
    assert (ran.code, ran.out) == (2, "")
    assert "connection refused" in ran.err


def test_failed_lists_time_value_and_traceback(target):
    key = fail(target, "x" * 300)
    document = json.loads(target.ctl("queue", "failed", "--json", "emails").out)
    failed_at = datetime.fromisoformat(document.pop("failed_at"))
    assert failed_at.tzinfo == UTC
    assert "raise ValueError(error)" in document.pop("traceback")
    error = "ValueError: no route"
    assert document == {"key": key, "attempts": 1, "text": "x" * 300, "error": error}
    out = target.ctl("queue", "failed", "emails").out
    assert out.splitlines()[:4] == [
        key,
        f"  failed at {failed_at:%F %T} UTC after 1 attempt",
        f"  value: {'x' * 200}... (300 characters)",
        f"  error: {error}",
    ]
    assert "raise ValueError(error)" in out


@pytest.mark.parametrize("terminal", [False, True])
def test_texts_of_a_job_cannot_control_a_terminal_or_imitate_a_job(target, terminal, caplog):
    # xdist cannot send a captured log that has a lone surrogate.
    caplog.set_level("CRITICAL", "kvraft.client.job")
    text = "a\x1b[2J\x9b\r\u202e\n/emails/jobs/other"
    key = fail(target, text, text + "\ud800")
    out = target.ctl("queue", "failed", "emails", terminal=terminal).out
    assert all(line.isprintable() for line in out.split("\n"))
    assert [line for line in out.splitlines() if not line.startswith(" ")] == [key]
    out = target.ctl("queue", "failed", "--json", "emails", terminal=terminal).out
    assert out.removesuffix("\n").isprintable()
    assert json.loads(out)["text"] == text


@pytest.mark.parametrize(("action", "returns"), [("requeue", 1), ("discard", 0)])
def test_one_or_all_failed_jobs_are_changed_and_no_others(target, action, returns):
    first, *others = (fail(target) for _ in range(3))
    foreign = fail(target, name="reports")
    waiting = target.client.queue("emails").put("job")
    for key in (waiting, foreign, "/emails/jobs", "/emails/jobs/missing", ""):
        ran = target.ctl("queue", action, "emails", key)
        assert (ran.code, ran.out) == (1, "")
        assert f"cannot {action} {key}: it is not a failed job of /emails" in ran.err
    assert target.ctl("queue", action, "emails", first)[:2] == (0, f"{first}\n")
    assert counts(target) == (1 + returns, 2)
    ran = target.ctl("queue", action, "emails", "--all")
    assert (ran.code, ran.out.split()) == (0, others)
    assert counts(target) == (1 + 3 * returns, 0)
    assert counts(target, "reports") == (0, 1)


@pytest.mark.parametrize(("error", "done"), [(KeyError(), [0, 2]), (OutcomeUnknown("lost"), [0])])
def test_partial_result_is_not_a_success(target, monkeypatch, error, done):
    keys = [fail(target) for _ in range(3)]
    requeue = Queue.requeue

    async def fail_second(queue, key):
        if key == keys[1]:
            raise error
        await requeue(queue, key)

    monkeypatch.setattr(Queue, "requeue", fail_second)
    ran = target.ctl("queue", "requeue", "emails", "--all")
    assert (ran.code, ran.out.split()) == (1, [keys[number] for number in done])
    assert f"cannot requeue {keys[1]}: " in ran.err
    assert ran.err.endswith(f"requeued {len(done)} of 3 jobs\n")


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("discard emails", "either a job's KEY or --all"),
        ("discard emails /emails/jobs/a --all", "either a job's KEY or --all"),
        ("discard emails --all --json", "no JSON output"),
        ("failed emails --all", "neither KEY nor --all"),
        ("stats emails reports", "neither KEY nor --all"),
        ("stats /", "NAME is empty"),
    ],
)
def test_invalid_arguments_change_nothing(target, words, problem):
    fail(target)
    ran = target.ctl("queue", *words.split())
    assert (ran.code, ran.out) == (2, "")
    assert problem in ran.err
    assert counts(target) == (0, 1)


@pytest.mark.ci
def test_read_access_to_the_directory_suffices_only_for_reading(target):
    fail(target)
    assert target.ctl("-u", "root:secret", "auth", "setup").code == 0
    for words in (
        "role add viewer",
        "role grant viewer --path /emails/* --read",
        "user add ann:secret",
        "user grant ann --roles viewer",
    ):
        assert target.ctl("-u", "root:secret", *words.split()).code == 0
    assert target.ctl("queue", "stats", "emails")[:2] == (2, "")
    ran = target.ctl("-u", "ann:secret", "queue", "discard", "emails", "--all")
    assert (ran.code, ran.out) == (1, "")
    assert "lacks permission" in ran.err
    assert "failed   1" in target.ctl("-u", "ann:secret", "queue", "stats", "emails").out

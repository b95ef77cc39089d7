"""`queue`: shows a work queue, and requeues or discards its failed jobs."""

import dataclasses
import json
from typing import Final

from kvraft.client.errors import ClientError, KeyNotFound, NotADirectory
from kvraft.lib.quoting import one_line
from kvraft_cli.extra_command import (
    EXIT_DIFFERENT,
    CommandFailed,
    Parser,
    Settings,
    add_switch,
    connect,
    describe_error,
    parse_key,
    plural,
    print_line,
)
lazy from kvraft.client.client import Client
lazy from kvraft.client.job_record import JOBS
lazy from kvraft.client.work_queue import FailedJob, Queue, QueueStats
lazy from kvraft_cli.context import Context

EPILOG: Final = """\
actions:
  stats      count the waiting, running, delayed and failed jobs
  failed     list the failed jobs, with their time and the end of their traceback
  requeue    give a failed job new attempts
  discard    delete a failed job

A queue exists once a job has been put into it. Any other NAME is an error.

examples:
  kvraftctl queue stats emails
  kvraftctl queue failed --json emails | jq -r .error
  kvraftctl queue requeue emails --all

exit codes: 0 success; 1 a job was not requeued or discarded; 2 invalid arguments, no such queue,
or unreachable server; 130 interrupted
"""
CHANGES: Final = {"requeue": "requeued", "discard": "discarded"}
# A job may have 1 MiB. This much identifies it in a list, and --json has the rest.
SHOWN_CHARACTERS: Final = 200


def add_arguments(parser: Parser) -> None:
    actions = ("stats", "failed", *CHANGES)
    parser.add_argument("action", choices=actions, help="what to do; see below")
    parser.add_argument("name", metavar="NAME", type=parse_key, help="name of the queue")
    text = "key of the job to requeue or discard, as `failed` prints it"
    parser.add_argument("key", metavar="KEY", nargs="?", help=text)
    add_switch(parser, "--all", "requeue or discard all failed jobs")
    add_switch(parser, "--json", "print one JSON document for stats, or one per failed job")


async def run(context: Context, settings: Settings) -> int:
    _validate(settings)
    async with connect(context) as client:
        queue = client.queue(settings.name)
        await _require_queue(client, queue.directory)
        if settings.action == "stats":
            stats = await queue.stats()
            text = json.dumps(dataclasses.asdict(stats)) if settings.json else _format_stats(stats)
            print_line(context.stdout, text)
        elif settings.action == "failed":
            for job in await queue.failed():
                print_line(context.stdout, _job_json(job) if settings.json else _format_job(job))
        else:
            keys = [job.key for job in await queue.failed()] if settings.all else [settings.key]
            return await _change(context, queue, settings.action, keys)
    return 0


def _validate(settings: Settings) -> None:
    action, has_key = settings.action, settings.key is not None
    if settings.name == "/":
        raise CommandFailed("NAME is empty: use a name such as `emails`")
    if action not in CHANGES:
        if has_key or settings.all:
            raise CommandFailed(f"{action} takes neither KEY nor --all")
    elif has_key == settings.all:
        raise CommandFailed(f"{action} needs either a job's KEY or --all")
    elif settings.json:
        raise CommandFailed(f"{action} has no JSON output; omit --json")


async def _require_queue(client: Client, directory: str) -> None:
    """To the library, a mistyped name is an empty queue, which an alert would take for healthy."""
    try:
        # The slash lets the permission `DIRECTORY/*` cover the read.
        children = (await client.get(f"{directory}/", quorum=True)).node.nodes
    except KeyNotFound, NotADirectory:
        children = ()
    if not any(child.dir and child.key == directory + JOBS for child in children):
        raise CommandFailed(f"no job has ever been put into {directory}; check the queue's name")


async def _change(context: Context, queue: Queue, action: str, keys: list[str]) -> int:
    """Requeue or discard the jobs, and print the key of each one that has changed."""
    change = queue.requeue if action == "requeue" else queue.discard
    done = 0
    for key in keys:
        problem = f"cannot {action} {one_line(key)}"
        try:
            await change(key)
        except KeyError:
            print_line(context.stderr, f"{problem}: it is not a failed job of {queue.directory}")
        except ClientError as error:
            # The remaining jobs would fail too, perhaps each after a timeout.
            print_line(context.stderr, f"{problem}: {one_line(describe_error(error))}")
            break
        else:
            done += 1
            print_line(context.stdout, one_line(key))
    print_line(context.stderr, f"{CHANGES[action]} {done} of {plural(len(keys), 'job')}")
    return 0 if done == len(keys) else EXIT_DIFFERENT


def _format_stats(stats: QueueStats) -> str:
    age = "" if stats.oldest_waiting_s is None else f" (oldest: {stats.oldest_waiting_s:.0f} s)"
    return (
        f"waiting  {stats.waiting}{age}\n"
        f"running  {stats.running}\n"
        f"delayed  {stats.delayed}\n"
        f"failed   {stats.failed}"
    )


def _format_job(job: FailedJob) -> str:
    """Escape and indent a job's texts, also for a pager, so that none can imitate another job."""
    when = f" at {job.failed_at:%Y-%m-%d %H:%M:%S} UTC" if job.failed_at else ""
    rest = f"... ({len(job.text)} characters)" if len(job.text) > SHOWN_CHARACTERS else ""
    lines = [
        job.key,
        f"  failed{when} after {plural(job.attempts, 'attempt')}",
        f"  value: {job.text[:SHOWN_CHARACTERS]}{rest}",
        f"  error: {job.error}",
        *(f"    {line}" for line in job.traceback.splitlines()),
    ]
    return "\n".join(map(one_line, lines))


def _job_json(job: FailedJob) -> str:
    return json.dumps(
        {
            "key": job.key,
            "failed_at": job.failed_at.isoformat() if job.failed_at else None,
            "attempts": job.attempts,
            "text": job.text,
            "error": job.error,
            "traceback": job.traceback,
        }
    )

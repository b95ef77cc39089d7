"""How a work queue is stored.

    DIRECTORY/jobs/ID       a `JobRecord`; the order is that of creation
    DIRECTORY/claims/NAME   has a TTL, which a worker renews; the record of its job names it
    DIRECTORY/claims/ID     has a TTL, which delays the job ID

A job is free if it has not failed, and both of its claims are missing.

A record has format 2 while it names a claim, and otherwise format 1. A worker that knows only
format 1 holds a job by `claims/ID`, so it and we leave each other's running jobs alone.
"""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from kvraft.client.errors import NotADirectory
from kvraft.client.model import KeyNode

JOBS: Final = "/jobs"
CLAIMS: Final = "/claims"
# A worker rewrites a job with its error. With this limit, that always fits into a request.
MAX_JOB_BYTES: Final = 1 << 20
# A record may grow by this much: an error and a traceback, whose escapes take 12 bytes at most.
MAX_ADDED_BYTES: Final = 64 << 10
WORKER_LOST: Final = "the worker died, or lost the job"


class JobRecord(NamedTuple):
    """The value of a job's key.

    `worker` describes the process of the latest attempt. `since` is the Unix time at which the job
    became due, or was set aside; 0 if that is unknown. It is only shown, and decides nothing.
    """

    value: str
    attempts: int = 0
    failed: bool = False
    error: str = ""
    worker: str = ""
    claim: str = ""
    traceback: str = ""
    since: float = 0

    def text(self) -> str:
        fields = {"kvraft_job": 2 if self.claim else 1, **self._asdict()}
        for name in ("claim", "traceback", "since"):
            if not fields[name]:
                del fields[name]
        return json.dumps(fields)

    @classmethod
    def parse(cls, text: str | None) -> JobRecord | None:
        """Return the record; None if the text is anything else, or too large to be rewritten."""
        try:
            document = json.loads(text or "")
        except ValueError, RecursionError:
            return None
        match {**cls._field_defaults, **document} if isinstance(document, dict) else None:
            case {
                "kvraft_job": version,
                "value": str(value),
                "attempts": int(attempts),
                "failed": bool(failed),
                "error": str(error),
                "worker": str(worker),
                "claim": str(claim),
                "traceback": str(traceback),
                "since": float() | int() as since,
            } if version == (2 if claim else 1) and 0 <= since < 1 << 36:
                record = cls(value, attempts, failed, error, worker, claim, traceback, since)
                is_small = len(text or "") < MAX_ADDED_BYTES
                if is_small or len(record.text()) <= MAX_JOB_BYTES + MAX_ADDED_BYTES:
                    return record
        return None


def claim_key(job_key: str, name: str = "") -> str:
    """Return the key of a named claim in a job's queue; without a name, that of the job's delay."""
    jobs, _, job_id = job_key.rpartition("/")
    return f"{jobs.removesuffix(JOBS)}{CLAIMS}/{name or job_id}"


def claim_in_force(job_key: str, record: JobRecord, files: Mapping[str, KeyNode]) -> str | None:
    """Return the key of the one of `files` that keeps a job from being free, if any."""
    for claim in (claim_key(job_key, record.claim), claim_key(job_key)):
        # A copy of the queue may have dropped the TTLs, and such a claim would never end.
        if (node := files.get(claim)) and (node.ttl or node.expiration):
            return claim
    return None


def check_directories(directory: str, files: Mapping[str, KeyNode], index: int) -> None:
    """Raise NotADirectory if one of `files`, read at `index`, is in the place of a directory."""
    for key in (directory, directory + JOBS):
        if key in files:
            raise NotADirectory(104, "Not a directory", key, index)

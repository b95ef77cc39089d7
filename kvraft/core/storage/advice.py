"""Instructions for operators when a member refuses to start on its data.

An error names the file, what is wrong with it, and one of these texts. The functions that detect
corruption do not know the data directory: `DATA_DIR` is a placeholder for it until the error leaves
the package.
"""

from typing import Final

from kvraft.errors import Corrupt, ForeignData

DATA_DIR: Final = "DATA-DIR"
REPLACE: Final = (
    "If other members are running, replace this member: run kvraftctl member remove ID (kvraftctl"
    f" member list shows the ID), move {DATA_DIR} away, run kvraftctl member add NAME PEER-URL,"
    " then start the member with --initial-cluster-state existing. If it was the only member, run"
    " kvraft restore BACKUP-FILE --data-dir NEW-DIR"
)
DAMAGED: Final = f"nothing was changed; for details, run kvraft verify {DATA_DIR}. {REPLACE}"
MIXED: Final = (
    "nothing was changed. After a restore, the WAL directory must not keep the previous log: run"
    " kvraft restore again, with the member's --wal-dir and with --replace. Otherwise, check"
    " --data-dir and --wal-dir"
)


def file_gone(path: str) -> str:
    """Return the advice for a file that was removed or replaced while the member had it open."""
    return (
        f"{path} was removed, renamed or replaced while this member was running; exiting, because"
        " new writes would be lost at the next start. If the data directory was moved, move it"
        f" back and restart the member. {REPLACE.replace(DATA_DIR, 'its remaining data')}"
    )


def lock_gone(path: str) -> str:
    """Like `file_gone`, if only a lock file is affected."""
    return (
        f"{path} was removed, renamed or replaced while this member was running; exiting, because"
        " a second process could now open its data. The file holds no data, so restart the member"
    )


def with_data_dir(error: Corrupt | ForeignData, data_dir: str) -> Corrupt | ForeignData:
    """Copy an error, with the placeholder DATA_DIR replaced by `data_dir`."""
    if isinstance(error, Corrupt):
        advice = error.advice.replace(DATA_DIR, data_dir)
        return Corrupt(error.path, error.offset, error.reason, advice)
    return ForeignData(str(error).replace(DATA_DIR, data_dir))


def without_verify_hint(error: Corrupt, data_dir: str = DATA_DIR) -> Corrupt:
    """Copy an error without the advice to run `kvraft verify`, for use by that command."""
    with_hint, without = DAMAGED.replace(DATA_DIR, data_dir), REPLACE.replace(DATA_DIR, data_dir)
    advice = error.advice.replace(with_hint, without)
    return Corrupt(error.path, error.offset, error.reason, advice)

"""Replaces root's password in v2 and v3 auth, for `kvraft restore --root-password-file`.

Invariant: the result depends on the backup and the password alone. Each member restores separately,
and all must arrive at the same state, so the salt is derived from the backup instead of random.
"""

import getpass
import sys
from base64 import b64encode
from collections.abc import Generator
from contextlib import closing
from hashlib import sha256
from typing import Final

lazy import bcrypt

from kvraft.core.auth import model
from kvraft.core.store.snapshot import with_records
from kvraft.errors import KvraftError
from kvraft.lib.files import read_at_most
from kvraft.lib.limits import MAX_PASSWORD_BYTES, PASSWORD_TOO_LONG
from kvraft.server.api.password import BCRYPT_COST
lazy from kvraft.core.mvcc import messages
lazy from kvraft.tools.admin.new_cluster import VerifiedBackup

HELP: Final = "set root's password to the line in this file; - prompts, or reads standard input"
# A password takes far less space than this. The limit guards against a mistaken path.
MAX_FILE_BYTES: Final = 4096

_SALT_BYTES: Final = 16
_TO_BCRYPT_BASE64: Final = bytes.maketrans(
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/",
    b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789",
)


class InvalidPassword(KvraftError):
    """The new password cannot be read, or no client could log in with it."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"cannot reset root's password: {cause}; nothing was changed")


def read(path: str | None) -> bytes | None:
    """Read the password from a file, or for `-` from the user. Raises InvalidPassword."""
    if path is None:
        return None
    try:
        data = _ask() if path == "-" else read_at_most(path, MAX_FILE_BYTES + 1)
        text = data.decode("utf-8-sig")
    except OSError as error:
        # Without the path, which may be the password itself, given by mistake.
        raise InvalidPassword(f"cannot read --root-password-file: {error.strerror}") from None
    except UnicodeError:
        raise InvalidPassword("the password is not UTF-8") from None
    # Input is trimmed as by `kvraftctl auth setup`, and a file as by `admin.env`.
    password = text.strip() if path == "-" else text.rstrip("\r\n")
    if not password.strip():
        raise InvalidPassword("the password is empty")
    if len(data) > MAX_FILE_BYTES or any(each in password for each in "\0\r\n"):
        raise InvalidPassword("--root-password-file must contain one short line of UTF-8")
    if len(password.encode()) > MAX_PASSWORD_BYTES:
        raise InvalidPassword(PASSWORD_TOO_LONG)
    return password.encode()


def _ask() -> bytes:
    if not sys.stdin:
        return b""
    if not sys.stdin.isatty():
        return sys.stdin.buffer.readline(MAX_FILE_BYTES + 1)
    try:
        password = getpass.getpass("New password for root: ")
        if getpass.getpass("Repeat it: ") != password:
            raise InvalidPassword("the passwords differ")
    except EOFError:
        return b""
    return password.encode()


def reset(backup: VerifiedBackup, password: bytes | None) -> tuple[VerifiedBackup, list[str]]:
    """Return the backup with a new password wherever the user root exists, and notes to print.

    The digest changes too, so members that got different passwords do not form one cluster.
    Raises InvalidPassword if there is no such user.
    """
    if password is None:
        return backup, []
    password_hash = _hash(password, backup.summary.digest)
    record = model.user_record(model.ROOT)
    v2_user = model.stored_user(model.ROOT, backup.store.records().get(record))
    changed: dict[bytes, bytes] = {}
    apis: list[str] = []
    if v2_user is not None:
        changed[record] = model.user_record_json(v2_user._replace(password=password_hash))
        apis.append("v2")
    if backup.v3 is not None and model.ROOT in backup.v3.auth.users:
        change = messages.AuthChange(messages.USER_CHANGE_PASSWORD, model.ROOT, "", password_hash)
        backup.v3.auth.change(change)
        apis.append("v3")
    if not apis:
        raise InvalidPassword(
            "the source has no user root, so auth is off; restore it without --root-password-file,"
            " and then run `kvraftctl auth setup`"
        )

    def chunks() -> Generator[bytes]:
        with closing(backup.chunks()) as source:
            yield from with_records(source, lambda records: records | changed)

    digest = sha256(backup.summary.digest + password_hash.encode()).digest()
    result = backup._replace(chunks=chunks, summary=backup.summary._replace(digest=digest))
    return result, [f"replaced root's password in {' and '.join(apis)}"]


def _hash(password: bytes, digest: bytes) -> str:
    """The digest covers the old hashes and their random salts, so no two clusters share a salt."""
    salt = b64encode(sha256(b"root salt" + digest).digest()[:_SALT_BYTES]).rstrip(b"=")
    settings = b"$2a$%02d$%b" % (BCRYPT_COST, salt.translate(_TO_BCRYPT_BASE64))
    return bcrypt.hashpw(password, settings).decode("ascii")

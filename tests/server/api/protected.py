"""A member with users and roles, and requests with credentials."""

import base64

import bcrypt

from kvraft.core.auth import model
from kvraft.core.auth.model import Access, Role, User
from kvraft.core.mvcc import auth as v3_auth
from kvraft.core.store.request import Op, Request
from tests.server.api.fakes import FakeService

PASSWORD = "p"
HASH = bcrypt.hashpw(PASSWORD.encode(), bcrypt.gensalt(4, prefix=b"2a")).decode()
"""A low-cost hash of PASSWORD, shared by all users that these helpers create."""
UNAUTHORIZED = (
    b'{"errorCode":110,"message":"The request requires user authentication",'
    b'"cause":"Insufficient credentials","index":0}\n'
)
INSUFFICIENT = b'{"message":"Insufficient credentials"}'


def basic(credentials: str) -> bytes:
    """Return the Authorization header for `user:password`."""
    return b"Authorization: Basic " + base64.b64encode(credentials.encode("utf-8", "ignore"))


ROOT = basic("root:p")


def put_record(service: FakeService, name: bytes, value: bytes) -> None:
    service.store.apply(Request(Op.PUT_RECORD, name, value))


def put_user(service: FakeService, name: str, *roles: str) -> None:
    user = User(name, HASH, roles)
    put_record(service, model.user_record(name), model.user_record_json(user))


def put_role(
    service: FakeService, name: str, read: tuple[str, ...] = (), write: tuple[str, ...] = ()
) -> None:
    role = Role(name, Access(read, write))
    put_record(service, model.role_record(name), model.role_json(role))


def drop_role(service: FakeService, name: str) -> None:
    service.store.apply(Request(Op.DELETE_RECORD, model.role_record(name)))


def protect(service: FakeService, on: bool = True) -> None:
    """Turn auth on or off, with a root user and no guest role."""
    for name, value in model.FIRST_RECORDS:
        put_record(service, name, value)
    put_user(service, "root", "root")
    put_record(service, model.SWITCH, b"true" if on else b"false")


def protect_v3(service: FakeService) -> None:
    service.store.enable_v3()
    v3 = service.store.v3
    v3.auth.put_user(v3_auth.User("root", HASH, 1, ("root",)))
    v3.auth.put_user(v3_auth.User("app", HASH, 1, ()))
    v3.auth.is_enabled = True

"""The unknown JSON fields that the gateway rejects, because ignoring one would widen a write.

A transaction would lose its condition, a put its value, or a user its password. All other unknown
fields are ignored, as in etcd: clients send those of later versions, or a whole record as a put.
"""

from typing import Final, NamedTuple

from kvraft.core.mvcc import messages as mvcc
from kvraft.lib.protobuf import DecodeError
from kvraft.lib.quoting import quote
from kvraft.server.v3 import messages

# Longer names match no rule, and an error shows only this much of them.
MAX_NAME_CHARS: Final = 40

_DEFAULTS: Final[tuple[object, ...]] = (0, "", "0", [], {})
_CONDITIONS: Final = "compare prevexist previndex prevvalue "
_FILTERS: Final = "minmodrevision maxmodrevision mincreaterevision maxcreaterevision "


class _Rule(NamedTuple):
    names: str
    """These names are rejected, also in another case, with `_` or `-`, or in the plural."""
    content: str = ""
    """If this field is missing, any unknown text, list or object may have been meant for it."""


_RULES: Final[dict[type, _Rule]] = {
    mvcc.TxnRequest: _Rule(_CONDITIONS, "compare"),
    mvcc.RequestOp: _Rule(_CONDITIONS),
    mvcc.PutRequest: _Rule(_CONDITIONS + "value lease ignorevalue ignorelease", "value"),
    mvcc.DeleteRangeRequest: _Rule(_CONDITIONS + _FILTERS + "limit countonly"),
    mvcc.Permission: _Rule("permtype", "permType"),
    messages.CampaignRequest: _Rule("value lease"),
    messages.ProclaimRequest: _Rule("value"),
    messages.MemberAddRequest: _Rule("islearner learner"),
    messages.UserAddRequest: _Rule("password hashedpassword option nopassword", "password"),
    messages.UserAddOptions: _Rule("nopassword"),
    messages.PasswordRequest: _Rule("password hashedpassword", "password"),
}


def check_unknown_field(message: type, document: dict[str, object], name: str) -> None:
    """Raise DecodeError unless this unknown field of a request can be ignored."""
    value, name = document[name], name[:MAX_NAME_CHARS]
    folded = name.lower().replace("_", "").replace("-", "").removesuffix("s")
    # A default value asks for nothing, except in v2's `prevExist`.
    if value is None or (value in _DEFAULTS and folded != "prevexist"):
        return
    rule = _RULES.get(message)
    if message is mvcc.Compare or (rule is not None and _matches(rule, document, folded, value)):
        raise DecodeError(
            f"unknown field {quote(name)} in {message.__name__}; correct its name, or remove it"
        )


def _matches(rule: _Rule, document: dict[str, object], name: str, value: object) -> bool:
    if name in rule.names.split():
        return True
    # JSON has 64-bit integers as texts.
    is_content = isinstance(value, list | dict) or (type(value) is str and not value.isdecimal())
    return is_content and bool(rule.content) and rule.content not in document

"""The configuration of a member has every setting that concerns it."""

import pytest

from kvraft.server.bootstrap.settings import ServerSettings, parse
from kvraft.server.running_member import MemberConfig, member_config


@pytest.mark.parametrize("name", sorted({*ServerSettings._fields} & {*MemberConfig._fields}))
def test_setting_reaches_the_field_of_the_same_name(name):
    """Most of these fields have a default, which would hide an omission."""
    value = 12345
    settings = parse([], {})._replace(**{name: value})
    assert getattr(member_config(settings, None), name) == value

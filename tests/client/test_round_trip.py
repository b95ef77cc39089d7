"""A pydantic codec keeps a value, or raises before anything is written."""

import dataclasses
import datetime as dt
import enum
import json
import math
import time
import uuid
from decimal import Decimal
from functools import cached_property, partial
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    Secret,
    SecretBytes,
    SecretStr,
    TypeAdapter,
    computed_field,
    create_model,
    field_serializer,
)

from kvraft.client.value_codec import JSON, Codec, describe_exception
from kvraft.testing.fakekeys import FakeKeys


class Cleanup(BaseModel):
    dry_run: bool = Field(False, alias="dryRun")


class Database(BaseModel):
    password: SecretStr


class Revealed(Database):
    model_config = ConfigDict(serialize_by_alias=True)
    pool_size: int = Field(1, alias="poolSize")

    @field_serializer("password", when_used="json")
    def reveal(self, password: SecretStr) -> str:
        return password.get_secret_value()


class Aging(BaseModel):
    created: float

    @computed_field
    def age(self) -> float:
        return time.time() - self.created

    @cached_property
    def label(self) -> str:
        return str(self.created)


class Start(BaseModel):
    name: str


class Stop(BaseModel):
    name: str


class NamedStop(Stop):
    reason: str


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Login:
    password: SecretStr


def holding(kind: Any, value: Any, default: Any = ..., **field: Any) -> BaseModel:
    model = create_model("Holder", part=(kind, Field(default, **field)))
    return model(**{field.get("alias", "part"): value})


def codec_of(model: type[BaseModel]) -> Codec:
    return Codec(model.model_validate_json, model.model_dump_json)


LOST = {
    "alias": (Cleanup(dryRun=True), "Cleanup.dry_run"),
    "alias of an enum": (holding(Color, Color.BLUE, Color.RED, alias="p"), "Holder.part"),
    "alias of a union": (holding(dt.date | str, dt.date.max, "never", alias="p"), "Holder.part"),
    "alias of None": (holding(int | None, None, 5, alias="p"), "Holder.part"),
    "alias of a list": (holding(list[int], [1], [], alias="p"), "Holder.part"),
    "nested alias": (holding(list[Cleanup], [Cleanup(dryRun=True)]), "Holder.part[0].dry_run"),
    "secret": (Database(password="hunter2"), "Database.password"),
    "secret bytes": (holding(SecretBytes, b"hunter2"), "Holder.part"),
    "secret in a dict": (holding(dict[str, Any], {"a": SecretStr("hunter2")}), "Holder.part['a']"),
    "secret in a set": (holding(set[SecretStr], {"hunter2"}), "Holder.part[0]"),
    "untyped secret number": (holding(Any, Secret[int](7)), "Holder.part"),
    "untyped model": (holding(Any, Database(password="hunter2")), "Holder.part"),
    "secret in a dataclass": (holding(Login, {"password": "hunter2"}), "Holder.part.password"),
    "excluded field": (holding(int, 2, 1, exclude=True), "Holder.part"),
    "infinity": (holding(float | None, math.inf), "Holder.part"),
    "other model of a union": (holding(Start | Stop, Stop(name="a")), "Holder.part"),
    "field of a subclass": (holding(Stop, NamedStop(name="a", reason="b")), "Holder.part.reason"),
}


@pytest.mark.parametrize(("value", "part"), LOST.values(), ids=LOST)
def test_lossy_write_names_the_part_but_not_its_value(value: BaseModel, part: str) -> None:
    with pytest.raises(ValueError, match="the codec would decode another value") as raised:
        codec_of(type(value))._to_text(value)
    assert str(raised.value).startswith(f"cannot store {part}:")
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (SecretStr, SecretStr("hunter2")),
        (list[Cleanup], [Cleanup(dryRun=True)]),
        (Login, Login(SecretStr("hunter2"))),
    ],
)
def test_type_adapter_is_checked_too(kind: Any, value: Any) -> None:
    adapter = TypeAdapter(kind)
    with pytest.raises(ValueError, match="the codec would decode another value"):
        Codec(adapter.validate_json, adapter.dump_json)._to_text(value)


CONVERTED = [
    uuid.UUID(int=1),
    dt.date(2027, 1, 1),
    (1, (2, 3)),
    {2: "b", 1: "a"},
    {uuid.UUID(int=number) for number in range(9)},
    Decimal("1.10"),
    Path("/a"),
    Color.RED,
    b"bytes",
    Start(name="*" * 10),
]
KEPT = [
    *(holding(dict[str, Any], {"a": each}) for each in CONVERTED),
    Cleanup(),
    Revealed(password="hunter2", poolSize=9),
    Aging(created=1),
    holding(dt.datetime, dt.datetime(2027, 10, 31, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))),
    holding(set[int], set(range(100, 0, -7))),
    create_model("Unvalidated", directory=(Path, "/a/"), ratio=(float, 1))(),
]


@pytest.mark.parametrize("value", KEPT)
def test_value_that_loses_nothing_is_accepted(value: BaseModel) -> None:
    getattr(value, "label", None)
    assert json.loads(codec_of(type(value))._to_text(value)).keys() == value.model_dump().keys()


def test_other_codecs_may_convert_their_values() -> None:
    assert JSON._to_text({1: (2, 3)}) == '{"1": [2, 3]}'
    assert Codec(float, "{:.1f}".format)._to_text(0.123) == "0.1"
    by_alias = partial(Cleanup.model_dump_json, by_alias=True)
    for decode in (json.loads, Cleanup.model_validate_json):
        assert Codec(decode, by_alias)._to_text(Cleanup(dryRun=True)) == '{"dryRun":true}'


@pytest.mark.asyncio(loop_factories=["virtual"])
async def test_mappings_and_queues_write_nothing() -> None:
    keys, codec, value = FakeKeys(), codec_of(Cleanup), Cleanup(dryRun=True)
    async with keys.mapping("/s", codec=codec) as settings:
        for write in (settings.set, settings.setdefault):
            with pytest.raises(ValueError, match="dry_run"):
                await write("a", value)
    with pytest.raises(ValueError, match="dry_run"):
        await keys.queue("jobs", codec=codec).put(value)
    assert keys.keys() == []


def test_description_of_an_invalid_model_names_the_field_and_quotes_no_secret():
    database = create_model("Database", password=SecretStr, port=int)
    with pytest.raises(ValueError, match="hunter2") as raised:
        database.model_validate_json('{"password": "hunter2"}')
    text = describe_exception(raised.value)
    assert "port\n  Field required" in text
    assert "hunter2" not in text

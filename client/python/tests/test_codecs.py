from __future__ import annotations

import enum
import pickle
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any, Literal, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pydantic.alias_generators
import pytest
from typing_extensions import NotRequired

from queuebox import Client, JsonCodec, PydanticCodec, QueueBoxError
from queuebox.testing import run_handler


class Color(enum.Enum):
    RED = "red"


@dataclass
class Leaf:
    size: int


@dataclass
class Tree:
    size: int
    children: list[Tree] = field(default_factory=list)


class Point(TypedDict):
    x: float
    y: NotRequired[float]


class User(pydantic.BaseModel):
    age: int = pydantic.Field(gt=0, alias="Age")


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (Tree, Tree(1, [Tree(2)])),
        (list[bytes], [b"\xfb\xff"]),
        (Point, {"x": 1.5}),
        (dict[str, Color | None], {"é": Color.RED, "b": None}),
        (tuple[UUID, ...], (UUID(int=1),)),
        (datetime, datetime(2030, 1, 2, tzinfo=timezone.utc)),
        (Decimal, Decimal("0.10")),
        (Literal["a"] | None, "a"),
    ],
)
def test_round_trip(schema, value):
    codec = pickle.loads(pickle.dumps(JsonCodec(schema)))
    assert codec.decode(codec.encode(value)) == value


@pytest.mark.parametrize("use_pydantic", [False, True])
@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (int, "9007199254740992", 2**53),
        (str, '"9007199254740993"', "9007199254740993"),
        (Decimal, '"19.90"', Decimal("19.90")),
        (datetime, '"2030-01-31T12:00:00Z"', datetime(2030, 1, 31, 12, tzinfo=timezone.utc)),
        (bytes, '"/9g="', b"\xff\xd8"),
    ],
)
def test_portable_forms(kind, text, value, use_pydantic):
    codec = JsonCodec(make_dataclass("Row", [("unit_price", kind)]))
    if use_pydantic:
        kind = pydantic.Base64Bytes if kind is bytes else kind
        codec = PydanticCodec(pydantic.create_model("Row", unit_price=(kind, ...)))
    payload = f'{{"unit_price":{text}}}'.encode()
    row = codec.decode(payload)
    assert row.unit_price == value
    assert codec.encode(row) == JsonCodec().encode(row) == payload


def test_pydantic_never_sends_a_bytes_field_as_text():
    model = pydantic.create_model("File", content=(bytes, ...))
    for schema in (model, None):
        with pytest.raises(QueueBoxError, match="Base64Bytes"):
            run_handler(Client().queue("q", schema), print, model(content=b"abcd"))


def test_literal_of_mixed_types_works_or_names_the_version_that_it_needs():
    if tuple(map(int, msgspec.__version__.split(".")[:2])) < (0, 22):
        with pytest.raises(QueueBoxError, match=r"needs msgspec 0\.22"):
            Client().queue("q", Literal["a", 1])
    else:
        assert JsonCodec(Literal["a", 1]).decode(b"1") == 1


def test_unknown_keys_are_ignored():
    assert JsonCodec(Tree).decode(b'{"size":1,"new":2}') == Tree(1)
    assert JsonCodec(Tree).decode(b'{"size":1,"Children":2}') == Tree(1)
    assert PydanticCodec(Invoice).decode(b'{"NetTotal":1}') == Invoice()


@pytest.mark.parametrize("fraction", ["5", "500000001"])
def test_times_from_other_languages(fraction):
    decoded = JsonCodec(datetime).decode(f'"2030-01-02T00:00:00.{fraction}Z"'.encode())
    assert decoded == datetime(2030, 1, 2, microsecond=500_000, tzinfo=timezone.utc)


@pytest.mark.parametrize(
    ("codec", "payload", "problem"),
    [
        (JsonCodec(Tree), b'{"size":1,"children":[{"size":"secret"}]}', "$.children[0].size"),
        (JsonCodec(Tree), b"{}", "missing required field `size`"),
        (JsonCodec(int), b"true", "Expected `int`, got `bool`"),
        (JsonCodec(Literal[1]), b"true", "got `bool`"),
        (JsonCodec(Color), b'"secret"', "Invalid enum value"),
        (JsonCodec(datetime | None), b'"secret"', "Invalid RFC3339"),
        (JsonCodec(), b"NaN", "malformed"),
        (PydanticCodec(list[User]), b'[{"Age":"secret"}]', "$.0.Age:"),
    ],
)
def test_errors_name_the_path_but_not_the_value(codec, payload, problem):
    with pytest.raises(ValueError) as caught:
        codec.decode(payload)
    assert problem in str(caught.value)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (Leaf, Leaf("1")),
        (User, {"Age": 0}),
        (bytes, "a"),
        (bytes, 3),
        (None, float("nan")),
        (None, [datetime(2030, 1, 1)]),
        (None, pydantic.SecretStr("a")),
    ],
)
def test_enqueue_validates(client, schema, value):
    with pytest.raises(QueueBoxError) as caught:
        client.queue("invalid", schema).enqueue(value)
    assert caught.value.field == "payload"


def test_pydantic_model_selects_its_codec():
    users = Client().queue("users", User, result=User)
    assert run_handler(users, lambda job: job.data, User(Age=3)).result == User(Age=3)


def test_a_decoder_error_is_stored_but_not_logged(caplog):
    class Quoting:
        content_type = "text/plain"

        def encode(self, value):
            return value.encode()

        def decode(self, payload):
            return int(payload)

    run = run_handler(Client().queue("q", Quoting()), print, "secret")
    assert run.reason_code == "decode_error"
    assert "secret" in run.error
    assert "secret" not in caplog.text
    assert "cannot decode" in caplog.text


class Invoice(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(
        alias_generator=pydantic.alias_generators.to_camel, populate_by_name=True
    )
    net_total: Decimal | None = pydantic.Field(None, gt=0)
    rates: tuple[float | str, Decimal] | None = None
    extra: Any = None
    password: pydantic.SecretStr | None = None


@pytest.mark.parametrize("name", ["netTotal", "net_total"])
def test_pydantic_reads_every_digit_under_each_accepted_name(name):
    number = "12345678901234567890.1234567890"
    payload = f'{{"{name}":{number},"rates":[0.5,1.10],"extra":[0.25]}}'.encode()
    [invoice] = PydanticCodec(list[Invoice]).decode(b"[%s]" % payload)
    assert (str(invoice.net_total), str(invoice.rates[1])) == (number, "1.10")
    assert (invoice.rates[0], invoice.extra) == (0.5, [0.25])


@pytest.mark.parametrize("codec", [JsonCodec(), PydanticCodec(Invoice)])
@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"extra": [1, object()]}, "$.extra[1]: this object"),
        ({"extra": {"a": Leaf(float("inf"))}}, "$.extra.a.size: JSON has no"),
        ({"password": "secret"}, "$.password: "),
    ],
)
def test_encoding_errors_name_the_path(codec, fields, path):
    with pytest.raises((TypeError, ValueError)) as caught:
        codec.encode(Invoice(**fields))
    assert str(caught.value).startswith(path)

"""Conversion of payloads and results to and from bytes."""

import json
from typing import Any, Generic, NoReturn, Protocol, runtime_checkable

from typing_extensions import TypeVar

from ._errors import describe, invalid
from ._schema import build_parser, to_json

T = TypeVar("T", default=Any)
R = TypeVar("R", default=Any)
D = TypeVar("D", default=Any)
S = TypeVar("S", default=Any)


@runtime_checkable
class Codec(Protocol[T]):
    """Converts values to and from bytes. Both methods raise an exception for invalid input."""

    content_type: str

    def encode(self, value: T, /) -> bytes: ...

    def decode(self, payload: bytes, /) -> T: ...


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not valid JSON")


_ENCODER = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=to_json
)
_DECODER = json.JSONDecoder(parse_constant=_reject_constant)


class JsonCodec(Generic[T]):
    """UTF-8 JSON that is validated against a type, both when encoding and when decoding.

    The type can combine dataclasses, TypedDict, list, tuple[X, ...], dict with str keys, unions,
    Literal, Enum, str, int, float, bool, None, datetime, date, UUID, Decimal and Any. Unknown
    object keys are ignored, so that producers can add fields before workers use them.
    """

    content_type = "application/json"

    def __init__(self, schema: type[T] | Any = Any) -> None:
        self._schema = schema
        self._parse = build_parser(schema, {})

    def encode(self, value: T) -> bytes:
        payload = _ENCODER.encode(value).encode()
        if self._schema is not Any:
            self.decode(payload)
        return payload

    def decode(self, payload: bytes) -> T:
        value: T = self._parse(_DECODER.decode(payload.decode()), "$")
        return value

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._schema,)


class PydanticCodec(Generic[T]):
    """JSON that pydantic 2 validates. It accepts any type that pydantic.TypeAdapter accepts."""

    content_type = "application/json"

    def __init__(self, schema: type[T] | Any) -> None:
        from pydantic import TypeAdapter

        self._schema = schema
        self._adapter: TypeAdapter[T] = TypeAdapter(schema)

    def encode(self, value: T) -> bytes:
        payload = self._adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False)
        self.decode(payload)
        return payload

    def decode(self, payload: bytes) -> T:
        from pydantic import ValidationError

        try:
            return self._adapter.validate_json(payload)
        except ValidationError as error:
            # The text of a ValidationError quotes the payload, which must not be logged.
            problems = (
                f"{'.'.join(map(str, ('$', *e['loc'])))}: {e['msg']}" for e in error.errors()
            )
            raise ValueError("; ".join(problems)) from None

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._schema,)


class BytesCodec:
    content_type = "application/octet-stream"

    def encode(self, value: bytes) -> bytes:
        return value

    def decode(self, payload: bytes) -> bytes:
        return payload


def codec_for(field: str, schema: object) -> Codec[Any]:
    if schema is bytes:
        return BytesCodec()
    if isinstance(schema, Codec):
        return schema
    if hasattr(schema, "__pydantic_validator__"):
        return PydanticCodec(schema)
    try:
        return JsonCodec(Any if schema is None else schema)
    except (TypeError, NameError) as error:
        raise invalid(field, f"needs a PydanticCodec or a custom codec: {error}") from None


def encode(field: str, codec: Codec[T], value: T) -> bytes:
    try:
        return bytes(memoryview(codec.encode(value)))
    except Exception as error:
        raise invalid(field, f"cannot be encoded: {describe(error)}") from error


def encode_result(codec: Codec[T], value: T | None) -> bytes:
    return b"" if value is None else encode("result", codec, value)


def decode(field: str, codec: Codec[T], payload: bytes) -> T:
    try:
        return codec.decode(payload)
    except Exception as error:
        raise invalid(field, f"cannot be decoded: {describe(error)}") from error


def decode_result(codec: Codec[Any], result: bytes) -> Any:
    return decode("result", codec, result) if result or isinstance(codec, BytesCodec) else None

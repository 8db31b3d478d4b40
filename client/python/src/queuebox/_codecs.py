"""Conversion of payloads and results to and from bytes."""

import dataclasses
import math
import re
from datetime import datetime
from decimal import Decimal
from typing import Any, Generic, Protocol, runtime_checkable

import msgspec
from typing_extensions import TypeVar

from ._errors import describe, invalid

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


def _check_lossless(value: Any, path: str = "$") -> None:
    """Rejects the values that the JSON libraries would change without an error."""
    if dataclasses.is_dataclass(type(value)):
        value = {f.name: getattr(value, f.name) for f in dataclasses.fields(value)}
    elif isinstance(value, msgspec.Struct):
        value = msgspec.structs.asdict(value)
    elif hasattr(value, "model_dump"):
        value = value.model_dump(by_alias=True, warnings=False)
    if isinstance(value, dict | list | tuple | set | frozenset):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            _check_lossless(item, f"{path}.{key}")
    elif isinstance(value, float | Decimal) and not math.isfinite(value):
        raise ValueError(f"{path}: JSON has no NaN or infinity")
    elif isinstance(value, datetime) and value.utcoffset() is None:
        raise ValueError(f"{path}: a datetime needs a time zone")
    elif hasattr(value, "get_secret_value"):
        raise ValueError(f"{path}: a secret would be sent as asterisks; use a str")


def _check_names(value: Any, schemas: list[Any], definitions: Any, path: str = "$") -> None:
    """Rejects a key that is another spelling of an absent field, such as UnitPrice."""
    schemas = [s for s in schemas if isinstance(s, dict)]
    for s in schemas:  # The loop also visits the schemas that it appends.
        schemas += [*s.get("anyOf", ()), *s.get("oneOf", ()), *s.get("allOf", ())]
        schemas += [definitions[s["$ref"].rpartition("/")[2]]] if "$ref" in s else []
    if isinstance(value, list):
        items = [i for s in schemas for i in (s.get("items"), *s.get("prefixItems", ()))]
        for index, item in enumerate(value):
            _check_names(item, items, definitions, f"{path}[{index}]")
    elif isinstance(value, dict) and schemas:
        fields = {name for s in schemas for name in s.get("properties", ())}
        absent = {re.sub("[-_]", "", name).lower(): name for name in fields - value.keys()}
        for key, item in value.items():
            if key not in fields and (name := absent.get(re.sub("[-_]", "", key).lower())):
                raise ValueError(f"{path}.{name} is missing, but the payload has {key}")
            inner = [
                s.get("properties", {}).get(key, s.get("additionalProperties")) for s in schemas
            ]
            _check_names(item, inner, definitions, f"{path}.{key}")


def _to_builtin(value: Any) -> object:
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=True)
    if isinstance(value, str):  # A subclass, such as Django's SafeString.
        return "".join(value)
    raise TypeError(f"{type(value).__name__} is not JSON serializable")


class JsonCodec(Generic[T]):
    """JSON that is validated against a type that msgspec supports, when encoding and decoding.

    Unknown keys are ignored, unless they are another spelling of an absent field.
    """

    content_type = "application/json"

    def __init__(self, schema: type[T] | Any = Any) -> None:
        self._schema = schema
        self._decoder: msgspec.json.Decoder[T] = msgspec.json.Decoder(schema)
        self._shape = msgspec.json.schema(schema)

    def encode(self, value: T) -> bytes:
        _check_lossless(value)
        payload = msgspec.json.encode(value, enc_hook=_to_builtin)
        if self._schema is not Any:
            self.decode(payload)
        return payload

    def decode(self, payload: bytes) -> T:
        if definitions := self._shape.get("$defs"):
            _check_names(msgspec.json.decode(payload), [self._shape], definitions)
        try:
            return self._decoder.decode(payload)
        except msgspec.ValidationError as error:
            # The payload must not be logged.
            raise ValueError(re.sub(r"(?<=value) .*?( - at `.*`)?$", r"\1", str(error))) from None

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._schema,)


class PydanticCodec(Generic[T]):
    """JSON that pydantic 2 validates. It accepts any type that pydantic.TypeAdapter accepts."""

    content_type = "application/json"

    def __init__(self, schema: type[T] | Any) -> None:
        from pydantic import TypeAdapter

        self._schema = schema
        self._adapter: TypeAdapter[T] = TypeAdapter(schema)
        self._shape = self._adapter.json_schema()
        if re.search("'format': '(binary|base64url)'", str(self._shape)):
            raise invalid("data", "must declare bytes as pydantic.Base64Bytes to be portable")

    def encode(self, value: T) -> bytes:
        _check_lossless(self._adapter.dump_python(value, warnings=False))
        payload = self._adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False)
        self.decode(payload)
        return payload

    def decode(self, payload: bytes) -> T:
        from pydantic import ValidationError

        _check_names(msgspec.json.decode(payload), [self._shape], self._shape.get("$defs"))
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

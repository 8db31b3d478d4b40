"""Conversion of payloads and results to and from bytes."""

import dataclasses
import re
from collections.abc import Callable, Iterator
from datetime import datetime
from decimal import Decimal
from functools import lru_cache, partial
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


def _leaves(value: Any, path: str = "$") -> Iterator[tuple[str, Any]]:
    if dataclasses.is_dataclass(type(value)):
        value = {f.name: getattr(value, f.name) for f in dataclasses.fields(value)}
    elif isinstance(value, msgspec.Struct):
        value = msgspec.structs.asdict(value)
    elif hasattr(value, "__attrs_attrs__"):
        value = {a.name: getattr(value, a.name) for a in value.__attrs_attrs__}
    elif hasattr(type(value), "model_dump"):
        value = value.model_dump(by_alias=True, warnings=False)

    if isinstance(value, dict):
        for key, item in value.items():
            yield from _leaves(item, f"{path}.{key}")
    elif isinstance(value, list | tuple | set | frozenset):
        for index, item in enumerate(value):
            yield from _leaves(item, f"{path}[{index}]")
    else:
        yield path, value


def _encode(value: Any, encoder: Callable[[Any], bytes], leaf: Callable[[Any], bytes]) -> bytes:
    """Encodes a value. It names the path of a part that cannot be encoded, or would be changed."""
    try:
        payload = encoder(value)
    except (TypeError, ValueError):
        for path, item in _leaves(value):
            try:
                leaf(item)
            except (TypeError, ValueError):
                raise TypeError(f"{path}: this {type(item).__name__} has no JSON form") from None
        raise

    for path, item in _leaves(value):
        if isinstance(item, float | Decimal) and not Decimal(item).is_finite():
            raise ValueError(f"{path}: JSON has no NaN or infinity")
        if isinstance(item, datetime) and item.utcoffset() is None:
            raise ValueError(f"{path}: a datetime needs a time zone")
        if hasattr(item, "get_secret_value") and b'"*****' in payload:
            raise ValueError(f"{path}: a secret would be sent as asterisks; use a str")
    return payload


def _quote_decimals(value: Any, schemas: list[Any], definitions: Any) -> Any:
    """Returns the value with a string for each number whose only type is a pydantic decimal."""
    schemas = [s for s in schemas if isinstance(s, dict)]
    for s in schemas:  # The loop also visits the schemas that it appends.
        schemas += [*s.get("anyOf", ()), *s.get("oneOf", ()), *s.get("allOf", ())]
        schemas += [definitions[s["$ref"].rpartition("/")[2]]] if "$ref" in s else []

    if isinstance(value, list):
        for index, item in enumerate(value):
            inner = [(s.get("prefixItems", [])[index:] or [s.get("items")])[0] for s in schemas]
            value[index] = _quote_decimals(item, inner, definitions)
    elif isinstance(value, dict) and schemas:
        for key, item in value.items():
            inner = [
                s.get("properties", {}).get(key, s.get("additionalProperties")) for s in schemas
            ]
            value[key] = _quote_decimals(item, inner, definitions)
    elif isinstance(value, msgspec.Raw):
        types = [s.get("type") for s in schemas]
        return bytes(value).decode() if "decimal" in types and "number" not in types else value
    return value


def _pydantic_shape(adapter: Any) -> Any:
    """Returns a JSON schema that marks decimals, and has every name that a field accepts."""
    from pydantic.json_schema import GenerateJsonSchema

    class Generator(GenerateJsonSchema):
        def decimal_schema(self, schema: Any) -> Any:
            return {"type": "decimal"}

        def handle_invalid_for_json_schema(self, schema: Any, error_info: str) -> Any:
            return {}

        def model_schema(self, schema: Any) -> Any:
            shape, config = super().model_schema(schema), schema["cls"].model_config
            properties = shape.get("properties", {})
            for name, field in schema["cls"].model_fields.items():
                names = [*getattr(field.validation_alias, "choices", [field.validation_alias])]
                if config.get("populate_by_name") or config.get("validate_by_name"):
                    names.append(name)
                names = [n for n in names if isinstance(n, str)]
                if known := [properties[n] for n in names if n in properties]:
                    properties.update(dict.fromkeys(names, known[0]))
            return shape

    return adapter.json_schema(schema_generator=Generator)


@lru_cache
def _check_model(model: Any) -> None:
    """Refuses a model whose bytes pydantic would send as text, even if no type was declared."""
    PydanticCodec(model)


def _to_builtin(value: Any) -> object:
    if hasattr(value, "model_dump"):
        _check_model(value.__class__)
        return value.model_dump(mode="json", by_alias=True)
    if isinstance(value, str):  # A subclass, such as Django's SafeString.
        return "".join(value)
    raise TypeError(f"{type(value).__name__} is not JSON serializable")


_to_json = msgspec.json.Encoder(enc_hook=_to_builtin).encode
# Keeps the text of each number that has a fraction or an exponent.
_parse = msgspec.json.Decoder(float_hook=msgspec.Raw).decode


class JsonCodec(Generic[T]):
    """JSON that is validated against a type that msgspec supports, when encoding and decoding.

    Unknown keys are ignored, and a missing field takes its default.
    """

    content_type = "application/json"

    def __init__(self, schema: type[T] | Any = Any) -> None:
        self._schema = schema
        self._decoder: msgspec.json.Decoder[T] = msgspec.json.Decoder(schema)
        msgspec.json.schema(schema)  # Unlike the decoder, it refuses a class that it cannot read.

    def encode(self, value: T) -> bytes:
        payload = _encode(value, _to_json, _to_json)
        if self._schema is not Any:
            self.decode(payload)
        return payload

    def decode(self, payload: bytes) -> T:
        try:
            return self._decoder.decode(payload)
        except msgspec.DecodeError as error:
            # The payload must not be logged.
            raise ValueError(re.sub(r"(?<=value) .*?( - at `.*`)?$", r"\1", str(error))) from None

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._schema,)


class PydanticCodec(JsonCodec[T]):
    """JSON that pydantic 2 validates. It accepts any type that pydantic.TypeAdapter accepts."""

    def __init__(self, schema: type[T] | Any) -> None:
        from pydantic import TypeAdapter

        self._schema = schema
        self._adapter: TypeAdapter[T] = TypeAdapter(schema)
        self._shape = _pydantic_shape(self._adapter)
        if re.search("'format': '(binary|base64url)'", str(self._shape)):
            raise invalid("data", "must declare bytes as pydantic.Base64Bytes to be portable")

    def encode(self, value: T) -> bytes:
        from pydantic_core import to_json

        dump = partial(self._adapter.dump_json, by_alias=True, round_trip=True, warnings=False)
        payload = _encode(value, dump, to_json)
        self.decode(payload)
        return payload

    def decode(self, payload: bytes) -> T:
        from pydantic import ValidationError

        # pydantic reads a JSON number as a float, even for a decimal.
        value = _quote_decimals(_parse(payload), [self._shape], self._shape.get("$defs"))
        payload = _to_json(value)
        try:
            return self._adapter.validate_json(payload)
        except ValidationError as error:
            # The text of a ValidationError quotes the payload, which must not be logged.
            problems = (
                f"{'.'.join(map(str, ('$', *e['loc'])))}: {e['msg']}" for e in error.errors()
            )
            raise ValueError("; ".join(problems)) from None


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
        if "'<' not supported" in str(error):  # Earlier versions sort the values.
            raise invalid(field, "needs msgspec 0.22 for a Literal of mixed types") from None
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

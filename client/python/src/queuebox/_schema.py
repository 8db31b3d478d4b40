"""Validation of JSON values against type annotations. Errors never quote a value."""

import dataclasses
import re
from collections.abc import Callable
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin
from uuid import UUID

from typing_extensions import NotRequired, get_type_hints, is_typeddict

# A parser takes a JSON value and its path, and returns the typed value or raises ValueError.
Parser = Callable[[Any, str], Any]


def _datetime(value: str) -> datetime:
    # Python 3.10 accepts neither the suffix Z nor a fraction of arbitrary length.
    value = re.sub(r"\.\d+", lambda fraction: fraction[0][:7].ljust(7, "0"), value)
    return datetime.fromisoformat(value.replace("Z", "+00:00"))


_FROM_STRING: dict[Any, Callable[[str], object]] = {
    datetime: _datetime,
    date: date.fromisoformat,
    UUID: UUID,
    Decimal: Decimal,
}


def to_json(value: Any) -> object:
    """Converts a value that the json module does not support."""
    if dataclasses.is_dataclass(type(value)):
        return {f.name: getattr(value, f.name) for f in dataclasses.fields(value) if f.init}
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):
        return str(value)
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=True)
    raise TypeError(f"{type(value).__name__} is not JSON serializable")


def build_parser(schema: Any, records: dict[Any, Parser]) -> Parser:
    """Returns a parser or raises TypeError. `records` caches the parsers of recursive types."""
    origin, args = get_origin(schema) or schema, get_args(schema)
    if schema in (Any, object):
        return lambda value, _: value
    if schema in (str, int, bool, NoneType):
        return lambda value, path: _expect(value, path, schema)
    if schema is float:
        return lambda value, path: float(_expect(value, path, float, int))
    if schema in _FROM_STRING:
        convert = _converter(schema.__name__, _FROM_STRING[schema])
        return lambda value, path: convert(_expect(value, path, str), path)
    if origin is list or (origin is tuple and args[1:] == (...,)):
        item = build_parser(args[0] if args else Any, records)
        return lambda value, path: origin(
            item(v, f"{path}[{i}]") for i, v in enumerate(_expect(value, path, list))
        )
    if origin is dict and (not args or args[0] is str):
        item = build_parser(args[1] if args else Any, records)
        return lambda value, path: {
            k: item(v, f"{path}.*") for k, v in _expect(value, path, dict).items()
        }
    if origin in (Union, UnionType):
        return _union([build_parser(arg, records) for arg in args])
    if origin is Literal:
        choices = {(type(arg), arg): arg for arg in args}
        return _converter(f"one of {args}", lambda value: choices[type(value), value])
    if isinstance(origin, type) and issubclass(origin, Enum):
        return _converter(schema.__name__, schema)
    if dataclasses.is_dataclass(schema) or is_typeddict(schema):
        return records.get(schema) or _record(schema, records)
    raise TypeError(f"JsonCodec does not support {schema!r}")


def _expect(value: Any, path: str, *kinds: type) -> Any:
    if type(value) not in kinds:
        raise ValueError(f"{path}: expected {kinds[0].__name__}, got {type(value).__name__}")
    return value


def _converter(expected: str, convert: Callable[[Any], object]) -> Parser:
    def parse(value: Any, path: str) -> object:
        try:
            return convert(value)
        except (ValueError, TypeError, KeyError, ArithmeticError):
            raise ValueError(f"{path}: expected {expected}") from None

    return parse


def _union(alternatives: list[Parser]) -> Parser:
    def parse(value: Any, path: str) -> object:
        matches, problems = [], []
        for alternative in alternatives:
            try:
                matches.append(alternative(value, path))
            except ValueError as error:
                problems.append(str(error))
        if not matches:
            raise ValueError(" or ".join(problems))
        if not isinstance(value, dict):
            return matches[0]
        # Records ignore unknown keys, so several can match. Choose the closest.
        keys = [set(m if isinstance(m, dict) else m.__dataclass_fields__) for m in matches]
        distances = [(len(value.keys() - k), len(k)) for k in keys]
        return matches[distances.index(min(distances))]

    return parse


def _record(schema: Any, records: dict[Any, Parser]) -> Parser:
    hints = get_type_hints(schema)
    if is_typeddict(schema):
        # __required_keys__ overlooks NotRequired in annotations that are strings.
        full = get_type_hints(schema, include_extras=True)
        origins: dict[str, object] = {key: get_origin(hint) for key, hint in full.items()}
        required = {key for key in schema.__required_keys__ if origins[key] is not NotRequired}
    else:
        fields = [f for f in dataclasses.fields(schema) if f.init]
        hints = {f.name: hints[f.name] for f in fields}
        required = {f.name for f in fields if f.default is f.default_factory is dataclasses.MISSING}

    def parse(value: Any, path: str) -> object:
        if missing := required - _expect(value, path, dict).keys():
            raise ValueError(f"{path}.{min(missing)}: field is required")
        return schema(**{k: parsers[k](v, f"{path}.{k}") for k, v in value.items() if k in parsers})

    records[schema] = parse
    parsers = {name: build_parser(hint, records) for name, hint in hints.items()}
    return parse

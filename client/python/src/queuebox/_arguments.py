"""Validation of arguments. Limits that the server enforces are not repeated here."""

import math
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from secrets import token_hex
from time import time_ns
from typing import Any, Generic, TypedDict

from google.protobuf.timestamp_pb2 import Timestamp
from typing_extensions import Unpack

from ._codecs import Codec, T, encode
from ._errors import invalid
from .v1.producer_service_pb2 import EnqueueRequest

Duration = float | timedelta
_TEN_YEARS = 10 * 365 * 24 * 3600


class EnqueueOptions(TypedDict, total=False):
    """The keyword arguments of every enqueue method. None is the same as omitting an option."""

    idempotency_key: str | None
    """Deduplicates the message and lets the client retry the enqueue. At most 255 bytes."""
    ordering_key: str | None
    """Messages with the same key run one at a time, in enqueue order. At most 255 bytes."""
    priority: int | None
    """Higher priorities are claimed first. The default is 0."""
    delay: Duration | None
    """The time until the message can be claimed."""
    available_time: datetime | None
    """When the message can be claimed, as an alternative to `delay`. Needs a time zone."""
    expire_time: datetime | None
    """When the message is dead-lettered instead of delivered. Needs a time zone."""
    max_attempts: int | None
    """Overrides the queue's setting."""
    content_type: str | None
    """Overrides the codec's media type."""
    attributes: Mapping[str, str] | None
    """Headers for the handler. At most 64 entries and 64 KiB."""
    metadata: Mapping[str, str] | None
    """Headers that do not affect deduplication. At most 64 entries and 4 KiB."""
    group_key: str | None
    """A tenant. Groups take turns, within the queue's group limits. At most 255 bytes."""
    batch_key: str | None
    """The batch of which the message is a member. `start_batch` sets it. At most 255 bytes."""
    batch_queue: str | None
    """The home queue of `batch_key`, which holds its callback. The default is the message's."""
    after_batch: str | None
    """Holds the message until this batch of its queue has no unfinished member, so enqueue it after
    the members. Cannot be combined with `ordering_key`, `expire_time` or membership of it."""
    require_success: bool | None
    """Makes dead and cancelled members hold a callback too. See `accept_batch_failures`."""
    leave_group: bool | None
    """Keeps a follow-up out of the completed message's group."""
    leave_batch: bool | None
    """Keeps a follow-up out of the completed message's batch."""
    replace_pending: bool | None
    """Supersedes the older messages with the same `ordering_key`, unless they are running. With
    `delay`, it debounces."""
    max_delay: Duration | None
    """How long `replace_pending` may postpone the work, from the first replaced message."""


class NewMessage(Generic[T]):
    """An item for `enqueue_batch` that has its own options."""

    def __init__(self, data: T, **options: Unpack[EnqueueOptions]) -> None:
        self.data = data
        self.options = options


def new_key(prefix: str) -> str:
    """Generates an idempotency key. Its Unix microseconds keep index inserts together."""
    return f"{prefix}{time_ns() // 1000:014x}{token_hex(8)}"


def text(field: str, value: object) -> str:
    if not isinstance(value, str):
        raise invalid(field, f"must be a str, not {type(value).__name__}")
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise invalid(
            field, f"must be valid Unicode, but has a surrogate at index {error.start}"
        ) from None
    return value


def integer(field: str, value: object, low: int = -(2**31), high: int = 2**31 - 1) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
        raise invalid(field, f"must be an integer from {low} to {high}, not {value!r}")
    return value


def boolean(field: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise invalid(field, f"must be a bool, not {type(value).__name__}")
    return value


def seconds(field: str, value: object, *, positive: bool = False) -> float:
    if isinstance(value, timedelta):
        value = value.total_seconds()
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise invalid(field, f"must be seconds or a timedelta, not {type(value).__name__}")
    if not 0 <= value <= _TEN_YEARS:
        raise invalid(field, f"must be between 0 and 10 years, not {value} s")
    if positive and value == 0:
        raise invalid(field, "must be greater than 0")
    return value


def milliseconds(field: str, value: object) -> int:
    # Rounding first removes floating-point error, as in 2.007 * 1000.
    return math.ceil(round(seconds(field, value) * 1000, 3))


def _timestamp(field: str, value: object) -> Timestamp:
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise invalid(field, f"must be a datetime with a time zone, not {value!r}")
    timestamp = Timestamp()
    try:
        timestamp.FromDatetime(value)
    except OverflowError:
        raise invalid(field, f"must be within the years 1 to 9999 in UTC, not {value}") from None
    return timestamp


def headers(field: str, value: object) -> dict[str, str]:
    if not isinstance(value, Mapping):
        raise invalid(field, f"must be a mapping, not {type(value).__name__}")
    return {text(field, key): text(field, item) for key, item in value.items()}


_OPTIONS: dict[str, Callable[[str, object], object]] = {
    "idempotency_key": text,
    "ordering_key": text,
    "priority": integer,
    "delay": milliseconds,
    "available_time": _timestamp,
    "expire_time": _timestamp,
    "max_attempts": lambda field, value: integer(field, value, 0),
    "content_type": text,
    "attributes": headers,
    "metadata": headers,
    "group_key": text,
    "batch_key": text,
    "batch_queue": text,
    "after_batch": text,
    "require_success": boolean,
    "leave_group": boolean,
    "leave_batch": boolean,
    "replace_pending": boolean,
    "max_delay": milliseconds,
}


def check_flow(r: EnqueueRequest, path: str) -> None:
    """Refuses what the server would, so that a follow-up or a test fails where it is written."""
    if r.batch_queue and not r.batch_key:
        raise invalid(path + "batch_queue", "requires batch_key")
    if r.after_batch and (r.ordering_key or r.HasField("expire_time")):
        raise invalid(path + "after_batch", "cannot be combined with ordering_key or expire_time")
    if r.after_batch and r.after_batch == r.batch_key and r.batch_queue in ("", r.queue):
        raise invalid(path + "after_batch", "cannot be the batch of which the message is a member")
    if r.require_success and not r.after_batch:
        raise invalid(path + "require_success", "requires after_batch")
    if r.leave_group and r.group_key:
        raise invalid(path + "leave_group", "cannot be combined with group_key")
    if r.leave_batch and r.batch_key:
        raise invalid(path + "leave_batch", "cannot be combined with batch_key")
    if r.replace_pending and not r.ordering_key:
        raise invalid(path + "replace_pending", "requires ordering_key")
    if r.replace_pending and r.batch_key:
        raise invalid(path + "batch_key", "cannot be combined with replace_pending")
    if r.max_delay_ms and not r.replace_pending:
        raise invalid(path + "max_delay", "requires replace_pending")
    if 0 < r.max_delay_ms < r.delay_ms:
        raise invalid(path + "max_delay", f"must be at least delay ({r.delay_ms / 1000} seconds)")
    if r.ordering_key.startswith("\x1d"):
        raise invalid(path + "ordering_key", "must not start with U+001D")


def enqueue_request(
    queue: str, codec: Codec[T], data: T, options: Mapping[str, object], path: str = ""
) -> EnqueueRequest:
    """Builds a request. In errors, `path` precedes the field name."""
    fields: dict[str, Any] = {"content_type": codec.content_type}
    for name, value in options.items():
        if name not in _OPTIONS:
            raise invalid(path + name, f"is not an option; use one of {', '.join(_OPTIONS)}")
        if value is not None:
            convert = _OPTIONS[name]
            fields[f"{name}_ms" if convert is milliseconds else name] = convert(path + name, value)
    request = EnqueueRequest(queue=queue, payload=encode(path + "payload", codec, data), **fields)
    check_flow(request, path)
    return request

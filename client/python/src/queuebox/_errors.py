"""Exceptions, and their conversion from gRPC statuses."""

import traceback
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from google.rpc import code_pb2, error_details_pb2, status_pb2

from ._codes import Code, DeadReason, ErrorReason, MessageState
from .v1 import message_pb2

_TEMPORARY_CODES = {
    Code.UNAVAILABLE,
    Code.DEADLINE_EXCEEDED,
    Code.CANCELLED,
    Code.UNKNOWN,
    Code.INTERNAL,
}
# gRPC reports the HTTP statuses 404 and 403 with the first two codes.
_PROXY_CODES = {Code.UNIMPLEMENTED, Code.PERMISSION_DENIED, Code.RESOURCE_EXHAUSTED}
_THROTTLED_REASONS = {ErrorReason.OVERLOADED, ErrorReason.PRINCIPAL_LIMIT}
# The packages whose frames lie between a worker and its handler.
_HANDLER_CALLERS = {"queuebox", "asgiref", "asyncio", "concurrent", "contextlib"}
CLAIM_ENDED_REASONS = {
    ErrorReason.CLAIM_LOST,
    ErrorReason.CLAIM_SETTLED,
    ErrorReason.MESSAGE_NOT_FOUND,
}


class QueueBoxError(Exception):
    """A failed operation. Branch on `reason` or `code`, because the text may change.

    Attributes:
        code: The gRPC status code.
        reason: A reason from docs/reference/errors.md, or UNSPECIFIED, which is false.
        metadata: The details that belong to the reason.
        field: The name of the invalid field, or "".
        outcome_unknown: True if the request may have been applied.
        retry_delay: The minimum number of seconds to wait before a retry.
    """

    def __init__(
        self,
        message: str,
        code: str = Code.UNKNOWN,
        reason: str = "",
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(message)
        self.code = Code(code)
        self.reason = ErrorReason(reason)
        self.metadata = dict(metadata or {})
        self.field = self.metadata.get("field", "")
        self.outcome_unknown = self.metadata.get("outcome") == "unknown"
        self.retry_delay = 0.0


class ClaimLostError(QueueBoxError):
    """The worker no longer holds the claim. Stop processing the message and roll back."""


class WaitTimeoutError(QueueBoxError, TimeoutError):
    """The message did not finish within the timeout. It may still finish later."""


class MessageFailedError(QueueBoxError):
    """The awaited message ended without being completed.

    `state` is DEAD or CANCELLED. `replaced_by` is the ID of the message that cancelled this one
    with `replace_pending`, or "". The other attributes are set only for a dead message.
    """

    state: MessageState
    dead_reason: DeadReason
    reason_code = last_error = replaced_by = ""


class ResultDroppedError(QueueBoxError):
    """The awaited message is completed, but its result could not be stored. Do not repeat it."""


class Cancelled(Exception):
    """Raised by `Cancellation.check` after a handler has been asked to stop."""


def invalid(field: str, problem: str, reason: str = ErrorReason.INVALID_ARGUMENT) -> QueueBoxError:
    return QueueBoxError(f"{field} {problem}", Code.INVALID_ARGUMENT, reason, {"field": field})


def unusable(problem: str) -> QueueBoxError:
    return QueueBoxError(problem, Code.FAILED_PRECONDITION)


def claim_lost(why: str) -> ClaimLostError:
    return ClaimLostError(
        f"the claim is lost: {why}", Code.FAILED_PRECONDITION, ErrorReason.CLAIM_LOST
    )


def is_temporary(error: QueueBoxError) -> bool:
    """Reports whether the same request may succeed later."""
    return error.code in _TEMPORARY_CODES or error.reason in _THROTTLED_REASONS


def is_outage(error: QueueBoxError) -> bool:
    """Like `is_temporary`, but includes a proxy's rejections, which have no QueueBox reason."""
    return is_temporary(error) or (error.code in _PROXY_CODES and not error.reason)


def from_rpc(call: Any) -> QueueBoxError:
    """Converts a grpc.RpcError."""
    info, retry = error_details_pb2.ErrorInfo(), error_details_pb2.RetryInfo()
    for key, value in call.trailing_metadata() or ():
        if key == "grpc-status-details-bin":
            with suppress(DecodeError):
                for detail in status_pb2.Status.FromString(value).details:
                    if not detail.Unpack(info):
                        detail.Unpack(retry)
    code: grpc.StatusCode = call.code()
    error = QueueBoxError(call.details() or code.name, code.name, info.reason, info.metadata)
    error.retry_delay = retry.retry_delay.ToMilliseconds() / 1000
    if error.reason in (ErrorReason.UNSPECIFIED, ErrorReason.INTERNAL):
        error.outcome_unknown |= error.code in _TEMPORARY_CODES
    return error


def from_item(item: message_pb2.ItemError) -> QueueBoxError:
    reason = enum_name(message_pb2.ErrorReason, item.reason, "ERROR_REASON_")
    lost = reason in (ErrorReason.CLAIM_LOST, ErrorReason.MESSAGE_NOT_FOUND)
    kind = ClaimLostError if lost else QueueBoxError
    return kind(item.message, enum_name(code_pb2.Code, item.code), reason, item.metadata)


def enum_name(enum: Any, number: int, prefix: str = "") -> str:
    """Returns the name of an enum value, or "" if it is unset or from a newer server."""
    return enum.Name(number).removeprefix(prefix) if number and number in enum.values() else ""


def describe(error: BaseException) -> str:
    """Returns the type and text of any exception."""
    try:
        return f"{type(error).__name__}: {error}".removesuffix(": ")
    except BaseException:  # __str__ is application code.
        return type(error).__name__


def explain(error: BaseException, text: str | None = None) -> str:
    """Returns an exception with its causes and five of its frames. `text` replaces its own line."""
    chain = [error]
    for e in chain:  # The loop also visits the exceptions that it appends.
        members = e.exceptions if hasattr(type(e), "subgroup") else ()  # type: ignore[attr-defined]
        for cause in (e.__cause__ if e.__suppress_context__ else e.__context__, *members):
            if cause is not None and len(chain) < 10 and all(cause is not c for c in chain):
                chain.append(cause)
    lines = [describe(error) if text is None else text]
    lines += [f"caused by: {describe(cause)}" for cause in chain[1:]]
    frames = sanitize("\n".join(_frames(error)), 1000) if text is None else ""
    room = (2000 - len(frames.encode())) // len(lines) - 1
    return "\n".join([*(sanitize(line, room) for line in lines), frames]).strip()


def _frames(error: BaseException) -> list[str]:
    """Returns two frames that show where the error arose, and three that lead to the handler."""
    frames = [
        f"  at {frame.f_code.co_name} ({frame.f_code.co_filename}:{line})"
        for frame, line in traceback.walk_tb(error.__traceback__)
        if str(frame.f_globals.get("__name__")).partition(".")[0] not in _HANDLER_CALLERS
    ]
    del frames[3:-2]
    return frames[::-1]


def sanitize(text: str, max_bytes: int = 2000) -> str:
    """Escapes surrogates, removes NUL and truncates, so that the server accepts the text."""
    encoded = text.replace("\0", "").encode(errors="backslashreplace")
    return encoded[:max_bytes].decode(errors="ignore")

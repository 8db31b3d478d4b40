"""Listing, redriving and purging messages (K22)."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timezone
from functools import cached_property, partial
from typing import Any, Generic, TypedDict

from ._arguments import boolean, headers, integer, text
from ._codecs import Codec, T, decode
from ._codes import DeadReason, MessageStatus
from ._core import dead_reason
from ._errors import enum_name, invalid
from ._runtime import Operation
from ._transport import Transport
from ._values import ANY_TASK, TASK_ATTRIBUTE, optional_time
from .v1 import admin_service_pb2 as pb
from .v1 import message_pb2

_DEFAULT_LIMIT = 100
_MAX_PAGE_SIZE = 1000
_STATUS_PREFIX = "MESSAGE_STATUS_"


class _Conditions(TypedDict, total=False):
    ids: Iterable[str]
    """At most 1,000 message IDs. An empty list matches nothing."""
    statuses: Iterable[MessageStatus | str]
    """A message must have one of these statuses, such as "DEAD"."""
    ordering_key: str
    group_key: str
    attributes: Mapping[str, str]
    """A message must have all of these attributes, with exactly these values."""


class Selection(_Conditions, total=False):
    """The keyword arguments of `redrive` and `purge`. A message must meet every condition.

    A condition that is None or empty is refused, except for an empty list of `ids`.
    """

    all: bool
    """Confirms a selection that has no condition other than `statuses`, and excludes any other."""


class ListOptions(_Conditions, total=False):
    """The keyword arguments of `list_messages`. Its conditions are those of `Selection`."""

    limit: int
    """The number of messages in a page: at least 1, and by default 100."""
    page_token: str | None
    """The `next_page_token` of the previous page. None or "" selects the first."""
    include_data: bool
    """Fetches the payloads, for `ListedMessage.data`. It needs the admin role."""


@dataclass(frozen=True)
class ListedMessage(Generic[T]):
    """A message as it was when it was listed. See `Job` and `MessageSnapshot` for its fields."""

    id: str
    task: str
    status: MessageStatus
    """UNSPECIFIED for a status that only a newer server knows."""
    attempt: int
    dead_reason: DeadReason
    reason_code: str
    last_error: str
    progress: str
    idempotency_key: str
    ordering_key: str
    group_key: str
    attributes: dict[str, str]
    create_time: datetime
    available_time: datetime
    """When the message became or becomes claimable."""
    claim_time: datetime | None
    finish_time: datetime | None
    _payload: bytes | None = field(repr=False)
    _codec: Codec[T] = field(repr=False, compare=False)

    @cached_property
    def data(self) -> T:
        """The decoded payload. Raises QueueBoxError if it is invalid or was not fetched."""
        if self._payload is None:
            raise invalid("include_data", "must be True to read the data of a listed message")
        return decode("payload", self._codec, self._payload)


@dataclass(frozen=True)
class MessagePage(Generic[T]):
    """The result of `Queue.list_messages`."""

    messages: list[ListedMessage[T]]
    """`limit` messages, newest first. Only the last page can have fewer, or none."""
    next_page_token: str
    """Empty on the last page."""


@dataclass
class Messages(Generic[T]):
    """The messages of a queue, or of one task. Its methods check a call and return it."""

    transport: Transport
    queue: str
    task: str | None
    codec: Codec[T]

    def page(self, options: ListOptions) -> Operation[MessagePage[T]]:
        request = pb.ListMessagesRequest(
            queue=self.queue,
            filter=self._filter(options, "limit", "page_token", "include_data"),
            include_payload=boolean("include_data", options.get("include_data", False)),
            page_token=text("page_token", options.get("page_token") or ""),
        )
        limit = integer("limit", options.get("limit", _DEFAULT_LIMIT), 1)

        async def fetch() -> MessagePage[T]:
            if _matches_nothing(options, request.filter):
                return MessagePage([], "")

            # The server's pages can be short or empty before the last.
            messages: list[ListedMessage[T]] = []
            while True:
                request.page_size = min(limit - len(messages), _MAX_PAGE_SIZE)
                response = await self.transport.call("ListMessages", request)
                messages += (self._listed(m, request.include_payload) for m in response.messages)
                if not response.next_page_token or len(messages) >= limit:
                    return MessagePage(messages, response.next_page_token)
                request.page_token = response.next_page_token

        return fetch

    def redrive(self, selection: Selection) -> Operation[int]:
        request = pb.RedriveMessagesRequest(queue=self.queue, filter=self._filter(selection, "all"))
        request.all = self._all(selection)
        return partial(self._repair, "RedriveMessages", request, selection)

    def purge(self, selection: Selection) -> Operation[int]:
        request = pb.PurgeMessagesRequest(queue=self.queue, filter=self._filter(selection, "all"))
        if "ids" not in selection and "statuses" not in selection:
            raise invalid("statuses", "or ids must be set, or waiting messages would be purged too")
        request.all = self._all(selection)
        return partial(self._repair, "PurgeMessages", request, selection)

    def _filter(self, options: Mapping[str, object], *others: str) -> pb.MessageFilter:
        """Converts the conditions in `options`, which may also have the keys `others`."""
        if self.task == ANY_TASK:
            raise invalid("task", 'must not be "*"; use the queue to cover all tasks')

        fields: dict[str, Any] = {}
        for name, value in options.items():
            if name in others:
                continue
            if name not in _CONDITIONS:
                known = ", ".join([*_CONDITIONS, *others])
                raise invalid(name, f"is not an option; use one of {known}")

            condition = _CONDITIONS[name](name, value)
            if not condition and name != "ids":
                raise invalid(name, "is empty; give it a value or omit it")
            fields["message_ids" if name == "ids" else name] = condition
        return pb.MessageFilter(task=self.task, **fields)

    def _all(self, selection: Selection) -> bool:
        """Checks `all`, and returns what to send. The server would take a task for a condition."""
        confirmed = boolean("all", selection.get("all", False))
        narrow = selection.keys() - {"statuses", "all"}
        if not narrow and not confirmed:
            raise invalid("all", "must be True if there is no condition other than statuses")
        if narrow and confirmed:
            raise invalid("all", "cannot be combined with conditions other than statuses")
        return confirmed and self.task is None

    async def _repair(self, method: str, request: Any, selection: Selection) -> int:
        if _matches_nothing(selection, request.filter):
            return 0

        count = 0
        while True:
            # Repeating the first request would start another run, and lose the count of the first.
            resumes = bool(request.resume_token)
            response = await self.transport.call(method, request, idempotent=resumes)
            count += int(response.message_count)
            if not response.more:
                return count
            request.resume_token = response.resume_token

    def _listed(self, m: message_pb2.Message, has_payload: bool) -> ListedMessage[T]:
        status = MessageStatus(enum_name(message_pb2.MessageStatus, m.status, _STATUS_PREFIX))
        return ListedMessage(
            id=m.message_id,
            task=m.attributes.get(TASK_ATTRIBUTE, ""),
            status=status,
            attempt=m.attempt,
            dead_reason=dead_reason(m.dead_reason if status is MessageStatus.DEAD else 0),
            reason_code=m.reason_code,
            last_error=m.last_error,
            progress=m.progress,
            idempotency_key=m.idempotency_key,
            ordering_key=m.ordering_key,
            group_key=m.group_key,
            attributes=dict(m.attributes),
            create_time=m.create_time.ToDatetime(timezone.utc),
            available_time=m.available_time.ToDatetime(timezone.utc),
            claim_time=optional_time(m, "claim_time"),
            finish_time=optional_time(m, "finish_time"),
            _payload=m.payload if has_payload else None,
            _codec=self.codec,
        )


def _matches_nothing(conditions: _Conditions, converted: pb.MessageFilter) -> bool:
    """Reports an empty list of IDs, which the server could not tell from an absent one."""
    return "ids" in conditions and not converted.message_ids


def _texts(name: str, value: object) -> list[str]:
    if isinstance(value, str | bytes | Mapping) or not isinstance(value, Iterable):
        raise invalid(name, f"must be a list, not {type(value).__name__}")
    return [text(name, item) for item in value]


def _statuses(name: str, value: object) -> list[str]:
    statuses = _texts(name, value)
    known = [status.value for status in MessageStatus if status]
    if unknown := [status for status in statuses if status not in known]:
        raise invalid(name, f"has {unknown[0]!r}; use any of {', '.join(known)}")
    return [_STATUS_PREFIX + status for status in statuses]


_CONDITIONS: dict[str, Callable[[str, object], object]] = {
    "ids": _texts,
    "statuses": _statuses,
    "ordering_key": text,
    "group_key": text,
    "attributes": headers,
}

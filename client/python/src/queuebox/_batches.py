"""Batches: their progress, their cancellation, and the requests that start one."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timezone
from hashlib import sha256

from ._arguments import check_flow, text
from ._errors import invalid
from ._transport import Transport
from .v1 import producer_service_pb2 as pb

# A request holds at most this much, unless a single message is larger.
_MAX_MESSAGES = 1000
_MAX_BYTES = 8 << 20


@dataclass(frozen=True)
class BatchOutcome:
    """The numbers of a batch's finished members. One that was deleted unfinished is cancelled."""

    completed: int = 0
    dead: int = 0
    cancelled: int = 0


@dataclass(frozen=True, kw_only=True)
class Batch(BatchOutcome):
    """The progress of a batch. `queue` is its home, which holds its callbacks."""

    queue: str
    key: str
    unfinished: int
    """The members that are pending or running, await ingestion or were refused."""
    waiting_callbacks: int
    released: bool
    """True if a callback has been released."""
    cancel_requested: bool
    create_time: datetime
    skipped_queues: tuple[str, ...] = ()
    """The queues whose members `cancel_batch` left alone, for lack of the producer role."""


class Member:
    """A message for `Queue.start_batch`. Create one with `Queue.member`."""

    def __init__(self, request: pb.EnqueueRequest) -> None:
        self._request = request


def start_requests(
    key: str, members: Iterable[Member], callback: pb.EnqueueRequest
) -> list[pb.EnqueueRequest]:
    """Returns the members followed by the callback, each with an idempotency key."""
    if not isinstance(members, Iterable):
        raise invalid("members", f"must be an iterable, not {type(members).__name__}")

    # The hash keeps the keys short, and apart from those of a batch with another home.
    prefix = sha256(f"{callback.queue}\0{key}".encode()).hexdigest()[:32]
    requests = []
    for i, member in enumerate(members):
        if not isinstance(member, Member):
            raise invalid(f"members[{i}]", "must come from Queue.member")
        if member._request.batch_key:
            raise invalid(f"members[{i}].batch_key", "and batch_queue are set by start_batch")
        request = pb.EnqueueRequest(
            idempotency_key=f"batch-{prefix}-{i}", batch_key=key, batch_queue=callback.queue
        )
        request.MergeFrom(member._request)
        check_flow(request, f"members[{i}].")
        requests.append(request)

    if not requests:
        callback.after_batch = ""
        callback.require_success = False
    return [*requests, callback]


def split(requests: list[pb.EnqueueRequest]) -> Iterator[list[pb.EnqueueRequest]]:
    """Yields the messages of each BatchEnqueue call."""
    part: list[pb.EnqueueRequest] = []
    size = 0
    for request in requests:
        if part and (len(part) == _MAX_MESSAGES or size + request.ByteSize() > _MAX_BYTES):
            yield part
            part = []
            size = 0
        part.append(request)
        size += request.ByteSize()
    yield part


class Batches:
    """The batches whose home is one queue. Every coroutine runs on the client thread."""

    def __init__(self, transport: Transport, queue: str) -> None:
        self._call = transport.call
        self._queue = queue

    async def get(self, key: str) -> Batch:
        request = pb.GetBatchRequest(queue=self._queue, batch_key=_checked(key))
        return _convert((await self._call("GetBatch", request)).batch)

    async def accept_failures(self, key: str) -> Batch:
        request = pb.AcceptBatchFailuresRequest(queue=self._queue, batch_key=_checked(key))
        return _convert((await self._call("AcceptBatchFailures", request)).batch)

    async def cancel(self, key: str) -> Batch:
        request = pb.CancelBatchRequest(queue=self._queue, batch_key=_checked(key))
        skipped: set[str] = set()
        while True:
            response = await self._call("CancelBatch", request)
            skipped.update(response.skipped_queues)
            if not response.more:
                return replace(_convert(response.batch), skipped_queues=tuple(sorted(skipped)))
            request.resume_token = response.resume_token


def _checked(key: object) -> str:
    if not key:
        raise invalid("batch_key", "is required")
    return text("batch_key", key)


def _convert(b: pb.Batch) -> Batch:
    return Batch(
        queue=b.queue,
        key=b.batch_key,
        unfinished=b.unfinished_count,
        completed=b.completed_count,
        dead=b.dead_count,
        cancelled=b.cancelled_count,
        waiting_callbacks=b.waiting_callback_count,
        released=b.released,
        cancel_requested=b.cancelled,
        create_time=b.create_time.ToDatetime(timezone.utc),
    )

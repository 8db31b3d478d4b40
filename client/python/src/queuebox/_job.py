"""A delivered message, as handlers and low-level handles see it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import datetime, timezone
from itertools import count
from time import monotonic
from typing import Any, Generic

from typing_extensions import Unpack

from ._arguments import EnqueueOptions, text
from ._base import BaseQueue
from ._batches import BatchOutcome
from ._cancellation import Cancellation, Cause
from ._claim import Claim, Outcome
from ._codecs import Codec, D, JsonCodec, T, codec_for, decode, encode, encode_result
from ._enums import Action
from ._errors import ClaimLostError, QueueBoxError, claim_lost, invalid, sanitize, unusable
from ._runtime import V, block
from ._statements import Work
from ._transactions import execute, execute_async, rollback_later
from ._values import TASK_ATTRIBUTE
from .v1.message_pb2 import Message
from .v1.producer_service_pb2 import EnqueueRequest
from .v1.worker_service_pb2 import RenewRequest

Detach = Callable[[Outcome], Future[Work]]
Save = Callable[[RenewRequest], Future[None]]

_JSON: JsonCodec[object] = JsonCodec()
_MAX_CHECKPOINT_BYTES = 16 << 10
_MAX_PROGRESS_BYTES = 256


class Job(Generic[T]):
    """One attempt to process a message. Use `queuebox.testing` to create one in a test."""

    # A worker sets these.
    _span: Any = None
    _lease: tuple[Claim, Callable[[], Future[float]]] | None = None
    # What the worker has sent in place of the handler's outcome, after a timeout.
    _timed_out: Outcome | None = None
    # Whether a stop has released the message without waiting for the handler's outcome.
    _released = False

    def __init__(
        self,
        message: Message,
        codecs: tuple[Codec[T], Codec[Any]],
        cancellation: Cancellation,
        detach: Detach,
        save: Save,
    ) -> None:
        self.id: str = message.message_id
        """The message ID, which is the same in every attempt."""
        self.queue: str = message.queue
        self.task: str = message.attributes.get(TASK_ATTRIBUTE, "")
        """The name of the message's task, or an empty string."""
        self.attempt: int = message.attempt
        """The attempt number, starting at 1."""
        self.max_attempts: int = message.max_attempts
        """The message's attempt limit, or that of a RetryPolicy if lower; 0 means unlimited."""
        self.last_error: str = message.last_error
        """The error text of the most recent failed attempt, if any."""
        self.idempotency_key: str = message.idempotency_key
        self.ordering_key: str = message.ordering_key
        self.group_key: str = message.group_key
        self.batch_key: str = message.batch_key
        self.batch_queue: str = message.batch_queue
        self.after_batch: str = message.after_batch
        self.priority: int = message.priority
        self.content_type: str = message.content_type
        """The media type of the payload. It does not select the codec."""
        self.cancellation = cancellation
        """Tells the handler to stop. The task of an `async def` handler is also cancelled."""

        self._message = message
        self._codec, self._result_codec = codecs
        self._detach = detach
        self._save = save
        self._sequence = count(1)
        # The latest checkpoint, after its sequence number.
        self._checkpoint = (0, message.checkpoint)
        self._decoded: tuple[T] | None = None
        self._follow_ups: list[EnqueueRequest] = []
        self._follow_ups_taken = False
        self._in_transaction = False
        self._rollback: Callable[[], None] = lambda: None
        self._lost = False
        self._invalid_follow_up: QueueBoxError | None = None

    def __repr__(self) -> str:
        source = f"queue={self.queue!r}"
        if self.task:
            source += f", task={self.task!r}"
        return f"{type(self).__name__}({source}, id={self.id!r}, attempt={self.attempt})"

    @property
    def data(self) -> T:
        """The decoded payload. On a low-level handle, an invalid payload raises QueueBoxError."""
        if self._decoded is None:
            self._decoded = (decode("payload", self._codec, self._message.payload),)
        return self._decoded[0]

    @property
    def attributes(self) -> dict[str, str]:
        """A copy of the producer's headers."""
        return dict(self._message.attributes)

    @property
    def metadata(self) -> dict[str, str]:
        """A copy of the headers that do not affect deduplication, such as the trace context."""
        return dict(self._message.metadata)

    @property
    def create_time(self) -> datetime:
        """When the message was enqueued, by the database clock."""
        return self._message.create_time.ToDatetime(timezone.utc)

    @property
    def batch_outcome(self) -> BatchOutcome:
        """How the members of `after_batch` ended. Without `after_batch`, the counts are 0."""
        outcome = self._message.batch_outcome
        return BatchOutcome(outcome.completed_count, outcome.dead_count, outcome.cancelled_count)

    def load_checkpoint(self, kind: type[D] | None = None) -> D | None:
        """Returns the latest checkpoint of this or an earlier attempt, or None if there is none.

        `kind` is a type that JsonCodec supports or a pydantic model. The default is any JSON
        value. A checkpoint that does not match it raises QueueBoxError.
        """
        encoded = self._checkpoint[1]
        return decode("checkpoint", codec_for("kind", kind), encoded) if encoded else None

    def save_checkpoint(self, value: object, progress: str | None = None) -> None:
        """Stores `value` as JSON, at most 16 KiB, so that a later attempt can resume from it.

        None clears the checkpoint. `progress`, if given, is stored as by `report_progress`.

        Returns once the server has stored it, and retries transient errors while the claim is
        held. If the claim is lost, it stores nothing, signals the job's cancellation and raises
        ClaimLostError.
        """
        with self._saving(encode_checkpoint(value), progress) as saved:
            block(saved)

    async def save_checkpoint_async(self, value: object, progress: str | None = None) -> None:
        """Like `save_checkpoint`, for an `async def` handler."""
        with self._saving(encode_checkpoint(value), progress) as saved:
            await asyncio.wrap_future(saved)

    def report_progress(self, progress: str) -> None:
        """Stores a text that `Queue.state` and the console show. See `save_checkpoint` for errors.

        The text is truncated to 256 bytes, and an empty one clears the progress.
        """
        with self._saving(None, progress) as saved:
            block(saved)

    async def report_progress_async(self, progress: str) -> None:
        """Like `report_progress`, for an `async def` handler."""
        with self._saving(None, progress) as saved:
            await asyncio.wrap_future(saved)

    @contextmanager
    def _saving(self, checkpoint: bytes | None, progress: str | None) -> Iterator[Future[None]]:
        request = RenewRequest(checkpoint=checkpoint, checkpoint_sequence=next(self._sequence))
        if progress is not None:
            request.progress = sanitize(text("progress", progress), _MAX_PROGRESS_BYTES)

        try:
            yield self._save(request)
        except asyncio.CancelledError:
            # A loss cancels the handler's task before the error of the save can reach it.
            if self.cancellation.cause is Cause.LOST:
                raise claim_lost("its lease expired or was revoked") from None
            raise
        except ClaimLostError:
            self._lost = True
            self.cancellation._signal(Cause.LOST)
            raise

        if checkpoint is not None:
            self._checkpoint = max(self._checkpoint, (request.checkpoint_sequence, checkpoint))

    def follow_up(
        self, queue: BaseQueue[V, Any], data: V, **options: Unpack[EnqueueOptions]
    ) -> None:
        """Adds a message that is enqueued atomically with the completion. The limit is 1,000.

        It joins this job's group and batch, unless it names others or sets `leave_group` or
        `leave_batch`. A debounced message inherits no batch.
        """
        if self._in_transaction:
            raise unusable("call follow_up before complete_in, or use enqueue_in")
        if self._follow_ups_taken:
            raise unusable("call follow_up before complete, and before the handler returns")

        try:
            request = queue._request(data, options)
        except QueueBoxError as error:
            self._invalid_follow_up = error
            raise

        if tracer := queue._core.tracer:
            tracer.inject(request)
        self._follow_ups.append(request)

    def complete_in(self, connection: object, result: object = None) -> None:
        """Completes the message and enqueues its follow-ups when your transaction commits.

        `connection` is a DB-API, SQLAlchemy or Django connection, or a SQLAlchemy session. Call
        this method first in the transaction, whose row lock then protects the claim even if the
        lease expires. Do not call it in a savepoint; one of SQLAlchemy or Django is refused.

        The worker ignores the handler's return value. If the transaction did not commit, the
        attempt has failed. Roll back after any error. After ClaimLostError, what the transaction
        has written can no longer commit.
        """
        with self._transaction(result) as work:
            try:
                execute(connection, block(work))
            finally:
                self._rollback = rollback_later(connection)

    async def complete_in_async(self, connection: object, result: object = None) -> None:
        """Like `complete_in`, for asyncpg, and for asynchronous psycopg and SQLAlchemy.

        Await it inside the transaction. Tasks must not share a connection or session.
        """
        with self._transaction(result) as work:
            await execute_async(connection, await asyncio.wrap_future(work))

    @contextmanager
    def _transaction(self, result: object) -> Iterator[Future[Work]]:
        self._in_transaction = True
        try:
            yield self._detach(self._completion(result))
        except ClaimLostError:
            self._lost = True
            self.cancellation._signal(Cause.LOST)
            raise

    def _confirmations(self) -> Iterator[Future[float]]:
        """Yields the renewals that must succeed before the handler may start."""
        if self._lease:
            claim, confirm = self._lease
            start_by = claim.start_by
            while monotonic() >= start_by:
                yield (renewal := confirm())
                start_by = renewal.result()
            claim.started = True
        if self.cancellation.cause not in (None, Cause.CANCELLED):
            self.cancellation.check()  # Another worker may already have the message.

    def _completion(self, result: object) -> Outcome:
        encoded = encode_result(self._result_codec, result)
        self._follow_ups_taken = True
        return Outcome(Action.COMPLETE, result=encoded, follow_ups=tuple(self._follow_ups))


def encode_checkpoint(value: object) -> bytes:
    encoded = b"" if value is None else encode("checkpoint", _JSON, value)
    if len(encoded) > _MAX_CHECKPOINT_BYTES:
        limit = _MAX_CHECKPOINT_BYTES
        raise invalid("checkpoint", f"has {len(encoded)} bytes; the limit is {limit}")
    return encoded

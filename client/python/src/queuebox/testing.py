"""Helpers that test handlers and producers without a server."""

import asyncio
import json
import weakref
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timezone
from functools import partial
from typing import Any, Generic
from unittest.mock import patch

from typing_extensions import Unpack

from ._arguments import EnqueueOptions
from ._base import BaseClient, BaseQueue
from ._batches import BatchOutcome
from ._cancellation import Cancellation, Cause
from ._claim import Outcome
from ._codecs import R, T, decode_result
from ._enums import Action
from ._errors import claim_lost, sanitize, unusable
from ._handler import NOT_COMMITTED, Handler, Middleware
from ._job import Job, encode_checkpoint
from ._offline import accepting_setup
from ._retry_policy import RetryPolicy
from ._statements import SqlOptions, Work, set_reference
from ._transactions import is_django, is_instance
from ._transport import Observer
from ._values import TASK_ATTRIBUTE, Declaration
from .v1.message_pb2 import Message
from .v1.producer_service_pb2 import EnqueueRequest, EnqueueResponse
from .v1.worker_service_pb2 import RenewRequest

__all__ = [
    "Action",
    "HandlerRun",
    "Recorded",
    "record_enqueues",
    "run_handler",
    "run_handler_async",
]


@dataclass
class Recorded:
    """A message that would have been enqueued. `data` is its parsed JSON, or else its bytes."""

    queue: str
    data: Any
    options: dict[str, Any] = field(default_factory=dict)

    @property
    def task(self) -> str:
        """The name of the message's task, or an empty string."""
        return str(self.options.get("attributes", {}).get(TASK_ATTRIBUTE, ""))


@dataclass
class HandlerRun(Generic[R]):
    """What a worker would have done after the handler ended. `delay` is in seconds."""

    outcome: Action
    result: R | None
    error: str
    reason_code: str
    delay: float | None
    follow_ups: list[Recorded]
    enqueued: list[Recorded]
    checkpoint: Any = None
    """The latest checkpoint, as parsed JSON. Pass it to `run_handler` to resume."""
    progress: str = ""


@contextmanager
def record_enqueues(client: BaseClient) -> Iterator[list[Recorded]]:
    """Records the client's enqueues, including those in transactions, instead of sending them.

    The rollback of a SQLAlchemy or Django transaction removes its messages from the list. The
    client reaches no server: it accepts `declare`, `put_schedule` and `delete_schedule` without
    checking or applying them, its workers claim nothing, and other calls fail.
    """
    recorded: list[Recorded] = []

    async def enqueue(request: EnqueueRequest) -> EnqueueResponse:
        recorded.append(_record(request))
        return EnqueueResponse(message_id=f"recorded-{len(recorded)}")

    async def batch(requests: list[EnqueueRequest]) -> list[EnqueueResponse]:
        return [await enqueue(request) for request in requests]

    def discard(message: Recorded) -> None:
        recorded[:] = [other for other in recorded if other is not message]

    @contextmanager
    def enqueuing(request: EnqueueRequest) -> Iterator[Work]:
        message = _record(request)

        def record(connection: object) -> None:
            recorded.append(message)
            _on_rollback(connection, partial(discard, message))

        set_reference(request)
        yield Work(SqlOptions(), [request], record=record)

    async def declare(*_: object) -> Declaration:
        return Declaration(applied=True)

    async def claim(
        _queue: str,
        _count: int,
        _lease_ms: int,
        wait: float,
        _max_outage: float,
        observe: Observer = lambda _: None,
    ) -> list[Any]:
        observe(None)
        await asyncio.sleep(wait)
        return []

    async def send(*_: object, **__: object) -> None:
        raise unusable("the client cannot reach a server while a test records its enqueues")

    core = client._core
    with (
        patch.multiple(core, enqueue=enqueue, enqueue_batch=batch, enqueuing=enqueuing),
        patch.multiple(core, declare=declare, claim=claim),
        patch.object(core.declarer, "add"),
        patch.multiple(core.transport, send=send, call=accepting_setup(core.transport.call)),
    ):
        yield recorded


def run_handler(
    queue: BaseQueue[T, R],
    handler: Callable[[Job[T]], object],
    data: T,
    *,
    attempt: int = 1,
    cause: Cause | None = None,
    middleware: Sequence[Middleware] = (),
    retry: RetryPolicy | None = None,
    checkpoint: object = None,
    batch_outcome: BatchOutcome | None = None,
    **options: Unpack[EnqueueOptions],
) -> HandlerRun[R]:
    """Runs a `def` or `async def` handler on one message, and records the client's enqueues.

    The data and the result pass through the queue's codecs. `cause` signals cancellation as the
    handler starts. `Job.complete_in` runs no SQL, and counts unless SQLAlchemy or Django rolls it
    back. `checkpoint` is what an earlier attempt saved, and `batch_outcome` is what a callback
    receives. `retry` is applied as by a worker, but the queue's own limit and backoff are not.
    """
    with record_enqueues(queue._client) as enqueued:
        request = queue._request(data, options)
        test = _Test(queue, handler, request, attempt, cause, middleware, retry)
        test.resume(checkpoint, batch_outcome)
        if test.handler.is_async:
            return test.report(asyncio.run(test.handler.run_async(test.job)), enqueued)
        return test.report(test.handler.run(test.job), enqueued)


async def run_handler_async(
    queue: BaseQueue[T, R],
    handler: Callable[[Job[T]], object],
    data: T,
    *,
    attempt: int = 1,
    cause: Cause | None = None,
    middleware: Sequence[Middleware] = (),
    retry: RetryPolicy | None = None,
    checkpoint: object = None,
    batch_outcome: BatchOutcome | None = None,
    **options: Unpack[EnqueueOptions],
) -> HandlerRun[R]:
    """Like `run_handler`, but runs an `async def` handler on the current event loop."""
    with record_enqueues(queue._client) as enqueued:
        request = queue._request(data, options)
        test = _Test(queue, handler, request, attempt, cause, middleware, retry)
        test.resume(checkpoint, batch_outcome)
        return test.report(await asyncio.create_task(test.handler.run_async(test.job)), enqueued)


class _Test:
    def __init__(
        self,
        queue: BaseQueue[Any, Any],
        function: Callable[[Job[Any]], object],
        request: EnqueueRequest,
        attempt: int,
        cause: Cause | None,
        middleware: Sequence[Middleware],
        retry: RetryPolicy | None,
    ) -> None:
        @contextmanager
        def signal(job: Job[Any]) -> Iterator[None]:
            if cause:
                job.cancellation._signal(Cause(cause))
            yield

        delivered = Message.DESCRIPTOR.fields_by_name
        fields = {f.name: value for f, value in request.ListFields() if f.name in delivered}
        message = Message(message_id="test", attempt=attempt, **fields)
        if message.batch_key:
            message.batch_queue = message.batch_queue or message.queue
        message.create_time.GetCurrentTime()
        self.job = Job(message, queue._codecs, Cancellation(), self._detach, self._save)
        self.handler = Handler(function, [*middleware, signal], queue, retry=retry)
        self._completion: Outcome | None = None
        self._progress = ""

    def resume(self, checkpoint: object, batch_outcome: BatchOutcome | None) -> None:
        self.job._checkpoint = (0, encode_checkpoint(checkpoint))
        for name, number in vars(batch_outcome or BatchOutcome()).items():
            setattr(self.job._message.batch_outcome, f"{name}_count", number)

    def _save(self, request: RenewRequest) -> Future[None]:
        if self.job.cancellation.cause is Cause.LOST:
            raise claim_lost("the test has signalled its loss")
        if request.HasField("progress"):
            self._progress = request.progress
        saved: Future[None] = Future()
        saved.set_result(None)
        return saved

    def _detach(self, outcome: Outcome) -> Future[Work]:
        def forget() -> None:
            self._completion = None

        def record(connection: object) -> None:
            self._completion = outcome
            _on_rollback(connection, forget)

        completion = (self.job.queue, self.job.id, "", outcome.result)
        work: Future[Work] = Future()
        work.set_result(Work(SqlOptions(), outcome.follow_ups, completion, record=record))
        return work

    def report(self, outcome: Outcome, enqueued: list[Recorded]) -> HandlerRun[Any]:
        if self._completion and outcome.error == NOT_COMMITTED:
            outcome = self._completion
        return HandlerRun(
            outcome.action,
            decode_result(self.job._result_codec, outcome.result),
            sanitize(outcome.error or outcome.result_error or outcome.unhandled_error),
            "result_dropped" if outcome.result_error else sanitize(outcome.reason_code, 255),
            None if outcome.delay_ms is None else outcome.delay_ms / 1000,
            [_record(request) for request in outcome.follow_ups],
            enqueued,
            self.job.load_checkpoint(),
            self._progress,
        )


def _on_rollback(connection: Any, undo: Callable[[], None]) -> None:
    """Calls `undo` if the current transaction or savepoint rolls back. Drivers do not tell."""
    if is_instance(connection, "sqlalchemy", "Connection"):
        _on_sqlalchemy_rollback(connection, undo)
    elif is_django(connection) and connection.in_atomic_block:
        # Django has no hook for a rollback, but discards the commit hooks that it makes obsolete.
        def committed() -> None:
            discarded.detach()

        discarded = weakref.finalize(committed, undo)
        connection.on_commit(committed)


def _on_sqlalchemy_rollback(connection: Any, undo: Callable[[], None]) -> None:
    from sqlalchemy import event

    if connection.get_execution_options().get("isolation_level") == "AUTOCOMMIT":
        return
    later_savepoints = 0
    ended = False

    def observe(name: str, *_: object) -> None:
        nonlocal later_savepoints, ended
        if ended:
            return
        if name == "savepoint":
            later_savepoints += 1
        elif name.endswith("_savepoint") and later_savepoints:
            later_savepoints -= 1
        elif name != "release_savepoint":
            ended = True
            if name != "commit":
                undo()

    if not connection.in_transaction():
        connection.begin()  # A statement would have done this.
    for name in ("savepoint", "release_savepoint", "rollback_savepoint", "commit", "rollback"):
        event.listen(connection, name, partial(observe, name))


def _record(request: EnqueueRequest) -> Recorded:
    options = {}
    for descriptor, value in request.ListFields():
        name = descriptor.name
        if name.endswith("_ms"):
            options[name.removesuffix("_ms")] = value / 1000
        elif name in ("available_time", "expire_time"):
            options[name] = value.ToDatetime(timezone.utc)
        elif name in ("attributes", "metadata"):
            options[name] = dict(value)
        elif name not in ("queue", "payload", "content_type"):
            options[name] = value

    is_json = request.content_type == "application/json"
    return Recorded(
        request.queue, json.loads(request.payload) if is_json else request.payload, options
    )

"""The asyncio API. Generated from _sync.py by make generate; do not edit."""

from __future__ import annotations

from asyncio import to_thread, wrap_future
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any, Generic

from typing_extensions import Self, Unpack

from ._arguments import Duration, EnqueueOptions, NewMessage, integer, text
from ._base import BaseClient, BaseQueue
from ._batches import Batch, Member
from ._codecs import Codec, D, R, S, T, decode_result
from ._codes import MessageState
from ._handle import BaseHandle
from ._messages import ListOptions, MessagePage, Selection
from ._schedules import Overlap, Schedule, set_policy, timing
from ._stats import QueueStats, queue_stats
from ._transactions import execute_async
from ._values import Declaration, MessageSnapshot, QueueSettings
from .v1.admin_service_pb2 import GetQueueStatsRequest, PauseQueueRequest, ResumeQueueRequest


class AsyncClient(BaseClient):
    """A connection to QueueBox. Create one per process and share it between threads."""

    def queue(
        self,
        name: str,
        data: type[T] | Codec[T] | None = None,
        result: type[R] | Codec[R] | None = None,
        *,
        settings: QueueSettings | None = None,
    ) -> AsyncQueue[T, R]:
        """Returns a typed queue, without contacting the server.

        `data` and `result` are each a type that JsonCodec supports, a pydantic model, `bytes` or
        a Codec. The default is any JSON value. If `data` is `bytes`, `result` defaults to `bytes`.
        A worker declares `settings` before its first claim, and the first enqueue declares them in
        the background.
        """
        return AsyncQueue(self, name, data, result, settings)

    async def close(self) -> None:
        """Closes the connection. Stop workers first, because unsettled claims are lost."""
        await to_thread(self._core.close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncQueue(BaseQueue[T, R]):
    """A queue with payloads of type T and results of type R. Failures raise QueueBoxError."""

    def task(
        self,
        name: str,
        data: type[D] | Codec[D] | None = None,
        result: type[S] | Codec[S] | None = None,
    ) -> AsyncQueue[D, S]:
        """Returns a named task: a view of this queue with its own types and handler.

        The handler of the task "*" receives every task that has no handler of its own.
        """
        return AsyncQueue(self._client, self.name, data, result, self._settings, text("task", name))

    async def declare(self, settings: QueueSettings | None = None) -> Declaration:
        """Creates the queue, or with the worker role replaces its declaration; logs differences.

        A declaration that a worker made at its start is kept.
        The default is the queue's own `settings`.
        """
        return await self._run_async(self._declare(settings))

    async def stats(self) -> QueueStats:
        """Returns the queue's message counts, which can be half a second old.

        It needs the observer role. The error's reason is QUEUE_NOT_FOUND if the queue does not
        exist yet, and INVALID_ARGUMENT if this object is a task.
        """
        request = GetQueueStatsRequest(queue=self._whole_queue())
        response = await self._run_async(
            partial(self._core.transport.call, "GetQueueStats", request)
        )
        return queue_stats(response)

    async def pause(self) -> None:
        """Stops deliveries to all workers. Running handlers, enqueues and schedules continue.

        It needs the operator role, and fails as `stats` does.
        """
        request = PauseQueueRequest(queue=self._whole_queue())
        await self._run_async(partial(self._core.transport.call, "PauseQueue", request))

    async def resume(self) -> None:
        """Ends a pause, if there is one. It needs the operator role, and fails as `stats` does."""
        request = ResumeQueueRequest(queue=self._whole_queue())
        await self._run_async(partial(self._core.transport.call, "ResumeQueue", request))

    async def list_messages(self, **options: Unpack[ListOptions]) -> MessagePage[T]:
        """Returns a page of the messages of a task, or of a queue and all its tasks.

        It needs the observer role, or with `include_data` the admin role. A page can take several
        requests, each with its own timeout. The error's reason is QUEUE_NOT_FOUND if the queue
        does not exist yet, and INVALID_ARGUMENT for the task "*" and for a condition that is None
        or empty. An empty list of `ids` matches nothing.
        """
        return await self._run_async(self._messages.page(options))

    async def redrive(self, **selection: Unpack[Selection]) -> int:
        """Makes the selected dead letters pending again, and returns their number.

        It needs the operator role, and either `all=True` or a condition other than `statuses`. It
        ignores the ID of a message that is missing or not dead. Its scope and errors are those of
        `list_messages`.

        A large redrive takes several requests, each with its own timeout. After an error, such as
        QUEUE_FULL, some messages may have changed; repeat the call for the rest.
        """
        return await self._run_async(self._messages.redrive(selection))

    async def purge(self, **selection: Unpack[Selection]) -> int:
        """Permanently deletes the selected messages, except claimed ones, and returns their number.

        It needs the admin role. It also needs `ids` or `statuses`, so that waiting messages are not
        deleted by accident. In other respects it is like `redrive`.
        """
        return await self._run_async(self._messages.purge(selection))

    async def state(
        self, message_id: str | None = None, *, idempotency_key: str | None = None
    ) -> MessageSnapshot[R]:
        """Returns a message's state without waiting for it to finish."""
        return self._snapshot(await self._run_async(self._state(message_id, idempotency_key)))

    async def enqueue(self, data: T, **options: Unpack[EnqueueOptions]) -> AsyncEnqueued[R]:
        """Stores a message.

        Without an idempotency key, it gets a generated one, so that the request can be retried.
        If the server stays unavailable, `outcome_unknown` says whether it may have been stored.
        """
        response = await self._run_async(self._enqueue(data, options))
        return AsyncEnqueued(self, response.message_id, response.duplicate)

    async def enqueue_batch(self, items: Iterable[T | NewMessage[T]]) -> list[AsyncEnqueued[R]]:
        """Stores up to 1,000 messages atomically, and returns one result for each.

        For messages that a callback waits for, use `start_batch`.
        """
        responses = await self._run_async(self._enqueue_batch(items))
        return [AsyncEnqueued(self, r.message_id, r.duplicate) for r in responses]

    def member(self, data: T, **options: Unpack[EnqueueOptions]) -> Member:
        """Returns a message for this queue, to pass to `start_batch` on any queue."""
        return Member(self._request(data, options))

    async def start_batch(
        self, members: Iterable[Member], data: T, **options: Unpack[EnqueueOptions]
    ) -> AsyncStartedBatch[R]:
        """Stores any number of members, and a callback in this queue that runs after them all.

        `data` and `options` describe the callback, whose handler reads `job.batch_outcome`. Without
        members there is no batch: the callback runs at once, and its counts are 0.

        A batch of 1,000 or more members, or of more than 8 MiB, takes several requests, and the
        callback is in the last. If one fails, some members may therefore run without a callback.
        The error's `metadata["batch_key"]` has the key. Cancel the batch, or finish it: repeat the
        call with that key as `idempotency_key`, and the same members in the same order.

        Without `idempotency_key`, each call generates a key. Choose one to recover from a crash or
        an interruption too.
        """
        key, send = self._start_batch(members, data, options)
        *stored, last = await self._run_async(send)
        duplicate = last.duplicate and bool(options.get("idempotency_key"))
        callback = AsyncEnqueued(self, last.message_id, duplicate)
        return AsyncStartedBatch(key if stored else "", [r.message_id for r in stored], callback)

    async def get_batch(self, key: str) -> Batch:
        """Returns a batch whose home is this queue, or fails with the reason BATCH_NOT_FOUND."""
        return await self._run_async(partial(self._batches.get, key))

    async def cancel_batch(self, key: str) -> Batch:
        """Closes a batch, and cancels first its callbacks and then its unfinished members.

        A running member stays unfinished until its handler stops. A large batch takes several
        requests, each with its own timeout. After an error, call this method again.
        """
        return await self._run_async(partial(self._batches.cancel, key))

    async def accept_batch_failures(self, key: str) -> Batch:
        """Stops a batch's dead and cancelled members from holding its callbacks."""
        return await self._run_async(partial(self._batches.accept_failures, key))

    async def enqueue_in(
        self, connection: object, data: T, **options: Unpack[EnqueueOptions]
    ) -> str:
        """Stores a message when your transaction commits, without contacting the server.

        `connection` is an asynchronous psycopg connection, an asyncpg connection or pool,
        or a SQLAlchemy session, connection or engine. Threads and tasks must not share a connection
        or session. A session is flushed first if the message has an ordering key. With an engine
        or in autocommit mode, the message is committed when the call returns.
        Invalid input raises QueueBoxError, and other database errors come from the driver.

        Returns the message's reference, which is its idempotency key: yours, or a generated one.
        After the commit, pass it as `idempotency_key` to `result` or `cancel`.
        """
        request = self._request(data, options)
        with self._core.enqueuing(request) as work:
            await execute_async(connection, work)
        return request.idempotency_key

    async def result(
        self,
        message_id: str | None = None,
        *,
        idempotency_key: str | None = None,
        timeout: Duration | None = None,
    ) -> R:
        """Waits for a message to complete and returns its result.

        If the handler stored no result, the value is None, or empty for `bytes`. Raises
        MessageFailedError if the message is dead or cancelled, and WaitTimeoutError after
        `timeout`. Without a timeout, an outage that exceeds the client's timeout ends the wait.
        Raises ResultDroppedError if the message is completed but its result could not be stored.
        """
        encoded = await wrap_future(self._wait(message_id, idempotency_key, timeout))
        result: R = decode_result(self._codecs[1], encoded)
        return result

    async def cancel(
        self, message_id: str | None = None, *, idempotency_key: str | None = None
    ) -> MessageState:
        """Cancels a message and returns its state.

        The state is CANCELLED, or PROCESSING if a handler has been asked to stop. A message
        that is COMPLETED or DEAD keeps its state.
        """
        return await self._run_async(self._cancel(message_id, idempotency_key))

    async def claim(
        self, max_messages: int = 1, *, lease: Duration = 0, wait: Duration = 0
    ) -> list[AsyncHandle[T]]:
        """Claims up to 1,000 messages, waiting up to `wait` for the first.

        A `lease` of 0 uses the queue's default. Most programs use a AsyncWorker instead. If a
        payload cannot be decoded, reading its handle's `data` raises QueueBoxError.
        """
        return await wrap_future(self._claim(AsyncHandle, max_messages, lease, wait))

    async def put_schedule(
        self,
        name: str,
        data: T,
        *,
        cron: str | None = None,
        every: Duration | None = None,
        time_zone: str | None = None,
        attributes: Mapping[str, str] | None = None,
        group_key: str | None = None,
        catch_up: Duration | None = None,
        all_missed: bool = False,
        overlap: Overlap = "allow",
    ) -> Schedule:
        """Stores a schedule, or replaces its definition. A paused schedule stays paused.

        Args:
            name: Identifies the schedule within the queue. At most 200 bytes.
            data: The payload to enqueue at each tick. At most 64 KiB.
            cron: A five-field cron expression, or a descriptor such as "@daily".
            every: A whole number of seconds between ticks, as an alternative to `cron`.
            time_zone: The IANA time zone of `cron`. The default is UTC.
            attributes: The headers of each message.
            group_key: The group of each message.
            catch_up: How late a tick may be enqueued. The default is 10 minutes.
            all_missed: Enqueue every late tick within `catch_up`, instead of only the latest.
            overlap: What a tick does while an earlier message is unfinished.
        """
        s = timing(self.name, name, cron, every, time_zone)
        set_policy(s, catch_up, all_missed, overlap)
        m = self._request(data, {"attributes": attributes, "group_key": group_key})
        s.payload, s.content_type, s.group_key = m.payload, m.content_type, m.group_key
        s.attributes.update(m.attributes)
        return await self._run_async(partial(self._schedules.put, s))

    async def get_schedule(self, name: str) -> Schedule:
        """Returns a schedule. If there is none, the error's reason is SCHEDULE_NOT_FOUND."""
        return await self._run_async(partial(self._schedules.get, name))

    async def list_schedules(self) -> list[Schedule]:
        """Returns all schedules of the queue, including those of its tasks."""
        return await self._run_async(self._schedules.all)

    async def delete_schedule(self, name: str) -> None:
        """Deletes a schedule, but not the messages that it has enqueued.

        It succeeds if there is no such schedule or queue, so you can call it at every start.
        """
        await self._run_async(partial(self._schedules.delete, name))

    async def pause_schedule(self, name: str) -> Schedule:
        """Stops a schedule from enqueueing messages."""
        return await self._run_async(partial(self._schedules.pause, name))

    async def resume_schedule(self, name: str) -> Schedule:
        """Continues a paused schedule. The ticks during the pause are not enqueued."""
        return await self._run_async(partial(self._schedules.resume, name))

    async def run_schedule(self, name: str) -> AsyncEnqueued[R]:
        """Enqueues a schedule's message now, even if the schedule is paused."""
        message_id = await self._run_async(partial(self._schedules.run, name))
        return AsyncEnqueued(self, message_id, False)

    async def preview_schedule(
        self,
        name: str = "",
        *,
        cron: str | None = None,
        every: Duration | None = None,
        time_zone: str | None = None,
        count: int = 5,
    ) -> list[datetime]:
        """Returns up to 100 next ticks of `cron` or `every`, or else of the schedule `name`."""
        s, count = timing(self.name, name, cron, every, time_zone), integer("count", count, 1, 100)
        return await self._run_async(partial(self._schedules.preview, s, count))


@dataclass(frozen=True)
class AsyncEnqueued(Generic[R]):
    """A stored message. `duplicate` is true if its idempotency key matched an earlier message."""

    queue: AsyncQueue[Any, R]
    id: str
    duplicate: bool

    async def result(self, timeout: Duration | None = None) -> R:
        """Waits for the result. See `AsyncQueue.result`."""
        return await self.queue.result(self.id, timeout=timeout)

    async def state(self) -> MessageSnapshot[R]:
        """Returns the current state. See `AsyncQueue.state`."""
        return await self.queue.state(self.id)

    async def cancel(self) -> MessageState:
        """Cancels the message. See `AsyncQueue.cancel`."""
        return await self.queue.cancel(self.id)


@dataclass(frozen=True)
class AsyncStartedBatch(Generic[R]):
    """The result of `AsyncQueue.start_batch`. `key` is empty if there were no members."""

    key: str
    member_ids: list[str]
    callback: AsyncEnqueued[R]


class AsyncHandle(BaseHandle[T]):
    """A claim whose lease is renewed until it is settled, lost or garbage collected.

    Settle it once. A settlement is retried until the lease expires, and raises ClaimLostError if
    the claim is lost. If the server rejects a settlement as invalid, the claim is still held.
    """

    async def complete(self, result: object = None) -> None:
        """Completes the message, stores the result and enqueues the follow-ups."""
        await wrap_future(self._settle(self._completion(result)))

    async def retry(self, error: str | Exception = "", *, delay: Duration | None = None) -> None:
        """Reports a failed attempt. The default delay is the queue's backoff."""
        await wrap_future(self._retry(error, delay))

    async def dead_letter(self, code: str, error: str | Exception = "") -> None:
        """Reports a permanent failure. The code is truncated to 255 bytes."""
        await wrap_future(self._dead_letter(code, error))

    async def release(self, *, delay: Duration = 0) -> None:
        """Returns the message to the queue without counting the attempt.

        Without a delay, the message keeps its place, so the next claim is likely to return it.
        Pass a delay to let other messages go first.
        """
        await wrap_future(self._release(delay))

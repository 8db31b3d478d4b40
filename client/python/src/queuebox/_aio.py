"""The asyncio API. The blocking API in _sync.py has the full documentation."""

from __future__ import annotations

from asyncio import to_thread, wrap_future
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Generic

from typing_extensions import Self, Unpack

from ._arguments import Duration, EnqueueOptions, NewMessage
from ._base import BaseClient, BaseHandle, BaseQueue
from ._codecs import Codec, R, T, decode_result
from ._transactions import execute_async


class AsyncClient(BaseClient):
    """The asyncio version of `Client`. It is not bound to an event loop."""

    def queue(
        self,
        name: str,
        data: type[T] | Codec[T] | None = None,
        result: type[R] | Codec[R] | None = None,
    ) -> AsyncQueue[T, R]:
        """Returns a typed queue, without contacting the server."""
        return AsyncQueue(self, name, data, result)

    async def close(self) -> None:
        """Closes the connection. Stop workers first, because unsettled claims are lost."""
        await to_thread(self._core.runtime.close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncQueue(BaseQueue[T, R]):
    """The asyncio version of `Queue`."""

    async def enqueue(self, data: T, **options: Unpack[EnqueueOptions]) -> AsyncEnqueued[R]:
        """Stores a message."""
        response = await wrap_future(self._enqueue(data, options))
        return AsyncEnqueued(self, response.message_id, response.duplicate)

    async def enqueue_batch(self, items: Iterable[T | NewMessage[T]]) -> list[AsyncEnqueued[R]]:
        """Stores up to 1,000 messages atomically, and returns one result for each."""
        responses = await wrap_future(self._enqueue_batch(items))
        return [AsyncEnqueued(self, r.message_id, r.duplicate) for r in responses]

    async def enqueue_in(
        self, connection: object, data: T, **options: Unpack[EnqueueOptions]
    ) -> str:
        """Stores a message in a psycopg or SQLAlchemy transaction, and returns its reference."""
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
        """Waits for a message to complete and returns its result."""
        encoded = await wrap_future(self._wait(message_id, idempotency_key, timeout))
        result: R = decode_result(self._codecs[1], encoded)
        return result

    async def cancel(
        self, message_id: str | None = None, *, idempotency_key: str | None = None
    ) -> str:
        """Cancels a message and returns its state."""
        return await wrap_future(self._cancel(message_id, idempotency_key))

    async def claim(
        self, max_messages: int = 1, *, lease: Duration = 0, wait: Duration = 0
    ) -> list[AsyncHandle[T]]:
        """Claims up to 1,000 messages, waiting up to `wait` for the first."""
        return await wrap_future(self._claim(AsyncHandle, max_messages, lease, wait))


@dataclass(frozen=True)
class AsyncEnqueued(Generic[R]):
    """A stored message. `duplicate` is true if its idempotency key matched an earlier message."""

    queue: AsyncQueue[Any, R]
    id: str
    duplicate: bool

    async def result(self, timeout: Duration | None = None) -> R:
        """Waits for the result. See `Queue.result`."""
        return await self.queue.result(self.id, timeout=timeout)

    async def cancel(self) -> str:
        """Cancels the message. See `Queue.cancel`."""
        return await self.queue.cancel(self.id)


class AsyncHandle(BaseHandle[T]):
    """The asyncio version of `Handle`."""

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
        """Returns the message to the queue without counting the attempt."""
        await wrap_future(self._release(delay))

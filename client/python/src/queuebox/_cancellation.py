"""The signal that asks a handler to stop."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from ._enums import StrEnum
from ._errors import Cancelled


class Cause(StrEnum):
    LOST = "lost"
    """The claim is lost, so the handler's outcome will be discarded."""
    CANCELLED = "cancelled"
    """The message was cancelled. Returning still completes it."""
    TIMEOUT = "timeout"
    """The handler ran too long, and the attempt has been reported as failed."""
    SHUTDOWN = "shutdown"
    """The worker is stopping. Raising an exception releases the message."""


class Cancellation:
    """Tells a handler to stop. `cause` is the first Cause, if any. Use it from any thread."""

    def __init__(self) -> None:
        self.cause: Cause | None = None
        self._lock = threading.Lock()
        self._callbacks: list[Callable[[], object]] = []
        # Tells a worker about the first cause. It must not block.
        self._observer: Callable[[], object] | None = None

    def check(self) -> None:
        """Raises Cancelled if there is a cause. Call it between the steps of a long job."""
        if self.cause:
            raise Cancelled(self.cause)

    def wait(self, timeout: float | None = None) -> Cause | None:
        """Blocks until there is a cause and returns it, or returns None after `timeout` seconds."""
        event = threading.Event()
        with self._subscribe(event.set):
            event.wait(timeout)
        return self.cause

    async def wait_async(self) -> Cause:
        """Waits until there is a cause and returns it."""
        event, loop = asyncio.Event(), asyncio.get_running_loop()
        with self._subscribe(lambda: loop.call_soon_threadsafe(event.set)):
            while self.cause is None:
                await event.wait()
        return self.cause

    def _signal(self, cause: Cause) -> None:
        with self._lock:
            if self.cause is None:
                self.cause = cause
                if observer := self._observer:
                    observer()
                for callback in self._callbacks:
                    with suppress(RuntimeError):  # The subscriber's event loop has been closed.
                        callback()

    @contextmanager
    def _subscribe(self, callback: Callable[[], object]) -> Iterator[None]:
        """Calls `callback`, which must not block, once there is a cause."""
        with self._lock:
            self._callbacks.append(callback)
            if self.cause:
                callback()
        try:
            yield
        finally:
            with self._lock:
                self._callbacks.remove(callback)

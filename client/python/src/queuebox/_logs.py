"""Keeps the application's log handlers off the client thread.

A handler can block, raise or enqueue. On the client thread, that would stop every renewal.
"""

import asyncio
import logging
import threading
import time
import traceback
from contextlib import suppress
from contextvars import Context, copy_context
from queue import Full, Queue

# Durations in seconds.
FLUSH_TIMEOUT = 2
_FLUSH_INTERVAL = 0.005

_MAX_RECORDS = 1000


class LogThread(logging.Filter):
    """A filter that passes the client threads' records to one thread, which calls the handlers."""

    def __init__(self) -> None:
        super().__init__()
        self._records: Queue[tuple[Context, logging.LogRecord]] = Queue(_MAX_RECORDS)
        self._local = threading.local()
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None

    def divert_current_thread(self) -> None:
        self._local.diverted = True
        with self._lock:
            # asyncio logs the errors of the thread's event loop.
            for logger in map(logging.getLogger, ("queuebox", "asyncio")):
                if self not in logger.filters:
                    logger.filters.insert(0, self)  # The application's filters can block too.

    def filter(self, record: logging.LogRecord) -> bool:
        if not getattr(self._local, "diverted", False):
            return True
        # The record is dropped if the queue is full, or if an exiting Python starts no thread.
        with suppress(Full, RuntimeError):
            self._start()
            self._records.put_nowait((copy_context(), record))
        return False

    def flush(self, deadline: float) -> None:
        """Waits until the records have been handled, or until a monotonic time."""
        while self._busy(deadline):
            time.sleep(_FLUSH_INTERVAL)

    async def flush_async(self, deadline: float) -> None:
        while self._busy(deadline):
            await asyncio.sleep(_FLUSH_INTERVAL)

    def _busy(self, deadline: float) -> bool:
        return self._records.unfinished_tasks > 0 and time.monotonic() < deadline

    def _start(self) -> None:
        with self._lock:
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="queuebox-log", daemon=True)
                thread.start()
                self._thread = thread

    def _run(self) -> None:
        while True:
            _handle(*self._records.get())
            self._records.task_done()


def _handle(context: Context, record: logging.LogRecord) -> None:
    try:
        context.run(logging.getLogger(record.name).handle, record)
    except BaseException:
        # Logging the error would reach the same handler. stderr may be closed.
        with suppress(Exception):
            traceback.print_exc()


# Like the loggers, it belongs to the process.
log_thread = LogThread()

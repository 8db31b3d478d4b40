"""Runs the client's operations, which are coroutines, on the client thread or the caller's.

The client thread has a private event loop. It runs claims, renewals, settlements, long waits and
every call of the asyncio API. Handlers, codecs, token callbacks and log handlers never run on it,
so they cannot delay a renewal. State that only this thread uses needs no locks.

The blocking API makes its short calls on the caller's thread, because each change of thread waits
for the GIL. There, the same coroutines block where they would otherwise suspend.
"""

import asyncio
import atexit
import logging
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import closing, suppress
from time import monotonic
from typing import Any, ClassVar, TypeVar, cast

from ._errors import unusable
from ._logs import FLUSH_TIMEOUT, log_thread

V = TypeVar("V")
Operation = Callable[[], Coroutine[Any, Any, V]]
log = logging.getLogger("queuebox")


def start_thread(name: str, target: Callable[[], object]) -> threading.Thread:
    """Starts a daemon thread, so that a hung handler cannot keep the process alive."""
    gevent, eventlet = map(sys.modules.get, ("gevent.monkey", "eventlet.patcher"))
    if (gevent and gevent.is_module_patched("threading")) or (
        eventlet and eventlet.is_monkey_patched("thread")
    ):
        raise unusable("gRPC needs real threads, which gevent or eventlet has replaced")

    thread = threading.Thread(target=target, name=f"queuebox-{name}", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        if threading.main_thread().is_alive():
            raise
        raise unusable(
            "gRPC needs threads, which Python 3.12 cannot start in an atexit function; "
            "make the call before the program ends, or use Python 3.13"
        ) from error
    return thread


def block(future: Future[V]) -> V:
    """Waits for a result. If the wait is interrupted, it cancels the operation."""
    try:
        return future.result()
    finally:
        future.cancel()


def resolve(future: asyncio.Future[V], value: V) -> None:
    if not future.done():
        future.set_result(value)


_started: set["Runtime"] = set()


@atexit.register  # On import, so that it runs after the application's own exit functions.
def _close_all() -> None:
    for runtime in _started.copy():
        runtime.close(why="the client was closed at exit; import queuebox before atexit.register")


class Runtime:
    # gRPC's threads and sockets belong to the process, so a fork affects new clients too.
    _grpc_pid: ClassVar[int | None] = None

    def __init__(self) -> None:
        self.on_close: list[Callable[[], None]] = []
        self._closed = ""  # The error text of later calls.
        self._closing = threading.Event()
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stop = asyncio.Event()
        self._tasks: set[asyncio.Task[Any]] = set()

    def run(self, operation: Operation[V]) -> V:
        """Runs an operation on the caller's thread. It may wait only in `Transport.call`."""
        self.check_process()
        self.check_open()
        self._mark_started()
        with closing(operation()) as coroutine:
            try:
                coroutine.send(None)
            except StopIteration as returned:
                return cast(V, returned.value)
        raise unusable("the client thread cannot make a blocking call")

    def on_client_thread(self) -> bool:
        return self._thread is not None and self._thread.ident == threading.get_ident()

    async def sleep(self, seconds: float) -> None:
        """Waits on either kind of thread. Closing the client ends the wait."""
        if self.on_client_thread():
            await asyncio.sleep(seconds)
        else:
            self._closing.wait(seconds)

    def submit(self, operation: Operation[V]) -> Future[V]:
        """Runs an operation on the client thread, with the caller's context variables."""
        self.check_process()
        if not threading.main_thread().is_alive():
            start_thread("probe", int)  # If it fails, it does so before gRPC sends the request.

        async def run() -> V:
            try:
                return await operation()
            except asyncio.CancelledError:
                self.check_open()
                raise

        with self._lock:
            self.check_open()
            if self._thread is None:
                self.loop = asyncio.new_event_loop()
                self._thread = start_thread("client", self._run)
                self._mark_started()
            return asyncio.run_coroutine_threadsafe(run(), self.loop)

    def post(self, callback: Callable[..., object], *args: object) -> None:
        """Schedules a callback on the client thread, unless that thread has ended."""
        with suppress(RuntimeError):
            self.loop.call_soon_threadsafe(callback, *args)

    def spawn(self, coroutine: Coroutine[Any, Any, V]) -> asyncio.Task[V]:
        """Starts a background task. Only the client thread may call it."""
        task = self.loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def check_open(self) -> None:
        if self._closed:
            raise unusable(self._closed)

    def close(self, *, wait: bool = True, why: str = "the client is closed") -> None:
        if self._forked():
            return

        flush_deadline = monotonic() + FLUSH_TIMEOUT
        if wait and self._thread:
            log_thread.flush(flush_deadline)  # A log handler may still need this client.

        with self._lock:
            self._closed = self._closed or why
        self._closing.set()
        if self._thread:
            self.post(self._stop.set)
            if wait:
                self._thread.join()
                log_thread.flush(flush_deadline)
        else:
            self._clean_up()

    @staticmethod
    def check_process() -> None:
        if Runtime._forked():
            raise unusable(
                f"process {Runtime._grpc_pid} used a QueueBox client and then forked, but gRPC "
                "cannot be used after a fork; make the first call after the fork (in Gunicorn, "
                'move it out of import time or remove --preload), or use the "spawn" start method'
            )

    @staticmethod
    def _forked() -> bool:
        return Runtime._grpc_pid not in (None, os.getpid())

    def _run(self) -> None:
        log_thread.divert_current_thread()
        self.loop.run_until_complete(self._stop.wait())
        while tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
        self._clean_up()
        self.loop.close()

    def _mark_started(self) -> None:
        Runtime._grpc_pid = os.getpid()
        _started.add(self)

    def _clean_up(self) -> None:
        for callback in reversed(self.on_close):
            callback()
        _started.discard(self)

"""Workers: handler registration, start-up and shutdown."""

import asyncio
import math
import multiprocessing
import os
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Protocol, overload

from typing_extensions import Self

from ._arguments import Duration, integer, milliseconds, seconds
from ._base import BaseClient, BaseQueue
from ._codecs import R, T
from ._codes import Code
from ._consumer import Consumer, Registration
from ._errors import QueueBoxError, invalid, unusable
from ._handler import Handler, Middleware
from ._job import Job
from ._logs import FLUSH_TIMEOUT, log_thread
from ._processes import PROCESS_NAME, ProcessHooks
from ._retry_policy import RetryPolicy
from ._runners import HandlerLoop, current_worker
from ._runtime import log, start_thread
from ._signals import stop_on_signal
from ._values import WorkerState, WorkerStatus

# The seconds that a stuck worker's command has for an orderly exit, after its drain.
_EXIT_TIMEOUT = 2


class _Decorator(Protocol[T, R]):
    """Checks a handler's types against its queue's, and returns the handler unchanged."""

    @overload
    def __call__(
        self, function: Callable[[Job[T]], Awaitable[R | None]], /
    ) -> Callable[[Job[T]], Awaitable[R | None]]: ...

    @overload
    def __call__(
        self, function: Callable[[Job[T]], R | None], /
    ) -> Callable[[Job[T]], R | None]: ...


class BaseWorker:
    def __init__(
        self,
        client: BaseClient,
        *,
        middleware: Sequence[Middleware] = (),
        stop_timeout: Duration = 30,
        on_failure: Callable[[QueueBoxError], object] | None = None,
    ) -> None:
        """Creates a worker.

        Args:
            client: The client of the worker's queues.
            middleware: Functions that take a Job and return a context manager, outermost first.
            stop_timeout: The maximum duration of a shutdown. Handlers are signalled at 80% of it,
                and their messages are released at 90%. Keep it below the time that your process
                manager allows, which is 10 s for `docker stop`. A handler that outlasts its
                cancellation by this time is stuck; see `WorkerState.STUCK`.
            on_failure: Called once, on its own thread, if a permanent error stops the worker.
        """
        if not isinstance(client, BaseClient):
            raise invalid("client", f"must be a Client or AsyncClient, not {type(client).__name__}")
        if not isinstance(middleware, Sequence) or not all(map(callable, middleware)):
            raise invalid("middleware", "must be a list of functions")
        if on_failure is not None and (not callable(on_failure) or iscoroutinefunction(on_failure)):
            raise invalid("on_failure", "must be a `def` function, because it runs on a thread")

        self._core = client._core
        self._middleware = tuple(middleware)
        self._stop_timeout = seconds("stop_timeout", stop_timeout, positive=True)
        self._registrations: dict[str, Registration] = {}
        self._done: Future[None] | None = None
        # True if a stop was requested before `run` could start the worker.
        self._stop_pending = False
        self._on_failure = on_failure
        self._failure: QueueBoxError | None = None
        self._consumers: list[Consumer] = []
        self._owns_process = False
        self._process_hooks: ProcessHooks | None = None

    def status(self) -> WorkerStatus:
        """Returns the state without blocking. Fail a liveness probe only on STUCK and FAILED."""
        consumers, error = self._consumers, self._failure
        if error:
            state = WorkerState.FAILED
        elif not self._done or self._done.done():
            state = WorkerState.STOPPED
        elif self._stopping.is_set():
            state = WorkerState.STOPPING
        elif error := next(filter(None, (c.stuck for c in consumers)), None):
            state = WorkerState.STUCK
        elif error := next(filter(None, (c.error for c in consumers)), None):
            state = WorkerState.DISCONNECTED
        else:
            answered = all(c.answered for c in consumers)
            state = WorkerState.RUNNING if answered else WorkerState.STARTING

        running = sum(len(c._running) for c in consumers)
        return WorkerStatus(state, state is WorkerState.RUNNING, error, running)

    def handler(
        self,
        queue: BaseQueue[T, R],
        *,
        concurrency: int | None = None,
        prefetch: int | None = None,
        lease: Duration | None = None,
        timeout: Duration | None = 30 * 60,
        retry: RetryPolicy | None = None,
        processes: bool = False,
        max_jobs: int | None = None,
    ) -> _Decorator[T, R]:
        """Returns a decorator that registers a `def` or `async def` handler for a queue.

        Returning completes the message and stores the value as its result. Raising an exception
        retries the message, except for Reject and Snooze. The handlers of a queue and its tasks
        share `concurrency`, `prefetch`, `lease` and `max_jobs`, so set each on any one of them.

        Args:
            queue: A queue or task of the worker's client.
            concurrency: The maximum number of the queue's handlers that run at once (default 1).
            prefetch: The most messages that the worker holds beyond `concurrency` (default 0), so
                that quick handlers need not wait for a claim. It holds only as many as it has
                finished in the last 250 ms, and releases a message that has waited for a second.
                A crash costs every held message an attempt.
            lease: How soon a message is redelivered if the worker dies. 0 uses the queue's default.
            timeout: The time after which an attempt fails. None disables the timeout.
            retry: This handler's own attempt limit and backoff. By default, the queue's apply.
            processes: Run each concurrent handler in its own process. Use it for code that holds
                the GIL, can crash, or must be killed at the timeout.
            max_jobs: End a process after this many jobs, and start another for the next. It has
                5 s to run its `atexit` functions. By default, it is kept until the worker stops.
        """
        if not isinstance(queue, BaseQueue) or queue._core is not self._core:
            raise invalid("queue", "must come from the queue method of the worker's client")

        shared = {
            "concurrency": None if concurrency is None else integer("concurrency", concurrency, 1),
            "prefetch": None if prefetch is None else integer("prefetch", prefetch, 0),
            "lease": None if lease is None else milliseconds("lease", lease),
            "max_jobs": None if max_jobs is None else integer("max_jobs", max_jobs, 1),
            "settings": queue._settings,
        }
        limit = math.inf if timeout is None else seconds("timeout", timeout, positive=True)

        def register(function: Any) -> Any:
            self._check_stopped()
            if not callable(function):
                raise invalid("handler", f"must be a function, not {type(function).__name__}")
            handler = Handler(function, self._middleware, queue, limit, processes, retry)

            entry = self._registrations.setdefault(queue.name, Registration(queue))
            if queue._task in entry.handlers:
                raise invalid("queue", f"{queue._task or queue.name!r} already has a handler")
            for name, value in shared.items():
                if value is not None and entry.shared.setdefault(name, value) != value:
                    raise invalid(name, f"differs between the handlers of queue {queue.name!r}")

            entry.handlers[queue._task] = handler
            return function

        return register

    def _exit_if_stuck(self) -> None:
        """Makes a stuck worker fail and end its process. Only a worker command may call it."""
        self._owns_process = True

    def _on_stuck(self, error: QueueBoxError) -> None:
        if not self._owns_process or not self._done:
            return
        if not self._stopping.is_set():
            self._fail(error)
            self._stopping.set()
        start_thread("exit", partial(_force_exit, self._done))

    def _fail(self, error: QueueBoxError) -> None:
        self._failure = error
        if self._on_failure:
            start_thread("failure", partial(copy_context().run, self._on_failure, error))

    def _check_stopped(self) -> None:
        if self._done and not self._done.done():
            raise unusable("the worker is running; stop it first")

    def _start(self, loop: asyncio.AbstractEventLoop | None) -> Future[None]:
        self._check_stopped()
        if not self._registrations:
            raise invalid("handler", "is missing; register one with @worker.handler(queue)")
        if multiprocessing.current_process().name == PROCESS_NAME:
            raise unusable(
                "a handler process imported a module that starts the worker; "
                'start it under `if __name__ == "__main__":`'
            )

        stopping = asyncio.Event()
        consumers = [
            Consumer(r, loop, stopping, self._stop_timeout, self._on_stuck, self._process_hooks)
            for r in self._registrations.values()
        ]
        self._consumers, self._failure, self._stopping = consumers, None, stopping
        self._done = self._core.runtime.submit(lambda: self._serve(consumers))
        return self._done

    def _request_stop(self) -> None:
        if not self._done:
            self._stop_pending = True
        # Check again, because another thread may have started the worker in between.
        if self._done:
            self._core.runtime.post(self._stopping.set)

    async def _serve(self, consumers: list[Consumer]) -> None:
        current_worker.set(self)
        queues = ", ".join(
            f"{name} (concurrency {r.shared.get('concurrency', 1)})"
            for name, r in self._registrations.items()
        )

        address, spawn = self._core.transport.endpoint.address, self._core.runtime.spawn
        log.info(
            "worker started: id %s, server %s, queues %s", self._core.worker_id, address, queues
        )

        claiming = [spawn(consumer.claim()) for consumer in consumers]
        stopping = spawn(self._stopping.wait())
        tasks: list[asyncio.Task[Any]] = [*claiming, stopping]
        try:
            await asyncio.wait([*claiming, stopping], return_when=asyncio.FIRST_COMPLETED)
            for name, task in zip(self._registrations, claiming, strict=True):
                if task.done() and (error := task.exception()) and not self._failure:
                    if not isinstance(error, QueueBoxError):
                        error = QueueBoxError(repr(error), Code.INTERNAL)
                    error.args = (f"queue {name!r}: {error}",)
                    log.error("worker failed: %s", error)
                    self._fail(error)

            log.info("worker stopping; waiting up to %g s for handlers", self._stop_timeout)
            for task in claiming:
                task.cancel()
            draining = [spawn(consumer.drain()) for consumer in consumers]
            tasks += draining
            await asyncio.wait(claiming + draining, timeout=self._stop_timeout)
        except asyncio.CancelledError:
            self._core.renewer.close()  # The client is closing and cannot release any message.
            raise
        finally:
            for task in tasks:
                task.cancel()
            for consumer in consumers:
                consumer.close()

        await log_thread.flush_async(time.monotonic() + FLUSH_TIMEOUT)
        if self._failure:
            raise self._failure

    @contextmanager
    def _running(self, start: Callable[[], Future[None]]) -> Iterator[Future[None]]:
        """Starts the worker for `run`, and stops it on a signal or an exception."""

        def stop() -> None:
            self._stop_pending = True
            self._request_stop()

        with stop_on_signal(stop):
            done = start()
            try:
                if self._stop_pending:
                    self._request_stop()
                yield done
            finally:
                self._stop_pending = False
                self._request_stop()


def _force_exit(drained: Future[None]) -> None:
    """Ends a process whose stuck handlers keep its event loop or its other threads from ending."""
    wait([drained])
    time.sleep(_EXIT_TIMEOUT)
    with suppress(Exception):
        sys.stdout.flush()
    os._exit(1)


class Worker(BaseWorker):
    """Runs handlers for one or more queues. A `with` statement starts and stops it.

    `def` handlers run on threads. `async def` handlers share an event loop on another thread.
    """

    def run(self) -> None:
        """Runs until `stop` is called or, on the main thread, until SIGTERM or SIGINT.

        The worker outlasts a server outage. A permanent error, such as a denied permission, stops
        it and is raised as QueueBoxError. Another SIGINT, over 1 s later, ends the process.
        """
        with self._running(self._start_with_loop) as done:
            # A signal that another thread receives does not interrupt the wait.
            while not done.done():
                wait([done], timeout=0.2)
        done.result()

    def start(self) -> None:
        """Starts the worker in the background, without handling signals."""
        self._start_with_loop()

    def stop(self) -> None:
        """Stops the worker within its stop timeout, and raises its permanent error, if any.

        In one of the worker's handlers, it begins the shutdown and returns at once. It has no
        effect in a handler that runs with `processes=True`. If the worker has never started, the
        next `run` stops at once. Slow log handlers can add up to 2 s.
        """
        self._request_stop()
        if self._done and current_worker.get() is not self:
            self._done.result()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _start_with_loop(self) -> Future[None]:
        if not any(h.is_async for r in self._registrations.values() for h in r.handlers.values()):
            return self._start(None)

        handlers = HandlerLoop()
        try:
            done = self._start(handlers.loop)
        except BaseException:
            handlers.close()
            raise

        done.add_done_callback(lambda _: handlers.close())
        return done


class AsyncWorker(BaseWorker):
    """The asyncio version of `Worker`. `async def` handlers run on the loop that starts it."""

    async def run(self) -> None:
        """Like `Worker.run`. Cancelling the task also stops the worker gracefully."""
        with self._running(lambda: self._start(asyncio.get_running_loop())) as done:
            finished = asyncio.wrap_future(done)
            try:
                while not finished.done():
                    await asyncio.wait([finished], timeout=0.2)
            finally:
                self._request_stop()
                await asyncio.shield(finished)

    async def start(self) -> None:
        """Starts the worker in the background, without handling signals."""
        self._start(asyncio.get_running_loop())

    async def stop(self) -> None:
        """Like `Worker.stop`."""
        self._request_stop()
        if self._done and current_worker.get() is not self:
            await asyncio.shield(asyncio.wrap_future(self._done))

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

"""Runners execute handlers outside the client thread."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any

from ._claim import Outcome
from ._enums import Action
from ._handler import Handler
from ._job import Job
from ._runtime import start_thread

# A job and the handler that must run it.
Assignment = tuple[Handler, Job[Any]]
Report = Callable[[Job[Any], Outcome], None]

# The worker that started the current task or thread.
current_worker: ContextVar[object] = ContextVar("queuebox.worker", default=None)


class ThreadRunner:
    """Runs handlers on threads that it starts on demand."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self._assignments: SimpleQueue[Assignment | None] = SimpleQueue()
        self._threads = 0

    def start(self, assignments: list[Assignment], running: int) -> None:
        """Starts jobs. `running` counts all unfinished jobs, including these."""
        for assignment in assignments:
            self._assignments.put(assignment)

        if self._threads < running:
            # Starting a thread blocks until it runs, which is slow while handlers use the CPU.
            count, self._threads = running - self._threads, running
            run = partial(self._run_thread, current_worker.get())
            start_thread("start", lambda: [start_thread("handler", run) for _ in range(count)])

    def close(self) -> None:
        for _ in range(self._threads):
            self._assignments.put(None)

    def _run_thread(self, worker: object) -> None:
        current_worker.set(worker)
        self._work()

    def _work(self) -> None:
        while assignment := self._assignments.get():
            handler, job = assignment
            self._report(job, copy_context().run(handler.run, job))
            del assignment, job  # An idle thread must not keep a Claim response in memory.


class TaskRunner:
    """Runs `async def` handlers as tasks on an event loop."""

    def __init__(self, report: Report, loop: asyncio.AbstractEventLoop) -> None:
        self._report = report
        self._loop = loop
        self._tasks: dict[Job[Any], asyncio.Task[None]] = {}

    def start(self, assignments: list[Assignment], running: int) -> None:
        self._loop.call_soon_threadsafe(self._create_tasks, assignments)

    def close(self) -> None:
        pass

    def probe(self) -> Callable[[], bool]:
        """Returns a function that reports whether the event loop has run since this call."""
        ran = threading.Event()
        with suppress(RuntimeError):  # The loop has been closed.
            self._loop.call_soon_threadsafe(ran.set)
        return ran.is_set

    def _create_tasks(self, assignments: list[Assignment]) -> None:
        for handler, job in assignments:
            task = self._tasks[job] = self._loop.create_task(self._run(handler, job))
            task.add_done_callback(partial(self._done, job))

    async def _run(self, handler: Handler, job: Job[Any]) -> None:
        # Report from the task, because asyncio discards its result if a cancellation is pending.
        self._report(job, await handler.run_async(job))
        del self._tasks[job]

    def _done(self, job: Job[Any], _: object) -> None:
        if self._tasks.pop(job, None):  # The task was cancelled before it started.
            self._report(job, Outcome(Action.RELEASE))


class HandlerLoop:
    """An event loop on its own thread, for the `async def` handlers of a blocking Worker."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self._stop = self.loop.create_future()
        start_thread("handlers", self._run)

    def close(self) -> None:
        self.loop.call_soon_threadsafe(self._stop.set_result, None)

    def _run(self) -> None:
        while not self._stop.done():
            with suppress(SystemExit, KeyboardInterrupt):  # Raised in a handler's own subtask.
                self.loop.run_until_complete(self._stop)

        if tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.loop.run_until_complete(asyncio.wait(tasks))
        self.loop.close()

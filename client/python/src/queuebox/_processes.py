"""The process pool. Each thread of the runner controls one child process.

concurrent.futures.ProcessPoolExecutor does not fit: it cannot kill a job, report an exit status or
exchange messages with a running job. Leases are renewed in the parent, so a child can hold its GIL.
"""

import asyncio
import logging
import multiprocessing
import os
import pickle
import signal
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection
from multiprocessing.util import Finalize
from queue import SimpleQueue
from time import monotonic, sleep
from typing import Any, cast

from ._cancellation import Cause
from ._claim import Claim, Outcome
from ._enums import Action
from ._errors import describe, invalid, unusable
from ._handler import Handler, timed_out
from ._job import Job
from ._runners import Assignment, Report, ThreadRunner
from ._runtime import log, start_thread
from ._signals import STOP_SIGNALS
from ._tracing import picklable_span
from .v1.worker_service_pb2 import ClaimedMessage, RenewRequest

PROCESS_NAME = "queuebox-handler"
LOG_FORMAT = "%(asctime)s %(levelname)s %(message)s"

# Durations in seconds.
_START_TIMEOUT = 120
_EXIT_TIMEOUT = 5
_POLL_INTERVAL = 0.05


@dataclass(frozen=True)
class ProcessHooks:
    """What a framework's integration adds to the life of a process."""

    set_up: Callable[[], None]
    """Runs in each new process, before it loads the handlers. It must also set up logging."""
    on_kill: Callable[[Job[Any], Outcome], None]
    """Runs on the runner's thread after a timeout or a crash, before the outcome is sent."""


def pickle_handler(handlers: list[Handler]) -> bytes:
    try:
        return pickle.dumps({handler.task: handler for handler in handlers})
    except Exception as error:
        raise invalid(
            "handler",
            "cannot be sent to a process; define it, its middleware and its types at the top "
            f"level of a module: {error}",
        ) from None


class ProcessRunner(ThreadRunner):
    def __init__(
        self, report: Report, pickled: bytes, max_jobs: float, hooks: ProcessHooks | None
    ) -> None:
        super().__init__(report)
        self._pickled = pickled
        self._max_jobs = max_jobs
        self._hooks = hooks
        self._children: set[_Child] = set()
        self._closed = False

    def drain(self) -> None:
        """Lets each process exit as soon as it is idle. No job may start afterwards."""
        super().close()

    async def wait_until_drained(self) -> None:
        while self._children and not self._closed:
            await asyncio.sleep(_POLL_INTERVAL)

    def close(self) -> None:
        """Kills the remaining processes."""
        self._closed = True
        super().close()
        for child in self._children.copy():
            child.kill()

    def _work(self) -> None:
        child = None
        while assignment := self._assignments.get():
            handler, job = assignment
            try:
                if child and not child.process.is_alive():
                    self._discard(child)
                    child = None
                if not child:
                    child = _Child(self._pickled, self._hooks.set_up if self._hooks else None)
                    self._children.add(child)
                    child.wait_until_ready()

                outcome = Outcome(Action.RELEASE) if self._closed else child.run(handler, job)
            except Exception as error:
                if child:
                    self._discard(child)
                child, outcome = None, self._failed(handler, job, error, child)
            self._report(job, outcome)

            if child and child.jobs >= self._max_jobs:
                self._retire(child)
                child = None

        if child:
            self._retire(child)

    def _failed(
        self, handler: Handler, job: Job[Any], error: Exception, child: "_Child | None"
    ) -> Outcome:
        if self._closed:
            return Outcome(Action.RELEASE)
        if not child or not child.busy:
            # The handler did not run. A broken deployment must not dead-letter the whole queue.
            log.error("releasing %r, because its process failed to start: %s", job, error)
            return Outcome(Action.RELEASE, delay_ms=1000)

        if isinstance(error, TimeoutError):
            outcome = timed_out(job, handler)
        else:
            outcome = _crashed(job, error, child.process.exitcode)

        if self._hooks:
            try:
                copy_context().run(self._hooks.on_kill, job, outcome)
            except BaseException:
                log.exception("cannot announce the failure of %r", job)
        return outcome

    def _retire(self, child: "_Child") -> None:
        child.exit()
        self._discard(child)

    def _discard(self, child: "_Child") -> None:
        child.kill()
        child.process.join()
        child.pipe.close()
        self._children.discard(child)


def _crashed(job: Job[Any], error: Exception, status: int | None) -> Outcome:
    exited = isinstance(error, EOFError | ConnectionError)
    text = f"the handler's process exited with status {status}" if exited else describe(error)
    log.error("handler failed for %r: %s", job, text)
    # A retry policy does not cover a crash, whichever process it ends (K21).
    return Outcome(Action.RETRY, text, error_type="crash")


class _Child:
    """The parent's side of a child process."""

    def __init__(self, pickled: bytes, set_up: Callable[[], None] | None) -> None:
        self.busy, self.jobs = False, 0
        self._exiting = False
        context = multiprocessing.get_context("spawn")
        self.pipe, remote = context.Pipe()
        self.process = context.Process(
            target=_serve, args=(remote, pickled, set_up, logging.root.level), name=PROCESS_NAME
        )

        if sys.platform != "win32":
            # The child inherits this thread's mask, which protects it until `_isolate` has run.
            resource_tracker.ensure_running()  # Its start would reset the mask.
            signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

        with remote:
            self.process.start()
        # multiprocessing waits for its children at exit, even if the worker was never stopped.
        self.kill = Finalize(None, self._kill, exitpriority=0)

    def _kill(self) -> None:
        """Kills the process and the programs that its handlers started."""
        # An idle process may have exited so long ago that its ID has been reused.
        watched = self.busy or self._exiting
        if sys.platform != "win32" and self.process.pid and (watched or self.process.is_alive()):
            with suppress(OSError):  # The group does not exist yet, or is empty.
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.kill()

    def exit(self) -> None:
        """Asks the idle process to exit, and gives it time to run its `atexit` functions."""
        self._exiting = self.process.is_alive()
        with suppress(OSError):  # It has exited already.
            self.pipe.send(("exit", None))

        # `join` would also wait for the programs that have inherited the process's sentinel.
        deadline = monotonic() + _EXIT_TIMEOUT
        while self.process.is_alive() and monotonic() < deadline:
            sleep(_POLL_INTERVAL)

    def wait_until_ready(self) -> None:
        with suppress(EOFError):
            if self.pipe.poll(_START_TIMEOUT) and self.pipe.recv():
                return
        raise RuntimeError("it could not import the handler; see the worker's standard error")

    def run(self, handler: Handler, job: Job[Any]) -> Outcome:
        """Runs a job. Raises TimeoutError, or EOFError if the process exits."""
        assert job._lease
        (claim, confirm), cause, timeout = job._lease, job.cancellation.cause, handler.timeout
        span, claim.started = job._span and picklable_span(job._span), monotonic() < claim.start_by
        if cause is not Cause.SHUTDOWN:  # The process would not begin the job.
            claim.began_at = monotonic()
        self.pipe.send(("job", (handler.task, job._message, span, cause, claim.start_by)))
        self.jobs += 1
        self.busy, deadline = True, monotonic() + timeout

        while monotonic() < deadline:
            if cause != job.cancellation.cause:
                cause = job.cancellation.cause
                self.pipe.send(("cancel", cause))
            if self.pipe.poll(_POLL_INTERVAL):
                kind, value, job._lost = self.pipe.recv()
                if kind == "outcome":
                    self.busy = False
                    return cast(Outcome, value)

                work: Future[Any]
                if kind == "save":
                    work = job._save(value)
                    if not wait([work], min(deadline - monotonic(), threading.TIMEOUT_MAX)).done:
                        work.cancel()
                        break
                else:
                    work = confirm() if kind == "confirm" else job._detach(value)

                if kind == "confirm" and not work.exception():
                    claim.started, deadline = True, monotonic() + timeout
                self.pipe.send(("work", work.exception() or work.result()))
            elif not self.process.is_alive():  # A process that it started can keep the pipe open.
                raise EOFError
        raise TimeoutError


def _isolate() -> None:
    """Gives the parent sole control over the lifetime of this process and its descendants."""
    for number in STOP_SIGNALS:  # A service manager may signal every process.
        signal.signal(number, lambda *_: None)
    if sys.platform != "win32":
        # A handler must be able to terminate what it forks, as multiprocessing.Pool does.
        os.register_at_fork(after_in_child=partial(signal.signal, signal.SIGTERM, signal.SIG_DFL))
        os.setsid()  # Ctrl-C does not reach the new process group.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    if sys.platform == "linux" and (parent := multiprocessing.parent_process()):
        import fcntl

        # The sentinel is a pipe that closes when the parent exits. The kernel then kills the group,
        # even if a handler holds the GIL. See "Managing signals" in fcntl(2).
        fcntl.fcntl(parent.sentinel, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(parent.sentinel, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(parent.sentinel, fcntl.F_SETFL, os.O_ASYNC)


def _serve(
    pipe: Connection, pickled: bytes, set_up: Callable[[], None] | None, log_level: int
) -> None:
    """The main function of a child process."""
    _isolate()
    if set_up:
        set_up()
    handlers = pickle.loads(pickled)
    if not set_up:
        logging.basicConfig(level=log_level, format=LOG_FORMAT)  # Unless an import has done so.

    assignments: SimpleQueue[Assignment | None] = SimpleQueue()
    requests: SimpleQueue[Future[Any]] = SimpleQueue()
    sending = threading.RLock()  # A handler may save checkpoints from several threads.
    running: list[Claim] = []

    def call(kind: str, value: object = None) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        with sending:
            requests.put(future)
            pipe.send((kind, value, False))
        return future

    def save(claim: Claim, request: RenewRequest) -> Future[None]:
        with sending:
            if claim not in running:  # The parent would apply the request to the next job.
                raise unusable("the job's handler has returned")
            return call("save", request)

    def receive() -> None:
        detach, confirm = partial(call, "detach"), partial(call, "confirm")
        try:
            while True:
                match pipe.recv():
                    case "job", (task, message, span, cause, start_by):
                        handler, claim = handlers[task], Claim("", ClaimedMessage(), 0, 0)
                        # All processes share the monotonic clock.
                        claim.start_by, claim.cancellation.cause = start_by, cause
                        running[:], saver = [claim], partial(save, claim)
                        job = Job(message, handler.codecs, claim.cancellation, detach, saver)
                        job._span = span
                        job._lease = (claim, confirm)
                        assignments.put((handler, job))
                    case "exit", _:
                        assignments.put(None)
                    case "cancel", cause:
                        claim.cancellation._signal(cause)
                    case "work", Exception() as error:
                        requests.get().set_exception(error)
                    case "work", work:
                        requests.get().set_result(work)
        finally:
            # The parent has exited, so the lease is no longer renewed.
            if sys.platform != "win32":
                os.killpg(0, signal.SIGKILL)
            os._exit(1)

    start_thread("parent", receive)
    loop = asyncio.new_event_loop()
    pipe.send("ready")

    while assignment := assignments.get():
        handler, job = assignment
        if handler.is_async:
            outcome = loop.run_until_complete(handler.run_async(job))
        else:
            outcome = copy_context().run(handler.run, job)

        with suppress(Exception):
            sys.stdout.flush()  # A later job can get the process killed.
        with sending:
            running.clear()
            pipe.send(("outcome", outcome, job._lost))

"""The process pool. Each thread of the runner controls one child process.

concurrent.futures.ProcessPoolExecutor does not fit, because it fails every job when one process
dies. Leases are renewed in the parent, so a child can hold its GIL for any length of time.
"""

import asyncio
import multiprocessing
import os
import pickle
import signal
import sys
from concurrent.futures import Future
from contextlib import suppress
from multiprocessing.connection import Connection
from multiprocessing.util import Finalize
from queue import SimpleQueue
from time import monotonic
from typing import Any

from ._cancellation import Cancellation
from ._claim import Outcome
from ._errors import describe, invalid
from ._handler import Handler, timed_out
from ._job import Job
from ._runners import Report, ThreadRunner
from ._runtime import log, start_thread
from ._tracing import picklable_span
from ._transactions import Statement

PROCESS_NAME = "queuebox-handler"

# Durations in seconds.
_START_TIMEOUT = 120
_POLL_INTERVAL = 0.05


def pickle_handler(handler: Handler, codecs: object) -> bytes:
    try:
        return pickle.dumps((handler, codecs))
    except Exception as error:
        raise invalid(
            "handler",
            "cannot be sent to a process; define it, its middleware and its types at the top "
            f"level of a module: {error}",
        ) from None


class ProcessRunner(ThreadRunner):
    def __init__(self, handler: Handler, report: Report, pickled: bytes, timeout: float) -> None:
        super().__init__(handler, report)
        self._pickled = pickled
        self._timeout = timeout
        self._children: set[_Child] = set()
        self._closed = False

    def close(self) -> None:
        self._closed = True
        super().close()
        for child in self._children.copy():
            child.kill()

    def _work(self) -> None:
        child = None
        while job := self._jobs.get():
            try:
                if child and not child.process.is_alive():
                    self._discard(child)
                    child = None
                if not child:
                    child = _Child(self._pickled)
                    self._children.add(child)
                    child.wait_until_ready()
                outcome = Outcome("release") if self._closed else child.run(job, self._timeout)
            except Exception as error:
                status = self._discard(child) if child else None
                child, outcome = None, self._failed(job, error, status)
            self._report(job, outcome)
        if child:
            self._discard(child)

    def _failed(self, job: Job[Any], error: Exception, status: int | None) -> Outcome:
        if self._closed:
            return Outcome("release")
        if isinstance(error, TimeoutError):
            return timed_out(job, self._timeout)
        exited = isinstance(error, EOFError | ConnectionError)
        text = f"the handler's process exited with status {status}" if exited else describe(error)
        log.warning("handler failed for %r: %s", job, text)
        return Outcome("retry", text, error_type="crash")

    def _discard(self, child: "_Child") -> int | None:
        self._children.discard(child)
        child.kill()
        child.process.join()
        child.pipe.close()
        return child.process.exitcode


class _Child:
    """The parent's side of a child process."""

    def __init__(self, pickled: bytes) -> None:
        context = multiprocessing.get_context("spawn")
        self.pipe, remote = context.Pipe()
        self.process = context.Process(target=_serve, args=(remote, pickled), name=PROCESS_NAME)
        with remote:
            self.process.start()
        # multiprocessing waits for its children at exit, even if the worker was never stopped.
        self.kill = Finalize(None, self.process.kill, exitpriority=0)

    def wait_until_ready(self) -> None:
        with suppress(EOFError):
            if self.pipe.poll(_START_TIMEOUT) and self.pipe.recv():
                return
        raise RuntimeError("the handler's process failed to start; see the worker's standard error")

    def run(self, job: Job[Any], timeout: float) -> Outcome:
        """Runs a job. Raises TimeoutError, or EOFError if the process exits."""
        cause = job.cancellation.cause
        self.pipe.send(("job", (job._message, job._span and picklable_span(job._span), cause)))
        deadline = monotonic() + timeout
        while monotonic() < deadline:
            if cause != job.cancellation.cause:
                cause = job.cancellation.cause
                self.pipe.send(("cancel", cause))
            if self.pipe.poll(_POLL_INTERVAL):
                response: tuple[str, Outcome, bool] = self.pipe.recv()
                kind, outcome, job._lost = response
                if kind == "outcome":
                    return outcome
                statements = job._detach(outcome)
                self.pipe.send(("statements", statements.exception() or statements.result()))
            elif not self.process.is_alive():  # A process that it started can keep the pipe open.
                raise EOFError
        raise TimeoutError


def _serve(pipe: Connection, pickled: bytes) -> None:
    """The main function of a child process."""
    # Terminals and service managers signal every process, but the parent controls the shutdown.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: None)
    handler, codecs = pickle.loads(pickled)
    jobs: SimpleQueue[Job[Any]] = SimpleQueue()
    requests: SimpleQueue[Future[list[Statement]]] = SimpleQueue()

    def detach(outcome: Outcome) -> Future[list[Statement]]:
        future: Future[list[Statement]] = Future()
        future.set_running_or_notify_cancel()
        requests.put(future)
        pipe.send(("detach", outcome, False))
        return future

    def receive() -> None:
        try:
            while True:
                match pipe.recv():
                    case "job", (message, span, cause):
                        cancellation = Cancellation()
                        cancellation.cause = cause
                        jobs.put(Job(message, codecs, cancellation, detach, span))
                    case "cancel", cause:
                        cancellation._signal(cause)
                    case "statements", Exception() as error:
                        requests.get().set_exception(error)
                    case "statements", statements:
                        requests.get().set_result(statements)
        finally:
            os._exit(1)  # The parent has exited, so the lease is no longer renewed.

    start_thread("parent", receive)
    loop = asyncio.new_event_loop() if handler.is_async else None
    pipe.send("ready")
    while job := jobs.get():
        outcome = loop.run_until_complete(handler.run_async(job)) if loop else handler.run(job)
        with suppress(Exception):
            sys.stdout.flush()  # The process is killed when the worker stops.
        pipe.send(("outcome", outcome, job._lost))

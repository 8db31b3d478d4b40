"""Claims one queue's messages, runs their handlers and settles them (K7, K8)."""

import asyncio
import math
from collections import deque
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Any

from ._base import BaseQueue
from ._claim import Claim, Outcome
from ._errors import QueueBoxError
from ._handler import NOT_COMMITTED, Handler, timed_out
from ._job import Job
from ._processes import ProcessRunner, pickle_handler
from ._renewer import MAX_BATCH
from ._runners import TaskRunner, ThreadRunner
from ._runtime import log
from ._tracing import end_span
from ._transport import MAX_WAIT


@dataclass
class Registration:
    queue: BaseQueue[Any, Any]
    handler: Handler
    concurrency: int
    lease_ms: int
    timeout: float
    processes: bool


class Consumer:
    """Except for the constructor and `_report`, every method runs on the client thread."""

    def __init__(self, registration: Registration, loop: asyncio.AbstractEventLoop | None) -> None:
        self._options = registration
        self._queue = registration.queue
        self._core = self._queue._core
        # A job occupies a slot until its handler returns, even after a timeout.
        self._running: dict[Job[Any], Claim] = {}
        # The deadlines of the jobs that have no outcome yet, earliest first.
        self._deadlines: dict[Job[Any], float] = {}
        self._settling = 0
        self._changed = asyncio.Event()
        self._finished: deque[tuple[Job[Any], Outcome]] = deque()
        self._collecting = False
        self._runner: ThreadRunner | TaskRunner
        handler = registration.handler
        if registration.processes:
            pickled = pickle_handler(handler, self._queue._codecs)
            self._runner = ProcessRunner(handler, self._report, pickled, registration.timeout)
        elif handler.is_async and loop:
            self._runner = TaskRunner(handler, self._report, loop)
        else:
            self._runner = ThreadRunner(handler, self._report)

    async def claim(self) -> None:
        """Claims messages until the task is cancelled or a permanent error occurs."""
        wait = 0  # The first response reports an unknown queue without delay.
        while True:
            while self._free_slots() <= 0:
                await self._change()
            count, lease_ms = min(self._free_slots(), MAX_BATCH), self._options.lease_ms
            self._start(await self._core.claim(self._queue.name, count, lease_ms, wait, math.inf))
            wait = MAX_WAIT

    async def enforce_timeouts(self) -> None:
        timeout = self._options.timeout
        # The process runner has its own timeout, which excludes the start of the process.
        while timeout < math.inf and not self._options.processes:
            job, deadline = next(iter(self._deadlines.items()), (None, monotonic() + timeout))
            if job and deadline <= monotonic() and not self._running[job].started:
                del self._deadlines[job]  # A handler that has not started cannot time out.
                self._deadlines[job] = monotonic() + timeout
            elif job and deadline <= monotonic():
                job.cancellation._signal("timeout")
                self._decide(job, timed_out(job, timeout))
                self._core.runtime.loop.call_later(1, self._warn_if_running, job)
            else:
                await asyncio.sleep(deadline - monotonic())

    async def drain(self, timeout: float) -> None:
        """Waits for handlers and settlements. It signals at 80% and releases at 90%."""
        loop = self._core.runtime.loop
        timers = (
            loop.call_later(0.8 * timeout, self._signal_shutdown),
            loop.call_later(0.9 * timeout, self.close),
        )
        while self._deadlines or self._settling:
            await self._change()
        for timer in timers:
            timer.cancel()

    def close(self) -> None:
        """Stops the runner and releases the messages of unfinished handlers."""
        self._collect()
        self._signal_shutdown()
        self._runner.close()
        for job in list(self._deadlines):
            if self._running[job].state == "held":
                log.warning("releasing %r, because its handler did not stop in time", job)
            self._decide(job, Outcome("release"))
        self._changed.set()

    def _signal_shutdown(self) -> None:
        for job in self._deadlines:
            job.cancellation._signal("shutdown")

    def _warn_if_running(self, job: Job[Any]) -> None:
        if job in self._running:
            log.warning(
                "%r is still running after its timeout and keeps its slot; "
                "check job.cancellation in the handler, or use processes=True",
                job,
            )

    def _free_slots(self) -> int:
        # Claims overlap with settlements, but stop if the settlements fall behind.
        concurrency = self._options.concurrency
        return concurrency - len(self._running) - max(self._settling - concurrency, 0)

    async def _change(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    def _start(self, claims: list[Claim]) -> None:
        jobs, deadline = [], monotonic() + self._options.timeout
        for claim in claims:
            if (claim.queue, claim.id) in self._core.running:
                self._settle(claim, Outcome("release", delay_ms=1000))
                continue
            if self._core.tracer:
                claim.span = self._core.tracer.start_process(claim)
            detach = partial(self._queue._detach, claim)
            confirm = partial(self._core.runtime.submit, partial(self._core.renewer.confirm, claim))
            job = Job(
                claim.message,
                self._queue._codecs,
                claim.cancellation,
                detach,
                claim.span,
                (claim, confirm),
            )
            self._core.running.add((claim.queue, claim.id))
            self._running[job], self._deadlines[job] = claim, deadline
            jobs.append(job)
        self._runner.start(jobs, len(self._running))

    def _report(self, job: Job[Any], outcome: Outcome) -> None:
        """Passes an outcome to the client thread, which is woken once for many outcomes."""
        self._finished.append((job, outcome))
        if not self._collecting:
            self._collecting = True
            self._core.runtime.post(self._collect)

    def _collect(self) -> None:
        self._collecting = False
        while self._finished:
            job, outcome = self._finished.popleft()
            if job in self._deadlines:
                self._decide(job, outcome)
            claim = self._running.pop(job)
            self._core.running.discard((claim.queue, claim.id))
        self._changed.set()

    def _decide(self, job: Job[Any], outcome: Outcome) -> None:
        del self._deadlines[job]
        claim = self._running[job]
        if job._lost:
            claim.state = "lost"
        self._settle(claim, outcome)

    def _settle(self, claim: Claim, outcome: Outcome) -> None:
        self._settling += 1
        self._core.settler.settle(claim, outcome, self._settled)

    def _settled(self, claim: Claim, outcome: Outcome, error: QueueBoxError | None) -> None:
        self._settling -= 1
        self._changed.set()
        error_type = outcome.error_type
        if error and not (claim.detached and error.reason == "CLAIM_SETTLED"):
            error_type = error.reason or error.code
            log.warning("cannot settle message %s in queue %r: %s", claim.id, claim.queue, error)
            if claim.state == "held" and outcome.action == "complete":
                self._settle(claim, Outcome("retry", str(error), error_type=error_type))
                return
            self._core.renewer.abandon(claim, "the server rejected the settlement")
        elif not error and outcome.error == NOT_COMMITTED:
            log.warning("message %s in queue %r failed: %s", claim.id, claim.queue, NOT_COMMITTED)
        if claim.span:
            end_span(claim.span, error_type)

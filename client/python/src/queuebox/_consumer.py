"""Claims one queue's messages, runs their handlers and settles them (K7, K8, K19, K20)."""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from time import monotonic
from typing import Any

from ._base import BaseQueue
from ._cancellation import Cause
from ._claim import Claim, Outcome
from ._codes import Code, ErrorReason
from ._enums import Action
from ._errors import QueueBoxError, unusable
from ._handler import NOT_COMMITTED, Handler, drop_result, invalid_follow_up, timed_out
from ._isolation import is_suspect
from ._job import Job
from ._logs import FLUSH_TIMEOUT, log_thread
from ._prefetch import ALLOWANCE_WINDOW, MAX_TURN_WAIT, Prefetch
from ._processes import ProcessHooks, ProcessRunner, pickle_handler
from ._retry_policy import exhaustion
from ._runners import Assignment, TaskRunner, ThreadRunner
from ._runtime import log
from ._tracing import end_span
from ._transport import MAX_WAIT
from ._values import ANY_TASK, TASK_ATTRIBUTE

# A completion whose follow-ups have no room is repeated once a second, this many times.
_ROOM_RETRIES = 30
_NO_ROOM_REASONS = {ErrorReason.QUEUE_FULL, ErrorReason.QUEUE_LIMIT}
_PERMANENT_CODES = {
    Code.INVALID_ARGUMENT,
    Code.ALREADY_EXISTS,
    Code.PERMISSION_DENIED,
    Code.NOT_FOUND,
}


@dataclass
class Registration:
    queue: BaseQueue[Any, Any]
    handlers: dict[str | None, Handler] = field(default_factory=dict)  # by task name
    shared: dict[str, Any] = field(default_factory=dict)  # the options of all handlers


class Consumer:
    """Except for the constructor and `_report`, every method runs on the client thread."""

    def __init__(
        self,
        registration: Registration,
        loop: asyncio.AbstractEventLoop | None,
        stopping: asyncio.Event,
        stop_timeout: float,
        on_stuck: Callable[[QueueBoxError], None],
        process_hooks: ProcessHooks | None,
    ) -> None:
        self.answered = False
        self.error: QueueBoxError | None = None
        # Set while no handler of the queue can start.
        self.stuck: QueueBoxError | None = None
        self._stopping = stopping
        self._stop_timeout = stop_timeout
        self._on_stuck = on_stuck

        # The jobs that still run a stop timeout after their cancellation.
        self._stuck_jobs: set[Job[Any]] = set()
        self._handlers, self._shared = registration.handlers, registration.shared
        self._concurrency: int = self._shared.get("concurrency", 1)
        self._warn_after = 0.0
        self._warned_of_limit: set[Handler] = set()
        self._queue = registration.queue
        self._core = self._queue._core
        prefetch = self._shared.get("prefetch", 0)
        self._prefetch = Prefetch(self._concurrency, prefetch, self._core.isolation)

        # The messages that wait for a slot, in the order of delivery, and until when.
        self._waiting: deque[tuple[Claim, float]] = deque()
        # A job occupies a slot until its handler returns, even after a timeout.
        self._running: dict[Job[Any], Claim] = {}
        # The timeouts of the jobs that have no outcome yet.
        self._deadlines: dict[Job[Any], asyncio.TimerHandle] = {}
        # The suspects that may run but have not started, and those that are being released (K19).
        self._admitted: set[Claim] = set()
        self._refused: set[Claim] = set()

        self._settling = 0
        self._waits_for_room = True
        self._changed = asyncio.Event()
        self._finished: deque[tuple[Job[Any], Outcome]] = deque()
        self._collecting = False

        pickled = pickle_handler([h for h in self._handlers.values() if h.processes])
        threads = ThreadRunner(self._report)
        tasks = TaskRunner(self._report, loop) if loop else threads
        max_jobs = self._shared.get("max_jobs", math.inf)
        self._processes = ProcessRunner(self._report, pickled, max_jobs, process_hooks)
        self._runners = {
            h: self._processes if h.processes else tasks if h.is_async else threads
            for h in self._handlers.values()
        }

    def _observe(self, error: QueueBoxError | None) -> None:
        self.answered |= not error
        self.error = error

    async def claim(self) -> None:
        """Claims messages until the task is cancelled or a permanent error occurs."""
        if settings := self._shared.get("settings"):
            await self._core.declare(settings._request(self._queue.name), self._observe)

        name, lease_ms, observe = self._queue.name, self._shared.get("lease", 0), self._observe
        wait: float = 0  # The first response reports an unknown queue without delay.
        while True:
            count, prefetching = self._room()
            if not count:
                await self._change()
                continue

            if prefetching:
                wait = ALLOWANCE_WINDOW
            self._receive(await self._core.claim(name, count, lease_ms, wait, math.inf, observe))
            wait = MAX_WAIT

    def _check_timeout(self, handler: Handler, job: Job[Any]) -> None:
        # The process runner has its own timeout, which excludes the start of the process.
        if not self._running[job].started or handler.processes:
            self._start_timer(handler, job)
            return

        job._timed_out = timed_out(job, handler)  # A handler may return right after its signal.
        job.cancellation._signal(Cause.TIMEOUT)
        self._decide(job, job._timed_out)
        self._core.runtime.loop.call_later(1, self._warn_if_running, job)

    def _start_timer(self, handler: Handler, job: Job[Any]) -> None:
        call_later = self._core.runtime.loop.call_later
        self._deadlines[job] = call_later(handler.timeout, self._check_timeout, handler, job)

    def _watch(self, handler: Handler, job: Job[Any]) -> None:
        """Gives a job whose cancellation has been signalled one stop timeout to end."""
        runner = self._runners[handler]
        loop_ran = runner.probe() if isinstance(runner, TaskRunner) else lambda: True
        self._core.runtime.loop.call_later(self._stop_timeout, self._check_stuck, job, loop_ran)

    def _check_stuck(self, job: Job[Any], loop_ran: Callable[[], bool]) -> None:
        if job not in self._running:
            return

        self._stuck_jobs.add(job)
        if self.stuck:
            return
        # An `async def` handler that blocks its event loop also takes the other slots.
        has_usable_slot = len(self._stuck_jobs) < self._concurrency and loop_ran()
        if has_usable_slot:
            return

        ids = ", ".join(sorted(j.id for j in self._stuck_jobs))
        self.stuck = unusable(
            f"the worker is stuck: queue {self._queue.name!r} cannot start a handler, because "
            f"those of messages {ids} still run {self._stop_timeout:g} s after their cancellation"
        )
        log.error("%s", self.stuck)
        self._on_stuck(self.stuck)

    async def drain(self) -> None:
        """Waits for handlers, settlements and the exit of handlers' processes.

        It cancels the handlers at 80% of the stop timeout. At 90%, it kills the processes and
        releases the messages.
        """
        self._release_unstarted()
        self._processes.drain()

        loop = self._core.runtime.loop
        timers = (
            loop.call_later(0.8 * self._stop_timeout, self._signal_shutdown),
            loop.call_later(0.9 * self._stop_timeout, self.close),
        )
        while self._deadlines or self._settling:
            await self._change()
        await self._processes.wait_until_drained()
        for timer in timers:
            timer.cancel()

    def close(self) -> None:
        """Stops the runner and releases the messages of unfinished handlers."""
        self._release_unstarted()
        self._collect()
        self._signal_shutdown()

        for runner in set(self._runners.values()):
            runner.close()
        for job in list(self._deadlines):
            job._released = True
            self._decide(job, Outcome(Action.RELEASE))
        self._changed.set()

    def _release_unstarted(self) -> None:
        while self._admitted:
            self._skip(self._admitted.pop())
        self._release_waiting(math.inf)

    def _release_waiting(self, due: float) -> None:
        while self._waiting and self._waiting[0][1] <= due:
            self._skip(self._waiting.popleft()[0])

    def _signal_shutdown(self) -> None:
        self._waits_for_room = False
        for job in self._deadlines:
            job.cancellation._signal(Cause.SHUTDOWN)

    def _warn_if_running(self, job: Job[Any]) -> None:
        if job in self._running:
            log.warning(
                "%r is still running after its timeout and keeps its slot; "
                "make it stop when it is cancelled, or give its blocking calls a timeout",
                job,
            )

    def _room(self) -> tuple[int, bool]:
        # A refused suspect keeps its slot, so that no claim is in transit when another one starts.
        refused = len(self._refused)
        held = len(self._running) + len(self._waiting) + len(self._admitted) + refused
        return self._prefetch.room(held, self._settling - refused)

    async def _change(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    def _handler(self, claim: Claim) -> Handler | None:
        if task := claim.message.attributes.get(TASK_ATTRIBUTE):
            return self._handlers.get(task) or self._handlers.get(ANY_TASK)
        return self._handlers.get(None)

    def _receive(self, claims: list[Claim]) -> None:
        """Starts the messages of one Claim response, except for the suspects that must wait."""
        ordinary, admitted, refused = [], [], set()
        for claim in claims:
            if not is_suspect(claim):
                ordinary.append(claim)
            elif delay_ms := self._core.isolation.admit(claim):
                refused.add(claim)
                self._refused.add(claim)
                self._settle(claim, Outcome(Action.RELEASE, delay_ms=delay_ms))
            else:
                admitted.append(claim)

        self._line_up(ordinary)
        if admitted:
            self._admitted.update(admitted)
            self._core.runtime.spawn(self._start_suspects(admitted, refused))

    async def _start_suspects(self, suspects: list[Claim], refused: set[Claim]) -> None:
        """Lets the releases and the warnings go first, because a suspect can kill the process."""
        while refused & self._refused:
            await self._change()

        for claim in self._admitted.intersection(suspects):
            self._core.isolation.warn(claim)
        await log_thread.flush_async(monotonic() + FLUSH_TIMEOUT)

        # A stop may have released them meanwhile.
        suspects = [claim for claim in suspects if claim in self._admitted]
        self._admitted.difference_update(suspects)
        self._line_up(suspects)

    def _line_up(self, claims: list[Claim]) -> None:
        """Starts messages as slots become free, and releases those that wait too long (K20)."""
        loop = self._core.runtime.loop
        due = loop.time() + MAX_TURN_WAIT
        self._waiting.extend((claim, due) for claim in claims)

        self._start_waiting()
        if self._waiting:
            loop.call_at(due, self._release_waiting, due)

    def _start_waiting(self) -> None:
        while self._waiting and not self._stopping.is_set():
            count = min(self._concurrency - len(self._running), len(self._waiting))
            if not count:
                return
            self._start([self._waiting.popleft()[0] for _ in range(count)])

    def _skip(self, claim: Claim, delay_ms: int | None = None) -> None:
        """Releases a message without running its handler."""
        self._core.isolation.leave(claim, returned=False)
        self._settle(claim, Outcome(Action.RELEASE, delay_ms=delay_ms))

    def _start(self, claims: list[Claim]) -> None:
        batches: dict[ThreadRunner | TaskRunner, list[Assignment]] = {}
        post = self._core.runtime.post
        for claim in claims:
            if claim.cancellation.cause:  # It was lost or cancelled while it waited.
                self._skip(claim)
                continue
            if (claim.queue, claim.id) in self._core.running:
                self._skip(claim, delay_ms=1000)
                continue
            if not (handler := self._handler(claim)):
                task = claim.message.attributes.get(TASK_ATTRIBUTE)
                what = f'task "{task}"' if task else "messages without a task"
                error = f"no handler for {what}"
                self._core.isolation.leave(claim, returned=False)
                self._settle(claim, Outcome(Action.RELEASE, unhandled_error=error))
                continue

            self._check_limit(handler, claim)
            if self._core.tracer:
                claim.span = self._core.tracer.start_process(claim)
            detach, save = partial(self._queue._detach, claim), partial(self._queue._save, claim)
            confirm = partial(self._core.runtime.submit, partial(self._core.renewer.confirm, claim))
            job = Job(claim.message, handler.codecs, claim.cancellation, detach, save)
            job._span = claim.span
            claim.cancellation._observer = partial(post, self._watch, handler, job)
            job._lease = (claim, confirm)

            self._core.running.add((claim.queue, claim.id))
            self._running[job] = claim
            self._start_timer(handler, job)
            batches.setdefault(self._runners[handler], []).append((handler, job))

        for runner, batch in batches.items():
            runner.start(batch, len(self._running))

    def _check_limit(self, handler: Handler, claim: Claim) -> None:
        own, stored = handler.retry.max_attempts, claim.message.max_attempts
        if own and 0 < stored < own and handler not in self._warned_of_limit:
            self._warned_of_limit.add(handler)
            log.warning(
                "the retry policy cannot raise the attempt limit of %s from %d to %d; "
                "raise max_attempts of the queue or the message",
                claim,
                stored,
                own,
            )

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
            claim.cancellation._observer = None
            self._core.running.discard((claim.queue, claim.id))

            # Decoding or middleware can fail before the claim counts as started.
            called_off = claim.cancellation.cause or outcome.action is Action.RELEASE
            ran = claim.started or not called_off
            self._core.isolation.leave(claim, returned=ran)
            if ran:
                self._prefetch.record_return()

            if job in self._stuck_jobs:
                self._stuck_jobs.remove(job)
                self.stuck = None

        self._start_waiting()
        self._changed.set()

    def _decide(self, job: Job[Any], outcome: Outcome) -> None:
        self._deadlines.pop(job).cancel()
        claim = self._running[job]
        if job._lost:
            claim.state = "lost"

        # The message keeps its place, and so blocks a handler if every stop interrupts it (K7).
        if claim.began_at is not None and outcome.keeps_place and claim.state == "held":
            ran = monotonic() - claim.began_at
            log.warning("releasing %s: interrupted by shutdown after %.1f s", claim, ran)
        self._settle(claim, outcome)

    def _settle(self, claim: Claim, outcome: Outcome) -> None:
        if outcome.unhandled_error and monotonic() >= self._warn_after:
            self._warn_after = monotonic() + 30
            why = outcome.unhandled_error
            log.warning("releasing %s: %s", claim, why)

        self._settling += 1
        self._submit(claim, outcome, 0)

    def _submit(self, claim: Claim, outcome: Outcome, retries: int) -> None:
        self._core.settler.settle(claim, outcome, partial(self._settled, retries))

    def _settled(
        self, retries: int, claim: Claim, outcome: Outcome, error: QueueBoxError | None
    ) -> None:
        no_room = error is not None and error.reason in _NO_ROOM_REASONS and claim.state == "held"
        if no_room and retries < _ROOM_RETRIES and self._waits_for_room:
            if not retries:
                log.warning("message %s waits for room for its follow-ups: %s", claim.id, error)
            self._core.runtime.loop.call_later(1, self._submit, claim, outcome, retries + 1)
            return

        self._settling -= 1
        self._refused.discard(claim)
        self._changed.set()

        error_type = outcome.error_type
        # The server refuses a settlement that follows the commit of the handler's transaction.
        committed = error and claim.detached and error.reason is ErrorReason.CLAIM_SETTLED
        if error and not committed:
            error_type = error.reason or error.code
            if claim.state == "held" and outcome.action is Action.COMPLETE:
                self._settle(claim, _after_refusal(claim, outcome, error))
                return
            log.warning("cannot settle %s: %s", claim, error)
            self._core.renewer.abandon(claim, "the server rejected the settlement")
        elif not error and outcome.error == NOT_COMMITTED:
            log.error("%s failed: %s%s", claim, NOT_COMMITTED, exhaustion(outcome))

        if claim.span:
            end_span(claim.span, error_type)


def _after_refusal(claim: Claim, completion: Outcome, error: QueueBoxError) -> Outcome:
    """Returns what to send instead of a completion that the server has refused."""
    # If gRPC refuses the size of the whole request, the error blames neither part.
    if (
        error.code is Code.INVALID_ARGUMENT
        and completion.result
        and "follow_ups" not in error.field
    ):
        return drop_result(claim, completion, error)

    permanent = error.code in _PERMANENT_CODES or error.reason is ErrorReason.BATCH_CLOSED
    if permanent and completion.follow_ups:
        return invalid_follow_up(claim, error)

    log.warning("cannot complete %s: %s", claim, error)
    return Outcome(Action.RETRY, str(error), error_type=error.reason or error.code)

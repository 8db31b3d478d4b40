"""Runs a handler and converts its return value or exception to an outcome."""

import asyncio
import inspect
import math
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
)
from dataclasses import replace
from time import monotonic
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from ._arguments import Duration, milliseconds
from ._base import BaseQueue
from ._cancellation import Cause
from ._claim import Claim, Outcome
from ._enums import Action
from ._errors import QueueBoxError, explain, invalid
from ._job import Job
from ._retry_policy import RetryPolicy, exhaustion
from ._runtime import log
from ._tracing import use_span

Middleware = Callable[[Job[Any]], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]
"""Returns a context manager that wraps a handler. An asynchronous one needs an async handler."""

NOT_COMMITTED = "the handler returned without committing; the transaction was rolled back"


class _Settle(Exception):
    _outcome: Outcome


class Reject(_Settle):
    """Raise it to dead-letter the message. The code is truncated to 255 bytes."""

    def __init__(self, code: str, error: str | Exception = "") -> None:
        super().__init__(code, error)
        self._outcome = Outcome(Action.DEAD_LETTER, str(error), str(code), error_type="Reject")


class RetryAfter(_Settle):
    """Raise it to fail the attempt and retry after `delay` instead of any backoff.

    The attempt counts toward the limits of the message and of a RetryPolicy.
    """

    def __init__(self, delay: Duration, error: str | Exception = "") -> None:
        super().__init__(delay, error)
        delay_ms = milliseconds("delay", delay)
        self._outcome = Outcome(
            Action.RETRY, str(error), delay_ms=delay_ms, error_type="RetryAfter"
        )


class Snooze(_Settle):
    """Raise it to process the message again after `delay`, without counting the attempt.

    The delay is at least 1 ms, so the waiting messages go first.
    """

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        # Without a delay, the message would keep its place and run again before the others (S20).
        delay_ms = max(milliseconds("delay", delay), 1)
        self._outcome = Outcome(Action.RELEASE, delay_ms=delay_ms)


class Unhandled(_Settle):
    """An integration raises it for a message that another release of the application may handle."""

    def __init__(self, error: str) -> None:
        super().__init__(error)
        self._outcome = Outcome(Action.RELEASE, unhandled_error=error)


class _Undecodable(_Settle):
    def __init__(self, error: QueueBoxError) -> None:
        super().__init__(error)
        code = "decode_error"
        self._outcome = Outcome(Action.RETRY, str(error), code, error_type=code)


class Handler:
    """A function with its middleware. Neither `run` nor `run_async` raises an exception."""

    def __init__(
        self,
        function: Callable[[Job[Any]], Any],
        middleware: Sequence[Middleware],
        queue: BaseQueue[Any, Any],
        timeout: float = math.inf,
        processes: bool = False,
        retry: RetryPolicy | None = None,
    ) -> None:
        if not isinstance(retry, RetryPolicy | None):
            raise invalid("retry", f"must be a RetryPolicy, not {type(retry).__name__}")

        self.task, self.codecs = queue._task, queue._codecs
        self.timeout, self.processes = timeout, processes
        self.retry = retry or RetryPolicy()
        self._function = function
        self._middleware: Sequence[Callable[[Job[Any]], Any]] = middleware

        candidates = (function, inspect.unwrap(function), type(function).__call__)
        self.is_async = any(map(inspect.iscoroutinefunction, candidates))
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise invalid("handler", "must not be a generator, because calling one runs nothing")
        if not self.is_async and any(
            inspect.isasyncgenfunction(inspect.unwrap(m)) for m in middleware
        ):
            raise invalid("handler", "must be `async def`, because a middleware is asynchronous")

    def run(self, job: Job[Any]) -> Outcome:
        try:
            _prepare(job, self.retry)
            result = None
            with ExitStack() as stack:
                if job._span:
                    stack.enter_context(use_span(job._span))
                for middleware in self._middleware:
                    stack.enter_context(middleware(job))

                for renewal in job._confirmations():
                    renewal.result()
                result = self._function(job)
            return _returned(job, result, self.retry)
        except BaseException as error:
            return _raised(job, error, self.retry)
        finally:
            job._rollback()  # The thread's next job would inherit a scoped session's transaction.

    async def run_async(self, job: Job[Any]) -> Outcome:
        """Must run in its own task, which the job's cancellation signal cancels."""
        task, loop = asyncio.current_task(), asyncio.get_running_loop()

        def cancel() -> None:
            # After complete_in has raised ClaimLostError, do not interrupt the rollback.
            if task and not job._lost:
                task.cancel()

        try:
            _prepare(job, self.retry)
            result = None
            async with AsyncExitStack() as stack:
                stack.enter_context(
                    job.cancellation._subscribe(lambda: loop.call_soon_threadsafe(cancel))
                )
                if job._span:
                    stack.enter_context(use_span(job._span))
                for middleware in self._middleware:
                    manager = middleware(job)
                    if isinstance(manager, AbstractAsyncContextManager):
                        await stack.enter_async_context(manager)
                    else:
                        stack.enter_context(manager)

                for renewal in job._confirmations():
                    await asyncio.wrap_future(renewal)
                result = await self._function(job)
            return _returned(job, result, self.retry)
        except asyncio.CancelledError as error:
            # At the end of a program, asyncio cancels the task before the worker signals it (K21).
            # Python 3.10 cannot tell that from the cancellation of a task that the handler awaits.
            own_task = getattr(task, "cancelling", lambda: True)()
            interrupted = own_task and job.cancellation.cause is None
            return _raised(job, error, RetryPolicy() if interrupted else self.retry)
        except BaseException as error:
            return _raised(job, error, self.retry)


def timed_out(job: Job[Any], handler: Handler) -> Outcome:
    text = f"handler timed out after {handler.timeout:g} s"
    outcome = handler.retry._apply(job, Outcome(Action.RETRY, text, error_type="timeout"))
    log.error("%r timed out after %g s%s", job, handler.timeout, exhaustion(outcome))
    return outcome


def invalid_follow_up(job: Job[Any] | Claim, error: BaseException) -> Outcome:
    log.error("dead-lettering %s: %s", job, error)
    code = "invalid_follow_up"
    return Outcome(Action.DEAD_LETTER, str(error), code, error_type=code)


def drop_result(job: Job[Any] | Claim, completion: Outcome, error: QueueBoxError) -> Outcome:
    log.warning("completing %s without its result: %s", job, error)
    return replace(completion, result=b"", result_error=str(error))


def _prepare(job: Job[Any], policy: RetryPolicy) -> None:
    policy._show_limit(job)
    if job.cancellation.cause not in (None, Cause.CANCELLED):
        job.cancellation.check()  # Another worker may already have the message.
    try:
        _ = job.data
    except QueueBoxError as error:
        # The decoder's text is not logged, because it can quote the payload.
        log.error("cannot decode %r; see its last error", job)
        raise _Undecodable(error) from None

    if job._lease:
        claim, _ = job._lease
        claim.began_at = monotonic()


# Iterating over another kind of collection, such as an ORM's query, could run a statement.
_CONTAINERS = (list, tuple, set, frozenset, deque, type({0: 0}.values()))


def refuse_unrun_work(result: object) -> None:
    """Raises an error if a handler returned unfinished work, which is no result to drop."""
    values = result if isinstance(result, _CONTAINERS) else [result]
    if coroutines := [value for value in values if isinstance(value, CoroutineType)]:
        for coroutine in coroutines:
            coroutine.close()
        raise TypeError("the handler returned a coroutine; await it in an `async def` handler")

    # Other awaitables are accepted, because some ORMs make a saved row awaitable.
    if any(isinstance(value, asyncio.Future | Future) for value in values):
        raise TypeError("the handler returned a Task or Future; wait for its result in the handler")
    if isinstance(result, GeneratorType | AsyncGeneratorType | map):
        kind = type(result).__name__
        raise TypeError(f"the handler returned a lazy {kind}, which has not run; return a list")


def _returned(job: Job[Any], result: object, policy: RetryPolicy) -> Outcome:
    refuse_unrun_work(result)
    if job._in_transaction:
        # Only the database knows whether the transaction committed. If it did, the server refuses
        # this failure. Complete would be wrong, because it would also succeed after a rollback.
        return policy._apply(job, Outcome(Action.RETRY, NOT_COMMITTED))

    try:
        return job._completion(result)
    except QueueBoxError as error:
        return drop_result(job, job._completion(None), error)


def _raised(job: Job[Any], error: BaseException, policy: RetryPolicy) -> Outcome:
    if isinstance(error, _Settle) and hasattr(error, "_outcome"):
        if error._outcome.action is Action.RELEASE:
            return error._outcome

        outcome = replace(error._outcome, error=explain(error, error._outcome.error))
        if isinstance(error, RetryAfter):
            outcome = policy._apply(job, outcome)
            if outcome.action is Action.DEAD_LETTER:
                _log_failure(job, error, outcome)
        return outcome

    if error is job._invalid_follow_up:
        return invalid_follow_up(job, error)
    if job.cancellation.cause is Cause.SHUTDOWN:
        return Outcome(Action.RELEASE)

    retry = Outcome(Action.RETRY, explain(error), error_type=type(error).__name__)
    outcome = policy._apply(job, retry)
    _log_failure(job, error, outcome)
    return outcome


def _log_failure(job: Job[Any], error: BaseException, outcome: Outcome) -> None:
    if job.cancellation.cause is None:
        log.error("handler failed for %r%s", job, exhaustion(outcome), exc_info=error)

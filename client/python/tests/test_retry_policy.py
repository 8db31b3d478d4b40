"""A handler's retry policy (K21). The conformance scenarios cover its use in a worker."""

import asyncio
import os
import sqlite3
import sys
from contextlib import closing
from datetime import timedelta

import pytest

from queuebox import (
    AsyncClient,
    AsyncWorker,
    Cause,
    Client,
    DeadReason,
    MessageFailedError,
    QueueBoxError,
    RetryAfter,
    RetryPolicy,
    Worker,
)
from queuebox._handler import Handler, timed_out
from queuebox.testing import Action, run_handler, run_handler_async

offline = Client("127.0.0.1:1").queue("offline")
ONCE = RetryPolicy(max_attempts=1, min_backoff=60)


def fail(job):
    raise KeyError


def retry_after(job):
    raise RetryAfter(5, "busy")


def crash(job):
    os._exit(1)


@pytest.mark.parametrize(
    ("field", "values"),
    [
        *(("max_attempts", {"max_attempts": n}) for n in (0, -1, 1.5, True, "3", 2**31)),
        *(("min_backoff", {"min_backoff": s}) for s in (-1, float("nan"), "1", timedelta(3651))),
        ("max_backoff", {"max_backoff": 0}),
        ("max_backoff", {"min_backoff": 1, "max_backoff": 0}),
        ("max_backoff", {"min_backoff": 0, "max_backoff": float("inf")}),
    ],
)
def test_invalid_policy_is_refused(field, values):
    with pytest.raises(QueueBoxError) as caught:
        RetryPolicy(**values)
    assert (caught.value.code, caught.value.field) == ("INVALID_ARGUMENT", field)


def test_handler_needs_a_policy_object():
    with pytest.raises(QueueBoxError, match="retry must be a RetryPolicy"):
        Worker(offline._client).handler(offline, retry={"max_attempts": 1})(fail)


@pytest.mark.parametrize(
    ("values", "attempt", "delay"),
    [
        ({"min_backoff": 0}, 3, 0),
        ({"min_backoff": timedelta(0), "max_backoff": 0}, 1, 0),
        ({"min_backoff": timedelta(seconds=10)}, 3, 40),
        ({"min_backoff": 10}, 2**31 - 1, 3600),
        ({"min_backoff": 0.001, "max_backoff": timedelta(3650)}, 2**31 - 1, 3650 * 86400),
    ],
)
def test_backoff(values, attempt, delay):
    run = run_handler(offline, fail, 0, attempt=attempt, retry=RetryPolicy(**values))
    assert run.outcome is Action.RETRY and 0.8 * delay <= run.delay <= delay


@pytest.mark.parametrize("handler", [fail, retry_after])
def test_exhaustion_is_logged_once_with_its_exception(handler, caplog):
    run = run_handler(offline, handler, 0, retry=ONCE)
    assert (run.outcome, run.reason_code, run.delay) == ("dead_letter", "attempts_exhausted", None)
    [record] = caplog.records
    assert record.levelname == "ERROR" and record.exc_info
    assert "attempts_exhausted" in record.getMessage()


def test_async_helper_applies_the_policy():
    async def handle(job):
        raise KeyError

    assert asyncio.run(run_handler_async(offline, handle, 0, retry=ONCE)).outcome == "dead_letter"


@pytest.mark.parametrize("cause", [Cause.CANCELLED, Cause.SHUTDOWN])
def test_timeout_of_an_interrupted_job_follows_the_queue(cause):
    jobs = []
    run_handler(offline, jobs.append, 0)
    jobs[0].cancellation._signal(cause)
    jobs[0].cancellation._signal(Cause.TIMEOUT)
    outcome = timed_out(jobs[0], Handler(fail, (), offline, timeout=1, retry=ONCE))
    assert (outcome.action, outcome.delay_ms) == (Action.RETRY, None)


def test_end_of_an_asyncio_program_follows_the_queue(queue):
    message = queue.enqueue(0)

    async def main():
        started = asyncio.Event()
        worker = AsyncWorker(client)

        @worker.handler(client.queue(queue.name), retry=ONCE)
        async def handle(job):
            started.set()
            await asyncio.sleep(600)

        running = asyncio.create_task(worker.run())
        await started.wait()
        return running

    client = AsyncClient(timeout=60)
    asyncio.run(main())  # It cancels the worker's task and the handler's at once.
    asyncio.run(client.close())

    state = queue.state(message.id)
    assert (state.state, state.attempt) == ("PENDING", 1) and "CancelledError" in state.last_error


def test_cancellation_of_another_task_is_a_failure():
    async def handle(job):
        other = asyncio.create_task(asyncio.sleep(600))
        other.cancel()
        await other

    expected = "dead_letter" if sys.version_info >= (3, 11) else "retry"
    assert run_handler(offline, handle, 0, retry=ONCE).outcome == expected


def test_crash_isolation_keeps_the_limit_of_the_server(client, queue):
    worker = Worker(client)

    @worker.handler(queue, retry=ONCE)
    def limits(job):
        claim, _ = job._lease
        return [job.max_attempts, claim.message.max_attempts]

    with worker:
        assert queue.enqueue(0, max_attempts=7).result(60) == [1, 7]


def test_crash_of_a_handler_process_follows_the_queue(client, queue):
    worker = Worker(client)
    worker.handler(queue, retry=ONCE, processes=True)(crash)
    with worker, pytest.raises(MessageFailedError, match="exited") as caught:
        queue.enqueue(0, max_attempts=1).result(60)
    assert caught.value.dead_reason is not DeadReason.REJECTED


def test_only_a_rolled_back_completion_is_a_failure(client, queue, caplog):
    worker = Worker(client)

    @worker.handler(queue, retry=ONCE)
    def handle(job):
        with closing(sqlite3.connect(os.environ["DATABASE"], timeout=60)) as db:
            job.complete_in(db, "done")
            getattr(db, job.data)()

    with worker:
        assert queue.enqueue("commit").result(60) == "done"
        with pytest.raises(MessageFailedError, match="without committing") as caught:
            queue.enqueue("rollback").result(60)
    assert caught.value.reason_code == "attempts_exhausted"
    assert caplog.text.count("attempts_exhausted") == 1 and "cannot settle" not in caplog.text

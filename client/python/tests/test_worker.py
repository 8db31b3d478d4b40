import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager

import pytest

from queuebox import (
    AsyncClient,
    AsyncWorker,
    Client,
    MessageFailedError,
    Reject,
    RetryAfter,
    Worker,
)
from queuebox.testing import Recorded, run_handler, run_handler_async

offline = Client("127.0.0.1:1").queue("offline")


def test_async_handler_and_middleware_on_a_blocking_worker(client, queue):
    calls = []

    @contextmanager
    def outer(job):
        calls.append("outer")
        try:
            yield
        except KeyError:
            raise Reject("converted") from None

    @asynccontextmanager
    async def inner(job):
        calls.append("inner")
        yield

    worker = Worker(client, middleware=[outer, inner])

    @worker.handler(queue)
    async def handle(job):
        await asyncio.sleep(0)
        raise KeyError

    with worker, pytest.raises(MessageFailedError) as caught:
        queue.enqueue(1, max_attempts=1).result()
    assert (calls, caught.value.reason_code) == (["outer", "inner"], "converted")


def test_run_on_another_thread_and_restart(client, queue):
    worker = Worker(client)
    worker.handler(queue)(lambda job: job.data)
    with ThreadPoolExecutor() as pool:
        for number in range(2):
            run = pool.submit(worker.run)
            assert queue.enqueue(number).result() == number
            worker.stop()
            run.result()


def test_cancelling_run_waits_for_handlers(queue):
    async def main():
        async with AsyncClient(timeout=60) as client:
            worker = AsyncWorker(client)

            @worker.handler(client.queue(queue.name))
            async def handle(job):
                run.cancel()
                await asyncio.sleep(0.05)
                return threading.get_ident()

            run = asyncio.create_task(worker.run())
            with pytest.raises(asyncio.CancelledError):
                await run

    sent = queue.enqueue(1)
    asyncio.run(main())
    assert sent.result(timeout=0) == threading.get_ident()


class Unprintable(Exception):
    def __str__(self):
        raise SystemExit


@pytest.mark.parametrize(
    ("error", "text", "delay"),
    [(Unprintable(), "Unprintable", None), (RetryAfter(2.007, "busy"), "busy", 2.007)],
    ids=["unprintable", "delay"],
)
def test_helper_reports_a_failure(error, text, delay):
    def handle(job):
        job.follow_up(offline, "dropped")
        offline.enqueue_batch([job.attempt])
        offline.enqueue_in(None, job.attributes)
        raise error

    run = run_handler(offline, handle, 1, attempt=3, attributes={"a": "b"})
    assert (run.outcome, run.error, run.delay, run.follow_ups) == ("retry", text, delay, [])
    assert run.enqueued == [Recorded("offline", 3), Recorded("offline", {"a": "b"})]


def test_helper_cancels_an_async_handler():
    async def handle(job):
        await asyncio.Future()

    assert run_handler(offline, handle, 1, cause="timeout").outcome == "retry"
    assert asyncio.run(run_handler_async(offline, handle, 1, cause="shutdown")).outcome == "release"


def test_helper_reports_a_transaction():
    run = run_handler(offline, lambda job: job.complete_in(None, 7), 1)
    assert (run.outcome, run.result) == ("complete", 7)

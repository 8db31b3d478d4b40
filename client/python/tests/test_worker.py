import asyncio
import re
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from queue import SimpleQueue

import pytest
from conftest import python
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

from queuebox import (
    AsyncClient,
    AsyncWorker,
    BatchOutcome,
    Client,
    Declaration,
    MessageFailedError,
    MessageState,
    QueueBoxError,
    QueueSettings,
    Reject,
    ResultDroppedError,
    RetryAfter,
    SettingDifference,
    Snooze,
    Worker,
    WorkerState,
)
from queuebox.testing import Recorded, record_enqueues, run_handler, run_handler_async
from queuebox.v1.worker_service_pb2 import ReleaseRequest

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


@pytest.mark.parametrize(("asked", "sent"), [(0, 0.001), (1e-9, 0.001), (0.0004, 0.001), (2, 2)])
def test_snooze_lasts_at_least_a_millisecond(asked, sent):
    def handle(job):
        raise Snooze(asked)

    assert run_handler(offline, handle, None).delay == sent


def test_options_that_would_fail_later_are_refused_at_once():
    async def notify(error): ...

    @asynccontextmanager
    async def middleware(job):
        yield

    client = offline._client
    with pytest.raises(QueueBoxError, match="on_failure"):
        AsyncWorker(client, on_failure=notify)
    with pytest.raises(QueueBoxError, match="middleware is asynchronous"):
        AsyncWorker(client, middleware=[middleware]).handler(offline)(print)
    with pytest.raises(QueueBoxError, match="settings"):
        client.queue("q", settings={"max_attempts": 1})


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


@pytest.mark.parametrize("kind", [Worker, AsyncWorker])
def test_handler_stops_its_worker(client, queue, kind):
    async def stop(job):
        await worker.stop()

    sent, worker = queue.enqueue(1), kind(client, stop_timeout=60)
    worker.handler(queue)(stop if kind is AsyncWorker else lambda job: worker.stop())
    asyncio.run(worker.run()) if kind is AsyncWorker else worker.run()
    assert sent.result(timeout=0) is None


def test_stop_names_a_job_that_waits_in_its_middleware(client, queue, caplog):
    entered, finish = threading.Event(), threading.Event()

    @contextmanager
    def lock(job):
        entered.set()
        finish.wait()
        yield

    sent, worker = queue.enqueue(1), Worker(client, middleware=[lock], stop_timeout=1)
    worker.handler(queue)(lambda job: None)
    with worker:
        assert entered.wait(60)
    finish.set()

    assert re.search(f"{sent.id}.*interrupted by shutdown", caplog.text)


def test_stop_before_the_task_of_run_begins(client, queue):
    async def main():
        run = asyncio.create_task(worker.run())
        await worker.stop()
        await asyncio.wait_for(run, 60)

    worker = AsyncWorker(client)
    worker.handler(queue)(lambda job: None)
    asyncio.run(main())


def test_released_message_does_not_start_late(client, queue):
    worker, started = AsyncWorker(client, stop_timeout=0.1), []

    @worker.handler(queue, concurrency=2)
    async def handle(job):
        started.append(job.data)
        worker._request_stop()
        worker._done.result()  # Blocks the event loop until the worker has given up both messages.

    queue.enqueue_batch([1, 2])
    asyncio.run(worker.run())
    assert started == [1]


def test_closing_the_client_loses_the_claims_of_its_worker(client, queue):
    worker, jobs = Worker(client), SimpleQueue()
    worker.handler(queue)(lambda job: jobs.put(job) or job.cancellation.wait())
    queue.enqueue(1)
    with pytest.raises(QueueBoxError, match="closed"), worker:
        job = jobs.get()
        client.close()
    assert job.cancellation.cause == "lost"


def test_handler_that_returns_with_a_pending_cancellation_completes(client, queue):
    worker, runs = Worker(client), []

    @worker.handler(queue)
    async def handle(job):
        if not runs:
            asyncio.current_task().cancel()
        runs.append(job)
        return len(runs)

    with worker:
        assert queue.enqueue(1).result() == 1


@pytest.mark.parametrize("hook", ["on_start", "on_end"])
def test_failing_span_processor_does_not_affect_messages(queue, hook):
    processor = SpanProcessor()
    setattr(processor, hook, lambda *_, **__: 1 / 0)
    provider = TracerProvider(active_span_processor=processor)
    with Client(timeout=60, tracer_provider=provider) as client:
        worker, traced = Worker(client), client.queue(queue.name)
        worker.handler(traced)(lambda job: job.data)
        with worker:
            assert [sent.result() for sent in traced.enqueue_batch([1, 2, 3])] == [1, 2, 3]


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
    assert (run.outcome, run.error.splitlines()[0], run.delay, run.follow_ups) == (
        "retry",
        text,
        delay,
        [],
    )
    assert run.enqueued == [Recorded("offline", 3), Recorded("offline", {"a": "b"})]


def test_helper_cancels_an_async_handler():
    async def handle(job):
        await asyncio.Future()

    assert run_handler(offline, handle, 1, cause="timeout").outcome == "retry"
    assert asyncio.run(run_handler_async(offline, handle, 1, cause="shutdown")).outcome == "release"


def test_helper_returns_a_reference():
    with record_enqueues(offline._client) as recorded:
        assert offline.enqueue_in(None, 1).startswith("tx-")
        assert offline.enqueue_in(None, 2, idempotency_key="k") == "k"
    assert recorded == [Recorded("offline", 1), Recorded("offline", 2, {"idempotency_key": "k"})]


def test_helper_reports_a_transaction():
    run = run_handler(offline, lambda job: job.complete_in(None, 7), 1)
    assert (run.outcome, run.result) == ("complete", 7)


def test_helper_reports_a_dropped_result():
    run = run_handler(offline, lambda job: job.follow_up(offline, 2) or object(), 1)
    assert (run.outcome, run.reason_code) == ("complete", "result_dropped")
    assert run.follow_ups == [Recorded("offline", 2)]


def test_handler_whose_work_has_not_run_does_not_complete():
    async def work(job):
        pass

    async def forgets_await(job):
        return work(job)

    def generator(job):
        yield

    for handler in (lambda job: work(job), lambda job: [work(job)], forgets_await):
        run = run_handler(offline, handler, 1)
        assert run.outcome == "retry"
        assert "coroutine" in run.error
    assert run_handler(offline, lambda job: generator(job), 1).outcome == "retry"
    with pytest.raises(QueueBoxError, match="generator"):
        run_handler(offline, generator, 1)


def test_handler_that_returns_a_future_does_not_complete():
    async def task(job):
        return asyncio.create_task(asyncio.sleep(0))

    async def gathered(job):
        return asyncio.gather(asyncio.sleep(0))

    results = (Future(), [Future()], {Future()}, {"a": Future()}.values())
    for handler in (task, gathered, *(lambda job, result=result: result for result in results)):
        run = run_handler(offline, handler, 1)
        assert run.outcome == "retry"
        assert "wait for its result" in run.error


def test_handler_that_returns_a_lazy_map_does_not_complete():
    assert run_handler(offline, lambda job: map(print, [1]), 1).outcome == "retry"


def test_job_tells_its_task():
    assert run_handler(offline.task("resize"), lambda job: job.task, 1).result == "resize"
    assert run_handler(offline, lambda job: job.task, 1).result == ""


def test_follow_up_after_the_completion_is_refused():
    jobs = []
    run_handler(offline, jobs.append, 1)
    with pytest.raises(QueueBoxError, match="call follow_up before"):
        jobs[0].follow_up(offline, 2)


def test_recording_client_accepts_a_schedule_and_does_not_store_it(client, queue):
    with record_enqueues(client) as recorded:
        assert queue.put_schedule("nightly", 1, cron="@daily").cron == "@daily"
        queue.delete_schedule("weekly")
    assert recorded == []
    queue.declare()
    assert queue.list_schedules() == []


def test_recording_client_reaches_no_server(client, queue):
    sent = queue.enqueue(1)
    declared = client.queue(queue.name, settings=QueueSettings(max_attempts=1))
    worker = Worker(client)
    worker.handler(declared)(print)
    with record_enqueues(client), worker:
        declared.enqueue(2)
        assert queue.claim() == []
        with pytest.raises(QueueBoxError, match="cannot reach a server"):
            sent.cancel()
    assert [(h.data, h.attempt, h.max_attempts) for h in queue.claim(10)] == [(1, 1, 20)]


def test_handler_that_blocks_the_event_loop_takes_every_slot(client, queue):
    worker, finish = Worker(client, stop_timeout=0.05), threading.Event()

    @worker.handler(queue, concurrency=4, timeout=0.05)
    async def handle(job):
        finish.wait()

    sent = queue.enqueue(1, max_attempts=1)
    with worker:
        while worker.status().state is not WorkerState.STUCK:
            finish.wait(0.01)
        assert sent.id in str(worker.status().error)
        finish.set()
        while not worker.status().healthy:
            time.sleep(0.01)


@pytest.mark.parametrize("worker", ["stuck_worker", "stuck_async_worker"])
def test_command_exits_when_its_worker_is_stuck(queue, monkeypatch, worker):
    monkeypatch.setenv("QUEUE", queue.name)
    sent = queue.enqueue(1)
    run = python("-m", "queuebox", f"app:{worker}")
    assert run.returncode == 1
    assert re.search(f"ERROR the worker is stuck.*{sent.id}", run.stderr)


def test_command_exits_when_its_worker_is_stuck_during_shutdown(queue, monkeypatch):
    monkeypatch.setenv("QUEUE", queue.name)
    queue.enqueue(1)
    run = python("-m", "queuebox", "app:terminated_worker")
    assert run.returncode == 1
    assert "the worker is stuck" in run.stderr


def test_claim_that_ended_in_transit_does_not_start(client, queue, monkeypatch):
    poll, stale = client._core.transport.poll, []

    async def delayed(name, *args, **options):
        response, sent = await poll(name, *args, **options)
        if name == "Claim" and response.messages and not stale:
            stale.append(claimed := response.messages[0])
            release = ReleaseRequest(
                queue=queue.name,
                message_id=claimed.message.message_id,
                claim_token=claimed.claim_token,
                delay_ms=600_000,
            )
            await client._core.transport.call("Release", release)
        return response, sent - 600

    monkeypatch.setattr(client._core.transport, "poll", delayed)
    worker, started = Worker(client), []
    worker.handler(queue)(lambda job: started.append(job.data))
    _, second = queue.enqueue_batch([1, 2])
    with worker:
        second.result()
    assert started == [2]


def test_tasks_share_a_declared_queue(client, queue):
    queue = client.queue(queue.name, settings=QueueSettings(max_attempts=7))
    worker, double, broken = Worker(client), queue.task("double", int, int), queue.task("broken")
    worker.handler(double)(lambda job: job.data * 2)
    worker.handler(broken)(lambda job: object())
    unknown = queue.task("unknown").enqueue(1)
    with worker:
        assert double.enqueue(2).result() == 4
        assert worker.status().state is WorkerState.RUNNING
        with pytest.raises(ResultDroppedError, match="completed, but its result was dropped"):
            broken.enqueue(1).result()
    assert unknown.state().state is MessageState.PENDING
    difference = SettingDifference(field="max_attempts", declared="8", stored="7")
    assert queue.declare(QueueSettings(max_attempts=8)) == Declaration(False, (difference,))


def test_permanent_error_fails_the_worker(client, queue):
    failures = SimpleQueue()
    worker = Worker(client, on_failure=failures.put)
    worker.handler(client.queue(queue.name, settings=QueueSettings(jitter=2)))(print)
    with pytest.raises(QueueBoxError, match=queue.name):
        worker.run()
    assert (worker.status().state, worker.status().error) == (WorkerState.FAILED, failures.get())


def test_helpers_cover_fan_in_and_debounce():
    offline = Client().queue("q")
    debounce = {"ordering_key": "k", "replace_pending": True, "max_delay": 1.5}

    def handle(job):
        job.follow_up(offline, 2, **debounce)
        return [job.after_batch, job.batch_outcome.dead]

    outcome = BatchOutcome(dead=2)
    run = run_handler(
        offline, handle, 1, after_batch="g", require_success=True, batch_outcome=outcome
    )
    assert (run.result, run.follow_ups) == (["g", 2], [Recorded("q", 2, debounce)])


def test_a_max_delay_error_names_only_its_own_cause():
    offline = Client().queue("q")
    with pytest.raises(QueueBoxError, match="requires replace_pending") as alone:
        offline.enqueue(1, max_delay=1)
    assert "at least" not in str(alone.value)
    with pytest.raises(QueueBoxError, match=r"at least delay \(2\.5 seconds\)") as short:
        offline.enqueue(1, ordering_key="k", replace_pending=True, delay=2.5, max_delay=1)
    assert "replace_pending" not in str(short.value)


def test_recorded_messages_name_their_task():
    client = Client("127.0.0.1:1")
    with record_enqueues(client) as recorded:
        client.queue("q").enqueue(1)
        client.queue("q").task("receipt").enqueue(1)
    assert [message.task for message in recorded] == ["", "receipt"]


def test_stored_error_shows_the_handler_and_the_origin(client, queue):
    def origin():
        raise OSError("x" * 5000)

    def library(depth):
        return library(depth - 1) if depth else origin()

    worker = Worker(client)

    @worker.handler(queue)
    def notify(job):
        library(10)

    with worker, pytest.raises(MessageFailedError) as caught:
        queue.enqueue(1, max_attempts=1).result(60)
    frames = re.findall(r"(?m)^  at (\w+) \(.*:\d+\)$", caught.value.last_error)
    assert frames == ["origin", "library", "library", "library", "notify"]

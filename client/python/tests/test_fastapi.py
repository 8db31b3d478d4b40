import asyncio
import json
from contextlib import asynccontextmanager

from fastapi import BackgroundTasks, FastAPI

from queuebox import AsyncClient, AsyncWorker, QueueSettings, WorkerState
from queuebox.fastapi import health, lifespan
from queuebox.testing import Recorded, record_enqueues


def application(worker, events):
    @asynccontextmanager
    async def resources(app):
        events.append(("opened", worker.status().state))
        yield {"pool": 1}
        events.append(("closed", worker.status().state))

    app = FastAPI(lifespan=lifespan(worker, resources))
    app.add_api_route("/health", health(worker))
    return app


async def get_health(app):
    sent = asyncio.Queue()
    scope = {"type": "http", "method": "GET", "path": "/health", "query_string": b"", "headers": []}
    await app(scope, asyncio.Queue().get, sent.put)
    return (await sent.get())["status"], json.loads((await sent.get())["body"])


def test_shutdown_finishes_the_job_before_the_application_closes(server, queue):
    async def main():
        events, started, finish = [], asyncio.Event(), asyncio.Event()
        async with AsyncClient(timeout=60) as client:
            worker = AsyncWorker(client)

            @worker.handler(client.queue(queue.name))
            async def handle(job):
                started.set()
                await finish.wait()
                events.append("handled")
                return job.attempt

            app, state = application(worker, events), {}
            received, sent = asyncio.Queue(), asyncio.Queue()
            serving = asyncio.create_task(
                app({"type": "lifespan", "state": state}, received.get, sent.put)
            )
            await received.put({"type": "lifespan.startup"})
            await started.wait()
            assert await get_health(app) == (200, {"state": "running", "running": 1})
            await received.put({"type": "lifespan.shutdown"})
            while worker.status().healthy:
                await asyncio.sleep(0.01)
            assert await get_health(app) == (503, {"state": "stopping", "running": 1})
            finish.set()
            await serving
        assert state == {"pool": 1}
        assert events == [("opened", "stopped"), "handled", ("closed", "stopped")]

    message = queue.enqueue(1)
    asyncio.run(main())
    assert message.state().result == 1


def test_application_stays_in_service_without_the_server():
    async def main():
        async with AsyncClient("127.0.0.1:1") as client:
            worker = AsyncWorker(client, stop_timeout=0.1)
            worker.handler(client.queue("q"))(print)
            app = application(worker, [])
            async with app.router.lifespan_context(app):
                while worker.status().state is not WorkerState.DISCONNECTED:
                    await asyncio.sleep(0.01)
                assert await get_health(app) == (200, {"state": "disconnected", "running": 0})

    asyncio.run(main())


def test_background_task_enqueues():
    tasks, client = BackgroundTasks(), AsyncClient()
    tasks.add_task(client.queue("q").enqueue_in, None, 1)
    with record_enqueues(client) as recorded:
        asyncio.run(tasks())
    assert recorded == [Recorded("q", 1)]


def test_failed_worker_is_unhealthy_and_the_application_still_closes(server, queue):
    async def main():
        events = []
        async with AsyncClient(timeout=60) as client:
            worker = AsyncWorker(client)
            worker.handler(client.queue(queue.name, settings=QueueSettings(jitter=9)))(print)
            app = application(worker, events)
            async with app.router.lifespan_context(app):
                while worker.status().state is not WorkerState.FAILED:
                    await asyncio.sleep(0.01)
                assert await get_health(app) == (503, {"state": "failed", "running": 0})
        assert events[-1] == ("closed", "failed")

    asyncio.run(main())

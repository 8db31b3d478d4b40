"""Runs a worker inside a FastAPI application."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from typing import Any

from starlette.responses import JSONResponse

from ._errors import QueueBoxError, invalid
from ._values import WorkerState
from ._worker import AsyncWorker

__all__ = ["health", "lifespan"]

_SERVING = (WorkerState.STARTING, WorkerState.RUNNING, WorkerState.DISCONNECTED)
_Lifespan = Callable[[Any], AbstractAsyncContextManager[Any]]


def lifespan(worker: AsyncWorker, within: _Lifespan | None = None) -> _Lifespan:
    """Returns a lifespan that runs the worker on the application's event loop.

    `within` is the application's own lifespan. It starts before the worker and ends after the
    worker has stopped, so handlers can use what it opens. Its state is passed on.
    """
    if not isinstance(worker, AsyncWorker):
        raise invalid("worker", f"must be an AsyncWorker, not {type(worker).__name__}")

    @asynccontextmanager
    async def run(app: Any) -> AsyncIterator[Any]:
        async with within(app) if within else nullcontext() as state:
            await worker.start()
            try:
                yield state
            finally:
                # The worker has logged its failure, which must not skip the application's cleanup.
                with suppress(QueueBoxError):
                    await worker.stop()

    return run


def health(worker: AsyncWorker) -> Callable[[], Awaitable[JSONResponse]]:
    """Returns a FastAPI endpoint that answers 503 if the worker is stuck, failed or stopping.

    Without the server it answers 200, because the application can still enqueue through SQL.
    The body has the worker's `state` and the number of `running` handlers.
    """

    async def worker_health() -> JSONResponse:
        status = worker.status()
        body = {"state": status.state.value, "running": status.running}
        return JSONResponse(body, 200 if status.state in _SERVING else 503)

    return worker_health

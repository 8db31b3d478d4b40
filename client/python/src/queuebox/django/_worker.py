"""Runs Django tasks."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from inspect import iscoroutinefunction
from traceback import format_exception
from typing import Any

from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, close_old_connections, connections, reset_queries
from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from .. import Job, Reject, Snooze, Worker
from .._errors import describe
from ._backend import Call, QueueBoxBackend, known_tasks, task_error, update


@dataclass(frozen=True, slots=True, kw_only=True)
class JobContext(TaskContext):
    """What a task with `takes_context=True` receives. `job` has its cancellation and follow-ups."""

    job: Job[Any]


def complete(context: TaskContext, result: object = None) -> None:
    """Completes the running task when the enclosing `atomic()` block commits.

    Call it first in the outermost block. `result` replaces the task's return value. If another
    worker has taken the task, it raises ClaimLostError and the transaction cannot commit. It does
    nothing under another backend, such as the ImmediateBackend of a test.
    """
    if isinstance(context, JobContext):
        backend = context.task_result.task.get_backend()
        if not backend.database:
            raise ImproperlyConfigured(
                f'complete needs the option "database" in TASKS[{backend.alias!r}]'
            )
        result = _storable(result)
        connection = connections[backend.database]
        context.job.complete_in(connection, result)
        succeed = partial(_succeed, context.task_result, result)
        if connection.in_atomic_block:
            connection.on_commit(succeed)
        else:
            succeed()  # Django has no hook for a manual commit.


def create_worker(
    backend: QueueBoxBackend, queues: Iterable[str], stop_timeout: float = 30, **options: Any
) -> Worker:
    """Returns a worker for every known task. `options` are those of `Worker.handler`."""
    worker = Worker(backend.client, middleware=[_fresh_connections], stop_timeout=stop_timeout)
    for queue in queues:
        for name, task in known_tasks().items():
            # With using(queue_name=...), any task can be in any queue.
            handler = partial(_run, backend, task.using(queue_name=queue, backend=backend.alias))
            worker.handler(backend._queue(queue, name), **options)(handler)
    return worker


@contextmanager
def _fresh_connections(_: Job[Any]) -> Iterator[None]:
    _clean_connections()
    for connection in connections.all(initialized_only=True):
        # A persistent connection that broke while it was idle must not cost an attempt.
        if connection.connection is not None and not connection.is_usable():
            connection.close()
    try:
        yield
    finally:
        with suppress(Error):  # A task that has succeeded must not run again.
            _clean_connections()


def _clean_connections() -> None:
    for connection in connections.all(initialized_only=True):
        if connection.in_atomic_block:  # Django never reopens it if the block is not left.
            del connections[connection.alias]
            connection.close()
    reset_queries()
    close_old_connections()


def _run(backend: QueueBoxBackend, task: Task, job: Job[Call]) -> object:
    if job.priority != task.priority and abs(job.priority) <= 100:
        task = task.using(priority=job.priority)
    result = backend._result(
        task, job.idempotency_key or job.id, job.create_time.timestamp(), job.data
    )
    now = timezone.now()
    update(result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now)
    # Django counts attempts by this list, but the server does not return the earlier workers.
    result.worker_ids.extend([""] * (job.attempt - 1) + [backend.client._core.worker_id])
    task_started.send_robust(type(backend), task_result=result)
    context = [JobContext(task_result=result, job=job)] if task.takes_context else []
    call = partial(task.func, *context, *result.args, **result.kwargs)
    final = 0 < job.max_attempts <= job.attempt
    try:
        # async_to_sync runs the coroutine's ORM calls on this thread, whose connections are fresh.
        value = async_to_sync(_await)(job, call) if iscoroutinefunction(task.func) else call()
        if not job._in_transaction:
            job._completion(value := _storable(value))  # It refuses what Django lets pass: NaN.
            _succeed(result, value)
    except BaseException as error:
        released = isinstance(error, Snooze) or job.cancellation.cause in ("shutdown", "lost")
        rejected = isinstance(error, Reject) or error is job._invalid_follow_up
        final = rejected or (final and not released)
        result.errors.append(task_error(type(error), "".join(format_exception(error))))
        raise
    finally:
        # With `complete`, the commit decides, whether the task then returns or raises.
        if result.status == TaskResultStatus.RUNNING and final:
            update(result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
        elif result.status == TaskResultStatus.RUNNING:
            update(result, status=TaskResultStatus.READY)
        task_finished.send_robust(type(backend), task_result=result)
    return value


def _succeed(result: TaskResult, value: object) -> None:
    update(
        result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=value
    )


async def _await(job: Job[Any], call: Callable[[], Any]) -> object:
    """Runs a coroutine function until it ends or the job is cancelled."""
    loop, task = asyncio.get_running_loop(), asyncio.ensure_future(call())
    with job.cancellation._subscribe(lambda: loop.call_soon_threadsafe(task.cancel)):
        return await task


def _storable(value: object) -> object:
    try:
        return normalize_json(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise Reject("invalid_result", f"result cannot be encoded: {describe(error)}") from None

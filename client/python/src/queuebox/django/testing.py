"""Helpers for tests, in which the backend only records tasks, and a backend that runs them."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar, copy_context
from copy import copy
from dataclasses import dataclass
from itertools import islice
from typing import Any
from unittest.mock import patch

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.transaction import TransactionManagementError
from django.test import TestCase

from .. import Client, Job, QueueSettings, RetryPolicy
from .._handler import Unhandled
from ..testing import Action, HandlerRun, run_handler
from ._backend import Call, QueueBoxBackend, offline_client, recorded, update
from ._commits import AfterCommits, in_broken_transaction
from ._tasks_api import (
    TASK_REFRESH_ATTRS,
    Task,
    TaskResult,
    TaskResultStatus,
    signals,
    task_backends,
)
from ._worker import run_attempt, start_attempt

__all__ = ["EagerBackend", "capture_tasks", "run_task"]

# The server's default for a queue.
_DEFAULT_MAX_ATTEMPTS = 20

# The number and the checkpoint of each unfinished task's next attempt, by ID.
_next_attempts: dict[str, tuple[int, object]] = {}
# An attempt patches its client, so each thread has its own.
_thread = threading.local()


@dataclass
class _EagerRun:
    module_path: str
    # An async task runs on another thread than its attempt, but needs the same client.
    client: Client
    # What the latest of the task's own enqueues has raised.
    nested_error: BaseException | None = None


# The eager tasks that are running, each enqueued by the one before.
_runs: ContextVar[tuple[_EagerRun, ...]] = ContextVar("runs", default=())


@contextmanager
def capture_tasks() -> Iterator[list[TaskResult]]:
    """Yields a list. After the block, it has the tasks that were enqueued and not rolled back."""
    if not any(getattr(backend, "testing", False) for backend in task_backends.all()):
        raise RuntimeError(
            "capture_tasks needs a QueueBoxBackend under Django's test runner or pytest-django, "
            'or one whose option "testing" is True'
        )
    results: list[TaskResult] = []
    start = len(recorded)
    try:
        yield results
    finally:
        entries = islice(recorded.values(), start, None)
        results.extend(result for result, commits in entries if not commits.rolled_back())


def run_task(result: TaskResult) -> TaskResult:
    """Runs the next attempt of a captured task on this thread. Updates `result` and returns it.

    The attempt has the checkpoint of the one before. The task's on_commit hooks run too, even in a
    TestCase. As in a worker, an exception is logged and added to `errors`. The status is then
    READY, or FAILED at the limit of the task's retry policy or of its queue. That is the queue's
    `max_attempts` in the option "queues", or else 20.
    """
    backend = task_backends[result.backend]
    _run_once(backend, result, _queue_limit(backend, result.task))
    return result


class EagerBackend(QueueBoxBackend):
    """Runs each task during its enqueue, in the caller's thread and transaction.

    It is for tests and development: it needs no server, and keeps every result in memory. It takes
    the OPTIONS of QueueBoxBackend, but ignores "testing", "client" and timeouts.

    It ignores delays, and repeats a failed attempt at once, up to the limit of the task or its
    queue, or else 20. A task stays READY if it snoozes, or if it is enqueued with a delay while it
    is running. A task's on_commit hooks run when it ends. Its follow-ups, its progress and its
    enqueues through `client` are dropped.

    The enqueue raises a task's KeyboardInterrupt, SystemExit or RecursionError, an error that has
    broken the caller's transaction, and TypeError if the function does not accept the arguments. If
    the option "propagate" is True, it also raises the last error of a task that has FAILED. Such an
    error from a nested enqueue passes through the calling task, which is not repeated.
    """

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        options = {**params.get("OPTIONS", {}), "testing": True}
        self._propagate = options.pop("propagate", False)
        if not isinstance(self._propagate, bool):
            raise ImproperlyConfigured(f'TASKS[{alias!r}] must set "propagate" to True or False')
        super().__init__(alias, {**params, "OPTIONS": options})

    @property
    def client(self) -> Client:
        """This thread's client, which cannot reach a server."""
        runs = _runs.get()
        return runs[-1].client if runs else _thread_client()

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        result, options = self._prepare(task, args, kwargs)

        # Refuse what a real enqueue would refuse.
        self._shared_connection()
        queue = self._queue(task.queue_name, task.module_path)
        queue._request(Call(result.args, result.kwargs), options)

        recorded[result.id] = (result, AfterCommits([], lambda: None))
        signals.task_enqueued.send(type(self), task_result=result)

        # A task that schedules its own next run would never end.
        callers = _runs.get()
        if task.run_after and any(run.module_path == task.module_path for run in callers):
            return result

        try:
            copy_context().run(self._run, result)
        except BaseException as error:
            if callers:
                callers[-1].nested_error = error
            raise
        return result

    def _run(self, result: TaskResult) -> None:
        task = result.task
        current = _EagerRun(task.module_path, _thread_client())
        _runs.set((*_runs.get(), current))
        policy = self._policy(task.module_path) or RetryPolicy()
        limit = _queue_limit(self, task) or policy.max_attempts or _DEFAULT_MAX_ATTEMPTS

        for _ in range(limit):
            run, error = _run_once(self, result, limit)
            if error and error is current.nested_error:
                raise error  # Retries at each level of nested tasks would multiply.
            _raise_if_fatal(error)
            if run.outcome is not Action.RETRY or result.is_finished:
                break

        if self._propagate and result.status == TaskResultStatus.FAILED:
            raise error or RuntimeError(run.error)


def _thread_client() -> Client:
    if not hasattr(_thread, "client"):
        _thread.client = offline_client()
    client: Client = _thread.client
    return client


def _raise_if_fatal(error: BaseException | None) -> None:
    """Raises what the caller of an eager task must see, and another attempt cannot repair."""
    if isinstance(error, KeyboardInterrupt | SystemExit | RecursionError):
        raise error
    if isinstance(error, Unhandled):
        raise TypeError(str(error))
    if any(map(in_broken_transaction, connections.all(initialized_only=True))):
        raise error or TransactionManagementError("the task ended in a broken atomic() block")


def _queue_limit(backend: QueueBoxBackend, task: Task) -> int:
    """Returns the attempts that the task's queue allows. 0 is unlimited."""
    declared = backend._settings.get(task.queue_name, QueueSettings()).max_attempts
    return _DEFAULT_MAX_ATTEMPTS if declared is None else declared


def _run_once(
    backend: QueueBoxBackend, result: TaskResult, limit: int
) -> tuple[HandlerRun[Any], BaseException | None]:
    """Runs the next attempt and updates `result`. Also returns what the task raised."""
    raised: BaseException | None = None

    def handle(job: Job[Call]) -> object:
        nonlocal raised
        attempt = start_attempt(backend, result.task, job, backend.client._core.worker_id)
        attempt.errors.extend(result.errors)
        try:
            return run_attempt(backend, attempt, job, _running_commit_hooks)
        except BaseException as error:
            raised = error
            raise
        finally:
            update(result, **{name: getattr(attempt, name) for name in TASK_REFRESH_ATTRS})

    number, checkpoint = _next_attempts.pop(result.id, (result.attempts + 1, None))
    run = copy_context().run(
        run_handler,
        backend._queue(result.task.queue_name, result.task.module_path),
        handle,
        Call(result.args, result.kwargs),
        attempt=number,
        checkpoint=checkpoint,
        retry=backend._policy(result.task.module_path),
        max_attempts=limit,
        idempotency_key=result.id,
        priority=int(result.task.priority),
    )

    if not result.is_finished:
        counted = run.outcome is not Action.RELEASE  # A snooze uses no attempt.
        _next_attempts[result.id] = (number + 1 if counted else number, run.checkpoint)
    return run, raised


@contextmanager
def _running_commit_hooks() -> Iterator[None]:
    """Runs the hooks that the block adds to the caller's transactions, without their commit."""
    starts = {c: len(c.run_on_commit) for c in connections.all(initialized_only=True)}
    try:
        with ExitStack() as stack:
            for connection in starts:
                capture = TestCase.captureOnCommitCallbacks(using=connection.alias, execute=True)
                stack.enter_context(capture)

                # A worker would not be in these blocks. Threads share the block of a decorator.
                blocks = [copy(block) for block in connection.atomic_blocks]
                for block in blocks:
                    block._from_testcase = True
                stack.enter_context(patch.object(connection, "atomic_blocks", blocks))
            yield
    finally:
        for connection, start in starts.items():
            del connection.run_on_commit[start:]  # They would run again with the caller's hooks.

"""Helpers for tests. In a test, the backend records tasks and sends nothing."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import copy_context
from itertools import islice
from unittest.mock import patch

from django.db import connections
from django.test import TestCase

from .. import Job
from ..testing import run_handler
from ._backend import Call, recorded, update
from ._tasks_api import TASK_REFRESH_ATTRS, TaskResult, task_backends
from ._worker import run_attempt, start_attempt

__all__ = ["capture_tasks", "run_task"]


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

    The task's on_commit hooks run too, even in a TestCase. As in a worker, an exception is logged
    and added to `errors`, and the status is then READY, or FAILED if the task's retry policy allows
    no other attempt.
    """
    backend = task_backends[result.backend]

    def handle(job: Job[Call]) -> object:
        attempt = start_attempt(backend, result.task, job, backend.client._core.worker_id)
        attempt.errors.extend(result.errors)
        try:
            return run_attempt(backend, attempt, job, _running_commit_hooks)
        finally:
            update(result, **{name: getattr(attempt, name) for name in TASK_REFRESH_ATTRS})

    copy_context().run(
        run_handler,
        backend._queue(result.task.queue_name, result.task.module_path),
        handle,
        Call(result.args, result.kwargs),
        attempt=result.attempts + 1,
        retry=backend._policy(result.task.module_path),
        idempotency_key=result.id,
        priority=int(result.task.priority),
    )
    return result


@contextmanager
def _running_commit_hooks() -> Iterator[None]:
    """Runs the hooks that the block adds to the transactions of a TestCase, which never commit."""
    starts = {c: len(c.run_on_commit) for c in connections.all(initialized_only=True)}
    try:
        with ExitStack() as stack:
            for connection in starts:
                capture = TestCase.captureOnCommitCallbacks(using=connection.alias, execute=True)
                stack.enter_context(capture)
                for block in connection.atomic_blocks:  # A worker would not be in any of them.
                    stack.enter_context(patch.object(block, "_from_testcase", True))
            yield
    finally:
        for connection, start in starts.items():
            del connection.run_on_commit[start:]  # An enclosing capture would run them again.

"""Runs Django tasks."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from inspect import iscoroutinefunction, signature, unwrap
from time import monotonic
from traceback import format_exception, walk_tb
from typing import Any

from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, close_old_connections, connections, reset_queries
from django.utils import timezone

from .. import Cause, ClaimLostError, Job, QueueBoxError, Reject, Snooze, Worker
from .._claim import Outcome
from .._codecs import encode_result
from .._enums import Action
from .._errors import invalid
from .._handler import Unhandled, refuse_unrun_work
from .._transactions import _AUTOCOMMIT, _SAVEPOINT
from .._values import ANY_TASK
from ._backend import RETURN_VALUES, Call, Dropped, QueueBoxBackend, known_tasks, task_error, update
from ._commits import is_manual
from ._tasks_api import (
    Task,
    TaskContext,
    TaskResult,
    TaskResultStatus,
    normalize_json,
    signals,
    task_backends,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class JobContext(TaskContext):
    """What a task with `takes_context=True` receives. `job` has its cancellation and follow-ups."""

    job: Job[Any]


def complete(context: TaskContext, result: object = None) -> None:
    """Completes the running task when the enclosing `atomic()` block commits.

    Call it first in the outermost block. `result` replaces the task's return value. If another
    worker has taken the task, it raises ClaimLostError and the transaction cannot commit. It does
    nothing under another backend, such as Django's ImmediateBackend.
    """
    if isinstance(context, JobContext):
        backend = context.task_result.task.get_backend()
        if not backend.database:
            raise ImproperlyConfigured(
                f'complete needs the option "database" in TASKS[{backend.alias!r}]'
            )

        connection = connections[backend.database]
        if backend.testing:
            _require_outermost_transaction(connection)
        context.job.complete_in(connection, result)

        succeed = partial(_succeed, context.task_result, normalize_json(result))
        if connection.in_atomic_block:
            connection.on_commit(succeed)
        else:
            succeed()  # Django has no hook for a manual commit.


def _require_outermost_transaction(connection: Any) -> None:
    """Refuses in a test, which runs no statement, what a worker would refuse."""
    blocks = [block for block in connection.atomic_blocks if not block._from_testcase]
    if not is_manual(connection):
        if not blocks:
            raise invalid("connection", _AUTOCOMMIT)
        del blocks[0]  # It is the transaction.
    if any(block.savepoint for block in blocks):
        raise invalid("connection", _SAVEPOINT)


def create_worker(
    backend: QueueBoxBackend,
    queues: Iterable[str],
    stop_timeout: float = 30,
    timeout: float = 1800,
    **options: Any,
) -> Worker:
    """Returns a worker for every known task. `options` are those of `Worker.handler`."""
    configured = backend._policies.keys() | backend._timeouts.keys()
    if unknown := configured - known_tasks().keys() - {ANY_TASK}:
        raise ImproperlyConfigured(
            f'the option "tasks" of TASKS[{backend.alias!r}] has the unknown tasks {unknown}; '
            "use the module path of a function that has @task"
        )

    worker = Worker(backend.client, middleware=[_fresh_connections], stop_timeout=stop_timeout)
    for queue in queues:
        for name in known_tasks():
            # With using(queue_name=...), any task can be in any queue.
            handler = _TaskHandler(backend.alias, queue, name, backend.client._core.worker_id)
            own = {"retry": backend._policy(name), "timeout": backend._timeout(name, timeout)}
            worker.handler(backend._queue(queue, name), **own, **options)(handler)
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


class _TaskHandler:
    """Runs one task of one queue. Only its names are pickled for a process."""

    def __init__(self, alias: str, queue: str, name: str, worker_id: str) -> None:
        self._names = (alias, queue, name, worker_id)
        self._backend = task_backends[alias]
        self._task = known_tasks()[name].using(queue_name=queue, backend=alias)
        self._worker_id = worker_id

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self._names

    def __call__(self, job: Job[Call]) -> object:
        result = start_attempt(self._backend, self._task, job, self._worker_id)
        return run_attempt(self._backend, result, job)


def announce_kill(backend: QueueBoxBackend, job: Job[Call], outcome: Outcome) -> None:
    """Sends task_finished for an attempt whose process has timed out or crashed."""
    assert job._lease
    claim, _ = job._lease
    if claim.detached:  # Only the database knows whether `complete` has committed.
        return

    task = known_tasks()[job.task].using(queue_name=job.queue, backend=backend.alias)
    result = start_attempt(backend, task, job, backend.client._core.worker_id)
    if claim.began_at is not None:
        started = result.started_at - timedelta(seconds=monotonic() - claim.began_at)
        update(result, started_at=started, last_attempted_at=started)

    kind = TimeoutError if outcome.error_type == "timeout" else ChildProcessError
    result.errors.append(task_error(kind, outcome.error))
    _fail(result, _ends_with_failure(job, outcome))
    with _fresh_connections(job):
        signals.task_finished.send_robust(type(backend), task_result=result)


def start_attempt(
    backend: QueueBoxBackend, task: Task, job: Job[Call], worker_id: str
) -> TaskResult:
    """Returns the result that describes the job while it runs."""
    if job.priority != task.priority and abs(job.priority) <= 100:
        task = task.using(priority=job.priority)
    result = backend._result(
        task, job.idempotency_key or job.id, job.create_time.timestamp(), job.data
    )
    now = timezone.now()
    update(result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now)
    # Django counts attempts by this list, but the server does not return the earlier workers.
    result.worker_ids.extend([""] * (job.attempt - 1) + [worker_id])
    return result


def run_attempt(
    backend: QueueBoxBackend,
    result: TaskResult,
    job: Job[Call],
    around: Callable[[], AbstractContextManager[None]] = nullcontext,
) -> object:
    """Runs the task's function inside `around`, updates `result` and sends Django's signals."""
    signals.task_started.send_robust(type(backend), task_result=result)

    try:
        with around():
            value = _call(result, job)
        refuse_unrun_work(value)
    except BaseException as error:
        if not _note_discarded(result, job):
            _note_exception(result, job, error)
        raise
    else:
        if not _note_discarded(result, job):
            _note_return(result, job, value)
    finally:
        signals.task_finished.send_robust(type(backend), task_result=result)
    return value


def _note_discarded(result: TaskResult, job: Job[Call]) -> bool:
    """Reports whether the worker will discard the task's outcome, and if so notes the cause."""
    if job._lost or job.cancellation.cause is Cause.LOST:
        error = task_error(ClaimLostError, "the claim is lost: its lease expired or was revoked")
        final = _ends_with_failure(job)
    elif timeout := job._timed_out:
        error = task_error(TimeoutError, timeout.error)
        final = _ends_with_failure(job, timeout)
    elif job._released:
        error = task_error(ClaimLostError, "the worker has stopped, and has released the task")
        final = job.cancellation.cause is Cause.CANCELLED
    else:
        return False

    if result.status == TaskResultStatus.RUNNING:  # Otherwise `complete` has committed.
        result.errors.append(error)
    _fail(result, final)
    return True


def _note_exception(result: TaskResult, job: Job[Call], error: BaseException) -> None:
    result.errors.append(task_error(type(error), "".join(format_exception(error))))

    released = job.cancellation.cause is Cause.SHUTDOWN or isinstance(error, Snooze | Unhandled)
    rejected = isinstance(error, Reject) or error is job._invalid_follow_up
    cancelled = job.cancellation.cause is Cause.CANCELLED
    exhausted = 0 < job.max_attempts <= job.attempt
    _fail(result, final=rejected or cancelled or (exhausted and not released))


def _note_return(result: TaskResult, job: Job[Call], value: object) -> None:
    if not job._in_transaction:
        _succeed(result, _as_stored(value))
    elif job.cancellation.cause:  # The task's retry policy no longer applies.
        _fail(result, _ends_with_failure(job))
    else:
        _fail(result, final=0 < job.max_attempts <= job.attempt)


def _ends_with_failure(job: Job[Call], sent: Outcome | None = None) -> bool:
    """Reports whether no attempt follows a failure, given the settlement that reported it."""
    dead_lettered = sent is not None and sent.action is Action.DEAD_LETTER
    cancelled = job.cancellation.cause is Cause.CANCELLED
    return dead_lettered or cancelled or 0 < job._message.max_attempts <= job.attempt


def _fail(result: TaskResult, final: bool) -> None:
    # With `complete`, the commit decides, whether the task then returns or raises.
    if result.status != TaskResultStatus.RUNNING:
        return

    if final:
        update(result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
    else:
        update(result, status=TaskResultStatus.READY)


def _call(result: TaskResult, job: Job[Call]) -> object:
    task = result.task
    context = [JobContext(task_result=result, job=job)] if task.takes_context else []
    call = partial(task.func, *context, *result.args, **result.kwargs)
    try:
        # async_to_sync runs the coroutine's ORM calls on this thread, whose connections are fresh.
        return async_to_sync(_await)(job, call) if iscoroutinefunction(task.func) else call()
    except TypeError as error:
        # Another release may have enqueued the call, and its workers can run it.
        if _refused_arguments(call, error):
            text = f'task "{task.module_path}" does not accept its arguments: {error}'
            raise Unhandled(text) from None
        raise


def _refused_arguments(call: partial[Any], error: TypeError) -> bool:
    """Reports whether the error came from the function's signature."""
    # The signature alone does not tell, because a decorator can add or remove arguments.
    body = getattr(unwrap(call.func), "__code__", None)
    if any(frame.f_code is body for frame, _ in walk_tb(error.__traceback__)):
        return False
    try:
        signature(call.func).bind(*call.args, **call.keywords)
    except TypeError:
        return True
    return False


def _succeed(result: TaskResult, value: object) -> None:
    update(
        result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=value
    )


async def _await(job: Job[Any], call: Callable[[], Any]) -> object:
    """Runs a coroutine function until it ends or the job is cancelled."""
    loop, task = asyncio.get_running_loop(), asyncio.ensure_future(call())
    with job.cancellation._subscribe(lambda: loop.call_soon_threadsafe(task.cancel)):
        return await task


def _as_stored(value: object) -> object:
    try:
        encode_result(RETURN_VALUES, value)
    except QueueBoxError as error:
        return Dropped(str(error))
    return normalize_json(value)

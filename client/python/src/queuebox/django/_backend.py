"""Enqueues Django tasks as named tasks, and reads their results."""

import builtins
import re
import sys
import threading
from collections.abc import Mapping
from copy import copy
from dataclasses import dataclass, field
from datetime import datetime, timezone
from functools import cache
from hashlib import sha256
from itertools import product
from types import ModuleType
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.transaction import TransactionManagementError
from django.utils.asyncio import async_unsafe
from django.utils.module_loading import autodiscover_modules
from django.utils.timezone import get_default_timezone, is_naive, make_aware, make_naive

from .. import (
    Client,
    EnqueueOptions,
    JsonCodec,
    MessageState,
    Queue,
    QueueBoxError,
    QueueSettings,
    RetryPolicy,
)
from .._arguments import new_key, seconds
from .._errors import unusable
from .._offline import accepting_setup
from .._values import ANY_TASK
from ._commits import AfterCommits, in_atomic, in_manual_transaction, is_manual
from ._tasks_api import (
    BaseTaskBackend,
    Task,
    TaskError,
    TaskResult,
    TaskResultDoesNotExist,
    TaskResultStatus,
    normalize_json,
    signals,
)

_OPTIONS = ("client", "database", "queues", "tasks", "testing")
_STATUSES = {
    MessageState.PENDING: TaskResultStatus.READY,
    MessageState.PROCESSING: TaskResultStatus.RUNNING,
    MessageState.COMPLETED: TaskResultStatus.SUCCESSFUL,
    MessageState.DEAD: TaskResultStatus.FAILED,
    MessageState.CANCELLED: TaskResultStatus.FAILED,
}

# Django creates a backend for each thread and request, so what they share is kept here.
_tasks: dict[str, Task] = {}
_clients: list[tuple[dict[str, Any], Client]] = []
_clients_lock = threading.Lock()
# The tasks that tests have enqueued, by ID.
recorded: dict[str, tuple[TaskResult, AfterCommits]] = {}
# No server listens on this port.
_TEST_CLIENT: dict[str, Any] = {"address": "127.0.0.1:1", "timeout": 1}


@dataclass
class Call:
    """The payload of a task."""

    args: list[Any] = field(default_factory=list)
    kwargs: dict[str, Any] = field(default_factory=dict)


class _CallCodec(JsonCodec[Call]):
    """Reads an empty payload, which is a schedule's default, as a call without arguments."""

    def decode(self, payload: bytes) -> Call:
        return super().decode(payload or b"{}")


class _ReturnValueCodec(JsonCodec[Any]):
    """Accepts the return values that Django's own backends accept."""

    def encode(self, value: Any) -> bytes:
        return super().encode(normalize_json(value))


_CALLS = _CallCodec(Call)
RETURN_VALUES = _ReturnValueCodec()


@dataclass(frozen=True)
class Dropped:
    """Takes the place of a return value that could not be stored."""

    reason: str


class Result(TaskResult):
    """A TaskResult that does not report a dropped return value as None."""

    __slots__ = ()

    @property
    def return_value(self) -> Any:
        value = super().return_value
        if isinstance(value, Dropped):
            raise ValueError(f"Task succeeded, but its return value was dropped: {value.reason}")
        return value


class QueueBoxBackend(BaseTaskBackend):
    """A django.tasks backend. All of its OPTIONS are optional:

    - "database": the alias of the database that QueueBox shares. Every enqueue is then a statement
      on its connection, and needs no server. Without it, an enqueue is sent after the commit.
    - "queues": for each queue's name, the arguments of the QueueSettings to declare.
    - "tasks": for each task's module path, the arguments of its RetryPolicy, and its "timeout" in
      seconds or None. The entry "*" is for the tasks that have no policy, or no timeout.
    - "client": the arguments of Client.
    - "testing": whether it only records tasks, for queuebox.django.testing. By default, it does so
      under Django's test runner and pytest-django.
    """

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        where = f"TASKS[{alias!r}]"
        if not self.queues:
            raise ImproperlyConfigured(f"{where} must list its QUEUES")
        if unknown := self.options.keys() - _OPTIONS:
            raise ImproperlyConfigured(f"{where} has the options {unknown}; use any of {_OPTIONS}")

        self.database: str | None = self.options.get("database")
        if self.database is not None and self.database not in connections:
            raise ImproperlyConfigured(f"{where} names {self.database!r}, which DATABASES lacks")
        if not isinstance(self.options.get("testing", False), bool):  # The text "false" is true.
            raise ImproperlyConfigured(f'{where} must set "testing" to True or False')

        declared = self.options.get("queues", {})
        if unknown := declared.keys() - self.queues:
            raise ImproperlyConfigured(f"{where} has settings for {unknown}, which QUEUES lacks")
        try:
            self._settings = {name: QueueSettings(**values) for name, values in declared.items()}
        except TypeError as error:
            raise ImproperlyConfigured(f"{where} has invalid queue settings: {error}") from None

        self._policies, self._timeouts = _task_options(where, self.options.get("tasks", {}))

    @property
    def testing(self) -> bool:
        """Whether tasks are only recorded."""
        return bool(self.options.get("testing", _under_test()))

    @property
    def client(self) -> Client:
        """The client, which all threads share. In a test, it cannot reach a server."""
        options = _TEST_CLIENT if self.testing else self.options.get("client", {})
        with _clients_lock:
            client = next((c for known, c in _clients if known == options), None)
            if not client:
                client = offline_client() if options is _TEST_CLIENT else Client(**options)
                _clients.append((options, client))
            return client

    def validate_task(self, task: Task) -> None:
        super().validate_task(task)
        # Every @task passes here, and so does each of its copies. Nothing else may run.
        if getattr(_tasks.get(task.module_path), "func", None) is not task.func:
            _tasks[task.module_path] = task

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        result, options = self._prepare(task, args, kwargs)
        queue = self._queue(task.queue_name, task.module_path)
        call = Call(result.args, result.kwargs)
        shared = self._shared_connection()
        testing = self.testing

        def store() -> None:
            if testing:
                queue._request(call, options)  # It refuses what an enqueue would refuse.
            elif shared:
                queue.enqueue_in(shared, call, **options)
            else:
                queue.enqueue(call, **options)

        def announce() -> None:
            signals.task_enqueued.send(type(self), task_result=result)

        def store_and_announce() -> None:
            store()
            announce()

        if shared and (in_atomic(shared) or is_manual(shared)):
            store()
            commits = AfterCommits([shared], announce)
        else:
            others = _other_transactions()
            if others:
                queue._request(call, options)  # An invalid call must fail before the commit.
            commits = AfterCommits(others, store_and_announce)

        if testing:
            recorded[result.id] = (result, commits)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Reads a task's status, attempts, times, return value and last error, but no arguments."""
        if self.testing:
            return _recorded_result(result_id)

        match = re.fullmatch("[0-9a-f]{30}-(.*)", str(result_id))
        tasks = known_tasks()
        pair = match and next(
            (p for p in product(self.queues, tasks) if _digest(*p) == match[1]), None
        )
        if not match or not pair:
            raise TaskResultDoesNotExist(result_id)

        try:
            message = self._queue(*pair).state(idempotency_key=result_id)
        except QueueBoxError as error:
            if error.code == "NOT_FOUND":
                raise TaskResultDoesNotExist(result_id) from error
            raise

        task = tasks[pair[1]].using(queue_name=pair[0], backend=self.alias)
        result = self._result(task, result_id, _enqueued(result_id), Call())
        update(
            result,
            status=_STATUSES[message.state],
            started_at=_local(message.claim_time),
            last_attempted_at=_local(message.claim_time),
            finished_at=_local(message.finish_time),
            # Django counts attempts by this list, but the server does not return the workers.
            worker_ids=[""] * message.attempt,
            _return_value=message.result,
        )

        text = message.last_error
        if message.state is MessageState.DEAD:
            text = text or message.reason_code or message.dead_reason or message.state.value
        if text:
            result.errors.append(task_error(_exception_class(text), text))
        if message.state is MessageState.CANCELLED:  # An attempt's error is not why it ended.
            result.errors.append(task_error(Exception, message.state.value))
        if message.state is MessageState.COMPLETED and message.reason_code == "result_dropped":
            update(result, _return_value=Dropped(text))
        return result

    def _prepare(self, task: Task, args: Any, kwargs: Any) -> tuple[TaskResult, EnqueueOptions]:
        """Returns the result of a new call, and the options of its message."""
        self.validate_task(task)
        # Django limits an ID to 63 characters.
        result_id = f"{new_key('')}-{_digest(task.queue_name, task.module_path)}"
        result = self._result(task, result_id, _enqueued(result_id), Call(args, kwargs))

        run_after = task.run_after
        if run_after and is_naive(run_after):
            run_after = make_aware(run_after, get_default_timezone())
        return result, EnqueueOptions(
            idempotency_key=result.id, priority=int(task.priority), available_time=run_after
        )

    def _shared_connection(self) -> Any:
        """Returns the connection, if any. Like a query, it fails on an event loop, in tests too."""
        if not self.database:
            return None
        text = "An enqueue uses the shared database, so async code must await aenqueue() instead."
        return async_unsafe(text)(connections.__getitem__)(self.database)

    def _queue(self, name: str, task: str) -> Queue[Call, Any]:
        declared = None if self.testing else self._settings.get(name)
        return self.client.queue(name, settings=declared).task(task, _CALLS, RETURN_VALUES)

    def _policy(self, task: str) -> RetryPolicy | None:
        return self._policies.get(task, self._policies.get(ANY_TASK))

    def _timeout(self, task: str, default: float) -> Any:
        return self._timeouts.get(task, self._timeouts.get(ANY_TASK, default))

    def _result(self, task: Task, result_id: str, enqueued: float, call: Call) -> TaskResult:
        return Result(
            task=task,
            id=result_id,
            status=TaskResultStatus.READY,
            enqueued_at=_local(datetime.fromtimestamp(enqueued, timezone.utc)),
            started_at=None,
            finished_at=None,
            last_attempted_at=None,
            args=call.args,
            kwargs=call.kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )


def _task_options(where: str, tasks: object) -> tuple[dict[str, RetryPolicy], dict[str, Any]]:
    """Returns the retry policies and the timeouts, by module path."""
    if not isinstance(tasks, Mapping):
        raise ImproperlyConfigured(f'{where} must set "tasks" to a dict with module paths as keys')

    policies, timeouts = {}, {}
    for path, entry in tasks.items():
        try:
            policy = {**entry}
            if "timeout" in policy:
                timeouts[path] = policy.pop("timeout")
            if timeouts.get(path) is not None:
                seconds("timeout", timeouts[path], positive=True)

            if policy or path not in timeouts:  # A timeout alone keeps the policy of "*".
                policies[path] = RetryPolicy(**policy)
        except (TypeError, QueueBoxError) as error:
            problem = f"has an invalid entry for task {path!r}: {error}"
            raise ImproperlyConfigured(f"{where} {problem}") from None
    return policies, timeouts


def offline_client() -> Client:
    """Returns a client that accepts declarations and schedules, and refuses other calls."""

    async def send(*_: object, **__: object) -> None:
        raise unusable(
            "the task backend has no server in a test, or as EagerBackend; capture enqueues with "
            'queuebox.testing.record_enqueues, or use QueueBoxBackend with "testing": False'
        )

    client = Client(**_TEST_CLIENT)
    transport = client._core.transport
    transport.call = accepting_setup(transport.call)  # type: ignore[method-assign]
    transport.send = send  # type: ignore[method-assign]
    return client


def _under_test() -> bool:
    """Reports whether a test runner has set up Django's test environment."""
    # A shell or script may set it up just to use the test client, and then writes real rows.
    if "django.test.runner" not in sys.modules and "pytest" not in sys.modules:
        return False
    # mail.outbox does not tell, because the locmem email backend creates it outside tests too.
    utils = sys.modules.get("django.test.utils")
    return hasattr(getattr(utils, "_TestState", None), "saved_data")


def known_tasks() -> dict[str, Task]:
    """Returns the tasks by name, after importing the `tasks` module of each installed app."""
    _discover()
    return dict(_tasks)


def update(result: TaskResult, **values: object) -> None:
    for name, value in values.items():
        object.__setattr__(result, name, value)  # The class is frozen, except for backends.


def task_error(kind: type[BaseException], text: str) -> TaskError:
    return TaskError(exception_class_path=f"{kind.__module__}.{kind.__qualname__}", traceback=text)


@cache
def _discover() -> None:
    autodiscover_modules("tasks")
    # A task of another backend can be enqueued here with using(backend=...).
    for module in list(sys.modules.values()):
        if issubclass(type(module), ModuleType):
            for value in list(object.__getattribute__(module, "__dict__").values()):
                if issubclass(type(value), Task):  # isinstance would evaluate lazy objects.
                    _tasks.setdefault(value.module_path, value)


@cache
def _digest(queue: str, task: str) -> str:
    """Identifies a queue and task in a result's ID, because the server returns neither."""
    return sha256(f"{queue}\0{task}".encode()).hexdigest()[:16]


def _other_transactions() -> list[Any]:
    """Returns the connections whose commits an enqueue must wait for."""
    used = connections.all(initialized_only=True)
    for connection in used:
        if in_manual_transaction(connection):
            raise TransactionManagementError(
                f"a task cannot wait for the manual commit of database {connection.alias!r}; "
                "enqueue it after you turn autocommit back on, or use atomic() instead"
            )
    return [connection for connection in used if in_atomic(connection)]


def _recorded_result(result_id: str) -> TaskResult:
    result, commits = recorded.get(result_id, (None, None))
    if not commits or commits.rolled_back():
        raise TaskResultDoesNotExist(result_id)
    return copy(result)


def _local(time: datetime | None) -> datetime | None:
    if time is None or settings.USE_TZ:
        return time
    naive: datetime = make_naive(time)
    return naive


def _enqueued(result_id: str) -> float:
    """Returns the Unix time that starts a result's ID."""
    return int(result_id[:14], 16) / 1e6


def _exception_class(text: str) -> type[BaseException]:
    """Finds the loaded class whose name starts an error text. If in doubt, it is Exception."""
    name, classes = re.split("[:\n]", text)[0], [BaseException]
    for kind in classes:  # The loop also visits the classes that it appends.
        classes += type.__subclasses__(kind)
    found = {c for c in classes if c.__name__ == name == c.__qualname__}
    if getattr(builtins, name, None) in found:
        found = {getattr(builtins, name)}
    return found.pop() if len(found) == 1 else Exception

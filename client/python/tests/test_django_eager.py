"""EagerBackend and run_task, on PostgreSQL and without a server."""

import importlib
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, nullcontext, suppress
from datetime import timedelta
from functools import partial

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.core.management import CommandError, call_command
from django.db import DataError, connections, transaction
from django.test import override_settings
from django.utils import timezone
from test_django import documented
from test_transactions import django_settings, new_database, query

from queuebox import QueueBoxError, Reject, RetryAfter, Snooze
from queuebox.django import complete
from queuebox.django._tasks_api import signals, task_backends
from queuebox.django.testing import capture_tasks, run_task

EAGER = "queuebox.django.testing.EagerBackend"


@pytest.fixture(scope="module")
def url():
    with new_database("postgres", None) as url:
        query(url, "CREATE TABLE t (v TEXT)")
        yield url


@pytest.fixture
def configure(url, monkeypatch):
    """Yields a function that sets the backend and its options."""
    databases = connections.configure_settings({"default": django_settings(url)})
    monkeypatch.setattr(connections, "settings", databases)
    connections["default"] = connections.create_connection("default")
    query(url, "DELETE FROM t")

    with ExitStack() as stack:

        def configure(backend=EAGER, **options):
            default = {"BACKEND": backend, "OPTIONS": {"database": "default"} | options}
            tasks = {"default": default, "immediate": {"BACKEND": EAGER}}
            stack.enter_context(override_settings(TASKS=tasks))

        stack.enter_context(closing(connections["default"]))
        stack.enter_context(override_settings(INSTALLED_APPS=["queuebox.django", "shop"]))
        configure()
        yield configure


@pytest.fixture
def tasks(configure):
    return importlib.import_module("shop.tasks")


@pytest.fixture
def as_task(tasks, monkeypatch):
    """Returns a decorator that makes a function the body of the task `follow`."""

    def as_task(function):
        monkeypatch.setattr(tasks.follow.func, "script", function, raising=False)
        return tasks.follow

    return as_task


@pytest.fixture
def raising(as_task):
    """Returns a function that makes a task that always raises an error, and a list of its runs."""

    def raising(error):
        runs = []

        def run(context):
            runs.append(context.attempt)
            raise error

        return as_task(run), runs

    return raising


def tomorrow():
    return timezone.now() + timedelta(days=1)


def test_task_runs_at_once_in_the_thread_and_transaction_of_its_caller(tasks, as_task, url):
    @as_task
    def count(context):
        tasks.sql("INSERT INTO t VALUES ('task')")
        return [threading.get_ident(), tasks.sql("SELECT count(*) FROM t")]

    with transaction.atomic(), capture_tasks() as captured:
        tasks.sql("INSERT INTO t VALUES ('caller')")
        result = count.using(run_after=tomorrow()).enqueue()
        assert result.return_value == [threading.get_ident(), 2]
        transaction.set_rollback(True)

    assert query(url, "SELECT v FROM t") == []
    assert captured == [result] == [count.get_result(result.id)]


def test_documented_setting_selects_the_backend():
    settings = {"TASKS": {"default": {}}}
    exec(documented('TASKS["default"]["BACKEND"]'), settings)
    assert settings["TASKS"] == {"default": {"BACKEND": EAGER}}


def test_options_of_the_real_backend_are_accepted(configure, tasks):
    configure(testing=False, client={"address": "elsewhere"}, tasks={"*": {"timeout": 1}})
    assert tasks.add.enqueue(1, b=2).return_value == 3
    with pytest.raises(QueueBoxError, match="has no server"):
        task_backends["default"].client.queue("default").stats()


@pytest.mark.parametrize("options", [{"propagate": "false"}, {"propogate": True}])
def test_invalid_option_is_refused(configure, options):
    configure(**options)
    with pytest.raises(ImproperlyConfigured, match=next(iter(options))):
        task_backends["default"]


def test_enqueue_refuses_what_the_real_backend_refuses(tasks):
    async def enqueue():
        tasks.add.enqueue(1)

    with capture_tasks() as captured:
        with pytest.raises(QueueBoxError):
            tasks.add.enqueue(float("nan"))
        with pytest.raises(SynchronousOnlyOperation):
            async_to_sync(enqueue)()
    assert captured == []


@pytest.mark.parametrize(
    ("of_queue", "of_task", "expected"),
    [(None, None, 20), (2, None, 2), (5, 3, 3), (None, 30, 20), (0, 30, 30), (0, None, 20)],
)
def test_failing_task_stops_at_its_limit(configure, raising, of_queue, of_task, expected):
    policy = {"max_attempts": of_task, "min_backoff": 3600}
    configure(queues={"default": {"max_attempts": of_queue}}, tasks={"*": policy})
    task, runs = raising(KeyError())
    result = task.enqueue()
    assert runs == list(range(1, expected + 1))
    assert (result.status, result.attempts, len(result.errors)) == ("FAILED", expected, expected)


@pytest.mark.parametrize(("error", "status"), [(Snooze(0), "READY"), (Reject("no"), "FAILED")])
def test_task_that_snoozes_or_rejects_runs_once(raising, error, status):
    task, runs = raising(error)
    assert (task.enqueue().status, runs) == (status, [1])


def test_retry_has_the_checkpoint(as_task):
    @as_task
    def resume(context):
        if context.attempt == 1:
            context.job.save_checkpoint({"page": 3})
        if context.attempt < 3:
            raise RetryAfter(3600)
        return context.job.load_checkpoint()

    assert resume.enqueue().return_value == {"page": 3}


def test_signals_follow_each_attempt(tasks):
    statuses = []

    def receive(task_result, **_):
        statuses.append(task_result.status)

    for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
        signal.connect(receive)  # The reference is weak.
    with transaction.atomic():
        tasks.succeed_at.enqueue(2)
    assert statuses == ["READY", "RUNNING", "READY", "RUNNING", "SUCCESSFUL"]


def test_wrong_arguments_raise_at_once(tasks):
    with pytest.raises(TypeError, match=r'"shop\.tasks\.add" does not accept its arguments'):
        tasks.add.enqueue(c=1)
    assert tasks.add.enqueue(1, "2").status == "FAILED"  # This TypeError is the task's own.


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit])
def test_interrupt_raises_at_once(raising, kind):
    task, runs = raising(kind())
    with pytest.raises(kind):
        task.enqueue()
    assert runs == [1]


@pytest.mark.parametrize("guard", [nullcontext, transaction.mark_for_rollback_on_error])
def test_error_that_breaks_the_transaction_of_the_caller_raises_at_once(tasks, as_task, guard):
    runs = []

    @as_task
    def divide(context):
        runs.append(context.attempt)
        with guard():  # The ORM's writes have it, and its queries do not.
            tasks.sql("SELECT 1 / 0")

    with pytest.raises(DataError), transaction.atomic():
        divide.enqueue()
    assert runs == [1]
    assert divide.enqueue().attempts == 20


def test_database_error_in_a_block_of_the_task_is_retried(tasks, as_task):
    @as_task
    def divide(context):
        with transaction.atomic():
            return tasks.sql(f"SELECT 6 / {context.attempt - 1}")

    with transaction.atomic():
        assert divide.enqueue().return_value == 6


def test_task_cannot_hide_that_it_broke_the_transaction(tasks, as_task):
    @as_task
    def divide(context):
        with suppress(DataError):
            tasks.sql("SELECT 1 / 0")

    with pytest.raises(transaction.TransactionManagementError), transaction.atomic():
        divide.enqueue()


def test_propagate_raises_the_last_error_of_a_failed_task(configure, tasks, as_task, raising):
    configure(propagate=True, queues={"default": {"max_attempts": 3}})

    @as_task
    def fail(context):
        raise ValueError(f"attempt {context.attempt}")

    with pytest.raises(ValueError, match="attempt 3"):
        fail.enqueue()
    with pytest.raises(RuntimeError, match="without committing"):
        tasks.roll_back_and_return.enqueue()
    assert tasks.succeed_at.enqueue(3).status == "SUCCESSFUL"
    assert raising(Snooze(0))[0].enqueue().status == "READY"


def test_task_runs_the_task_that_it_enqueues(tasks, as_task):
    @as_task
    def outer(context):
        return tasks.add.using(run_after=tomorrow()).enqueue(1, 2).return_value

    assert outer.enqueue().return_value == 3


def test_nested_error_does_not_repeat_the_calling_task(configure, tasks, as_task):
    configure(propagate=True)
    runs = []

    @as_task
    def outer(context):
        runs.append(context.attempt)
        tasks.succeed_at.enqueue(21)

    with pytest.raises(KeyError, match="too early"):
        outer.enqueue()
    assert runs == [1]


def test_chain_that_exhausts_the_stack_raises(as_task, request):
    @as_task
    def chain(context):
        chain.enqueue()

    request.addfinalizer(partial(sys.setrecursionlimit, sys.getrecursionlimit()))
    sys.setrecursionlimit(250)  # Each level formats a traceback, which is slow.
    with pytest.raises(RecursionError):
        chain.enqueue()


def test_task_that_enqueues_itself_with_a_delay_ends(as_task):
    runs = []

    @as_task
    def poll(context):
        runs.append(context.task_result.id)
        again = poll if len(runs) == 1 else poll.using(run_after=tomorrow())
        transaction.on_commit(again.enqueue)

    with transaction.atomic(), capture_tasks() as captured:
        poll.enqueue()
    assert [result.status for result in captured] == ["SUCCESSFUL", "SUCCESSFUL", "READY"]
    assert len(runs) == 2
    assert poll.using(run_after=tomorrow()).enqueue().status == "SUCCESSFUL"


@pytest.mark.parametrize("around", [nullcontext, transaction.atomic])
def test_complete_commits_with_the_block_of_the_task(tasks, url, around):
    with around():
        assert tasks.insert.enqueue("t", fail_first=True).return_value == 2
    assert query(url, "SELECT v FROM t") == ["2"]


def test_commit_hooks_run_once_when_the_task_ends(as_task):
    order = []

    @as_task
    def hook(context):
        with transaction.atomic():
            complete(context)
            transaction.on_commit(partial(order.append, "hook of the task"))

    with transaction.atomic():
        transaction.on_commit(partial(order.append, "hook of the caller"))
        hook.enqueue()
        order.append("returned")
    assert order == ["hook of the task", "returned", "hook of the caller"]


def test_async_task_runs_during_aenqueue(tasks, as_task):
    @as_task
    async def outer(context):
        task_backends["default"].client.queue("default").enqueue("dropped")
        again = await tasks.follow_async.using(run_after=tomorrow()).aenqueue()
        return [again.status, (await tasks.run_sql_async.aenqueue("SELECT 7")).return_value]

    assert async_to_sync(tasks.follow_async.aenqueue)().return_value == ["READY", 7]


def test_overlapping_enqueues_leave_the_client_and_the_view_intact(configure, as_task):
    configure(propagate=True, tasks={"*": {"max_attempts": 1}})
    started, proceed = threading.Semaphore(0), [threading.Event(), threading.Event()]
    turns = iter(proceed)

    def enqueue_through_the_client():
        task_backends["default"].client.queue("default").enqueue(1)

    @as_task
    def overlap(context):
        turn = next(turns)
        started.release()
        assert turn.wait(60)
        enqueue_through_the_client()

    block = transaction.atomic()  # The threads of a decorated view share one.

    def view():
        with closing(connections["default"]), block:
            overlap.enqueue()
        with pytest.raises(QueueBoxError):
            enqueue_through_the_client()

    with ThreadPoolExecutor() as pool:
        views = []
        for _ in proceed:
            views.append(pool.submit(view))
            assert started.acquire(timeout=60)
        for turn, running in zip(proceed, views, strict=True):  # The first to start ends first.
            turn.set()
            running.result()

    with pytest.raises(QueueBoxError):
        enqueue_through_the_client()
    assert not block._from_testcase


def test_worker_refuses_the_backend(tasks):
    with pytest.raises(CommandError, match="uses EagerBackend"):
        call_command("queuebox_worker")


@pytest.mark.parametrize(("declared", "failed"), [(None, [20]), (2, [2]), (0, [])])
def test_run_task_applies_the_limit_of_the_queue(configure, raising, declared, failed):
    queues = {"default": {"max_attempts": declared}}
    configure("queuebox.django.QueueBoxBackend", testing=True, queues=queues)
    result = raising(KeyError())[0].enqueue()
    while not result.is_finished and result.attempts < 25:
        run_task(result)
    assert ([result.attempts] if result.status == "FAILED" else []) == failed


def test_run_task_resumes_a_snoozed_attempt_from_its_checkpoint(configure, as_task):
    configure("queuebox.django.QueueBoxBackend", testing=True)

    @as_task
    def resume(context):
        if context.job.load_checkpoint() is None:
            context.job.save_checkpoint(0)
            raise Snooze(60)
        return context.attempt

    result = resume.enqueue()
    assert run_task(result).status == "READY"
    assert run_task(result).return_value == 1

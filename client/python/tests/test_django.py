"""The django.tasks backend and its worker, on PostgreSQL."""

import asyncio
import importlib
import json
import os
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import timedelta

import pytest
from conftest import running, serve
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.tasks import signals, task_backends
from django.tasks.exceptions import TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings
from django.utils import timezone
from test_transactions import connect, django_settings, new_database, query

from queuebox import Client, QueueBoxError
from queuebox.django import QueueBoxBackend
from queuebox.django._worker import create_worker


@pytest.fixture(scope="module")
def database():
    with new_database("postgres", None) as url, serve(url) as address:
        yield url, address


@pytest.fixture
def url(database):
    return database[0]


@pytest.fixture
def client(database):
    with Client(database[1], timeout=60) as client:
        yield client


@pytest.fixture
def settings(database, queue):
    """The "default" backend shares the database, and "remote" does not."""
    options = {
        "client": {"address": database[1], "timeout": 60},
        "queues": {queue.name: {"max_attempts": 2, "min_backoff": 0.01}},
    }
    backend = {"BACKEND": "queuebox.django.QueueBoxBackend", "QUEUES": ["default", queue.name]}
    return {
        "INSTALLED_APPS": ["queuebox.django", "shop"],
        "DATABASES": {"default": django_settings(database[0])},
        "TASKS": {
            "default": backend | {"OPTIONS": options | {"database": "default"}},
            "remote": backend | {"OPTIONS": options},
            "immediate": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
        },
    }


@pytest.fixture
def task(settings, queue, monkeypatch):
    """Configures Django. Yields a function that returns a task of shop in the test's queue."""
    databases = connections.configure_settings(settings["DATABASES"])
    monkeypatch.setattr(connections, "settings", databases)
    connections["default"] = connections.create_connection("default")
    changes = {name: settings[name] for name in ("INSTALLED_APPS", "TASKS")}
    with override_settings(DEBUG=True, **changes), closing(connections["default"]):
        tasks = importlib.import_module("shop.tasks")
        yield lambda name, **using: getattr(tasks, name).using(queue_name=queue.name, **using)


@pytest.fixture
def table(url, queue):
    query(url, f"CREATE TABLE t{queue.name} (v TEXT)")
    return f"t{queue.name}"


@contextmanager
def working(queue, **options):
    with create_worker(task_backends["default"], [queue.name], **options) as worker:
        while not worker.status().healthy:  # It has then declared the queue.
            time.sleep(0.01)
        yield


def finish(result):
    while not result.is_finished:
        time.sleep(0.01)
        result.refresh()
    return result


@pytest.fixture
def events():
    """Records the status of each task signal, and the task's ID."""
    seen = []

    def receive(sender, task_result, **_):
        seen.append((task_result.status, task_result.id))

    with ExitStack() as stack:
        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(receive)
            stack.callback(signal.disconnect, receive)
        yield seen


@pytest.mark.parametrize("backend", ["default", "remote"])
def test_only_a_commit_enqueues(task, queue, events, backend):
    add, items = task("add", backend=backend), [1]
    with transaction.atomic():
        with suppress(KeyError), transaction.atomic():
            lost = add.enqueue("rolled back")
            raise KeyError
        with pytest.raises(QueueBoxError, match="NaN"):
            add.enqueue(float("nan"))
        kept = add.enqueue(items, b=[2])
        items.clear()
        assert (queue.claim(), events) == ([], [])
    assert events == [("READY", kept.id)]
    assert add.get_result(kept.id).status == "READY"
    with pytest.raises(TaskResultDoesNotExist):
        lost.refresh()
    [handle] = queue.claim(10, wait=60)
    assert handle.data == {"args": [[1]], "kwargs": {"b": [2]}}
    assert handle.attributes == {"queuebox-task": "shop.tasks.add"}


@pytest.mark.parametrize(("outer", "inner"), [("default", "other"), ("other", "default")])
def test_enqueue_waits_for_the_commit_of_every_database(task, queue, outer, inner):
    connections.settings["other"] = connections.settings["default"]
    add = task("add", backend="remote")
    with closing(connections["other"]):
        with suppress(KeyError), transaction.atomic(outer):
            with transaction.atomic(inner):
                add.enqueue("rolled back")
            raise KeyError
        with transaction.atomic(outer), transaction.atomic(inner):
            kept = add.enqueue("committed")
    del connections["other"]
    assert [handle.idempotency_key for handle in queue.claim(10)] == [kept.id]


def test_shared_database_needs_no_server(settings, task, queue):
    settings["TASKS"]["default"]["OPTIONS"]["client"] = {"address": "127.0.0.1:1"}
    with transaction.atomic():
        result = task("add").enqueue(1)
    assert [h.idempotency_key for h in queue.claim(wait=60)] == [result.id]


def test_priority_and_run_after(task, queue):
    later = task("add", priority=100, run_after=timezone.now() + timedelta(hours=1)).enqueue(0)
    low, high = task("add", priority=-1).enqueue(1), task("add", priority=5).enqueue(2)
    handles = queue.claim() + queue.claim(10)
    assert [h.idempotency_key for h in handles] == [high.id, low.id]
    assert [task("add").get_result(r.id).status for r in (later, high)] == ["READY", "RUNNING"]


def test_results(task, queue):
    async def enqueue():
        result = await task("add").aenqueue(1, b=2)
        return await task("add").aget_result(result.id)

    result = asyncio.run(enqueue())
    with working(queue):
        assert finish(result).return_value == 3
    assert len(result.id) < 64 and result.task.queue_name == queue.name
    with pytest.raises(TaskResultMismatch):
        task("run_sql").get_result(result.id)
    for unknown in ("", "x", "0" + result.id[1:-1], "f" + result.id[1:]):
        with pytest.raises(TaskResultDoesNotExist):
            task("add").get_result(unknown)


def test_retries_context_and_signals(task, queue, events):
    with working(queue):
        good, bad = task("succeed_at", priority=7).enqueue(2), task("succeed_at").enqueue(3)
        assert finish(good).return_value == [good.id, 2, 7]
        [error] = finish(bad).errors
    assert error.exception_class is KeyError and "too early" in error.traceback
    for result, last in ((good, "SUCCESSFUL"), (bad, "FAILED")):
        statuses = [status for status, result_id in events if result_id == result.id]
        # The worker can start before the producer sends its signal.
        assert sorted(statuses[:-1]) == ["READY", "READY", "RUNNING", "RUNNING"]
        assert statuses[-1] == last


@pytest.mark.parametrize(
    ("name", "statuses"),
    [
        ("roll_back_and_return", ["RUNNING", "READY", "RUNNING", "FAILED"]),
        ("commit_and_raise", ["RUNNING", "SUCCESSFUL"]),
    ],
)
def test_signal_reports_what_the_transaction_did(task, queue, events, name, statuses):
    with working(queue):
        pass  # Declares the queue.
    result = task(name).enqueue()
    with working(queue):
        assert finish(result).status == statuses[-1]
    assert [status for status, _ in events[1:]] == statuses


@pytest.mark.parametrize("kind", ["set", "nan"])
def test_result_that_cannot_be_stored_runs_once(task, queue, events, kind):
    result = task("return_invalid").enqueue(kind)
    with working(queue):
        finish(result)
    assert [status for status, _ in events] == ["READY", "RUNNING", "FAILED"]
    assert queue.state(idempotency_key=result.id).reason_code == "invalid_result"


def test_function_that_is_not_a_task_is_released(task, queue, caplog):
    sent = queue.task("shop.tasks.not_a_task").enqueue({}, max_attempts=1)
    with working(queue):
        finish(task("add").enqueue(1))
    assert "shop.tasks.not_a_task" in caplog.text
    assert sent.state().state == "PENDING"


@pytest.mark.parametrize("max_age", [0, None])
@pytest.mark.parametrize("name", ["run_sql", "run_sql_async"])
def test_task_after_a_broken_connection_succeeds(task, queue, url, events, name, max_age):
    connections.settings["default"]["CONN_MAX_AGE"] = max_age

    def run(statement):
        return finish(task(name).enqueue(statement))

    with working(queue):
        assert run("SELECT pg_terminate_backend(pg_backend_pid())").status == "FAILED"
        first, second = (run("SELECT pg_backend_pid()").return_value for _ in range(2))
        assert (first == second) == (max_age is None)
        query(url, f"SELECT pg_terminate_backend({second}, 60000)")
        last = run("SELECT 1")
        assert finish(task("count_logged_queries").enqueue()).return_value == 0
    assert last.return_value == 1 and events.count(("RUNNING", last.id)) == 1


def test_open_transaction_does_not_reach_the_next_task(task, queue, url, table):
    with working(queue):
        finish(task("leave_a_transaction_open").enqueue())
        finish(task("run_sql").enqueue(f"INSERT INTO {table} VALUES ('next')"))
    assert query(url, f"SELECT v FROM {table}") == ["next"]


def test_tasks_return_their_connections_to_the_pool(task, queue, url, table):
    connections.settings["default"]["OPTIONS"]["pool"] = {"min_size": 1, "max_size": 1}
    try:
        with working(queue):
            finish(task("leave_a_transaction_open").enqueue())
            assert connections["default"].connection is None
            finish(task("run_sql").enqueue("SELECT pg_terminate_backend(pg_backend_pid())"))
            assert finish(task("insert").enqueue(table, fail_first=True)).return_value == 2
            pid = finish(task("run_sql_async").enqueue("SELECT pg_backend_pid()")).return_value
            query(url, f"SELECT pg_terminate_backend({pid}, 60000)")
            assert finish(task("insert").enqueue(table)).status == "SUCCESSFUL"
    finally:
        connections["default"].close_pool()


def test_timeout_cancels_an_async_task(task, queue):
    with working(queue, timeout=0.2):
        result = task("wait_forever").enqueue()
        # The second attempt needs the only thread.
        assert "timed out" in finish(result).errors[0].traceback


def test_complete_commits_with_the_transaction(task, queue, url, table):
    result = task("insert").enqueue(table, fail_first=True)
    with working(queue):
        assert finish(result).return_value == 2
    assert query(url, f"SELECT v FROM {table}") == ["2"]
    immediate = task("insert").using(backend="immediate", queue_name="default")
    assert immediate.enqueue(table).status == "SUCCESSFUL"


def test_threads_share_a_client(task):
    clients = [task_backends["default"].client]
    thread = threading.Thread(target=lambda: clients.append(task_backends["default"].client))
    thread.start()
    thread.join()
    assert clients[0] is clients[1]


@pytest.mark.parametrize(
    ("params", "text"),
    [
        ({"QUEUES": []}, "QUEUES"),
        ({"OPTIONS": {"databse": "default"}}, "databse"),
        ({"OPTIONS": {"database": "other"}}, "other"),
        ({"OPTIONS": {"queues": {"mail": {}}}}, "mail"),
        ({"OPTIONS": {"queues": {"default": {"retries": 1}}}}, "retries"),
    ],
)
def test_invalid_settings(params, text):
    with pytest.raises(ImproperlyConfigured, match=text):
        QueueBoxBackend("default", params)


def test_command_finishes_its_task_after_sigterm(settings, task, queue, url, table):
    command = (sys.executable, "-m", "django", "queuebox_worker", "--settings=shop.settings")
    env = os.environ | {"SHOP_SETTINGS": json.dumps(settings)}
    with running(*command, f"--queue={queue.name}", env=env, stderr=subprocess.PIPE) as worker:
        other = task("from_another_backend", backend="default").enqueue()
        assert finish(other).return_value == "ran"
        with closing(connect(url)) as blocker:
            blocker.execute(f"LOCK TABLE {table}")
            result = task("insert").enqueue(table)
            blocked = f"SELECT 1 FROM pg_locks WHERE relation = '{table}'::regclass AND NOT granted"
            while not query(url, blocked):
                time.sleep(0.01)
            worker.terminate()
            assert any("worker stopping" in line for line in worker.stderr)
        assert worker.wait() == 0
    assert task("insert").get_result(result.id).return_value == 1

"""The django.tasks backend and its worker, on PostgreSQL."""

import importlib
import json
import os
import re
import shlex
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import timedelta
from functools import partial
from queue import SimpleQueue

import pytest
from asgiref.sync import async_to_sync
from conftest import SERVER, TESTS, running, serve, wait_for_group
from django.conf import global_settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.test import override_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from django.utils import timezone
from shop import TASKS_MODULE
from test_transactions import connect, django_settings, new_database, query

from queuebox import ClaimLostError, Client, MessageFailedError, QueueBoxError, QueueSettings
from queuebox.django import QueueBoxBackend
from queuebox.django._tasks_api import TaskResultDoesNotExist, signals, task_backends
from queuebox.django._worker import create_worker

TaskResultMismatch = importlib.import_module(f"{TASKS_MODULE}.exceptions").TaskResultMismatch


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
            "immediate": {"BACKEND": f"{TASKS_MODULE}.backends.immediate.ImmediateBackend"},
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


def first_errors(result):
    while not result.errors:
        time.sleep(0.01)
        result.refresh()
    return result.errors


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


@pytest.fixture
def other(task):
    """Adds a database that QueueBox does not share."""
    connections.settings["other"] = connections.settings["default"]
    with closing(connections["other"]):
        yield
    del connections["other"]


@pytest.mark.parametrize(
    ("backend", "outer", "inner"),
    [("remote", "default", "other"), ("remote", "other", "default"), ("default", "other", "other")],
)
def test_enqueue_waits_for_the_commit_of_every_database(task, queue, other, backend, outer, inner):
    add = task("add", backend=backend)
    with suppress(KeyError), transaction.atomic(outer):
        with transaction.atomic(inner):
            add.enqueue("rolled back")
        raise KeyError
    with transaction.atomic(outer), transaction.atomic(inner):
        kept = add.enqueue("committed")
    assert [handle.idempotency_key for handle in queue.claim(10, wait=60)] == [kept.id]


@pytest.mark.parametrize("backend", ["default", "remote"])
def test_manual_transaction_of_another_database_is_refused(task, queue, other, backend):
    add = task("add", backend=backend)
    transaction.set_autocommit(False, "other")
    connections["other"].cursor().execute("SELECT 1")
    with pytest.raises(transaction.TransactionManagementError, match="'other'"):
        add.enqueue("refused")
    transaction.commit("other")
    kept = add.enqueue("committed")
    assert [handle.idempotency_key for handle in queue.claim(10, wait=60)] == [kept.id]


def in_atomic(add):
    with transaction.atomic():
        add.enqueue(1)


def after_commit(add):
    with transaction.atomic():
        transaction.on_commit(partial(add.enqueue, 1))


def in_autocommit(add):
    add.enqueue(1)


def in_coroutine(add):
    async_to_sync(add.aenqueue)(1)


def in_manual_transaction(add):
    transaction.set_autocommit(False)
    add.enqueue("rolled back")
    transaction.rollback()
    add.enqueue(1)
    transaction.commit()


def in_other_database(add):
    with transaction.atomic("other"):
        add.enqueue(1)


@pytest.mark.parametrize(
    "way",
    [
        in_atomic,
        after_commit,
        in_autocommit,
        in_coroutine,
        in_manual_transaction,
        in_other_database,
    ],
)
def test_shared_database_needs_no_server(settings, task, queue, other, events, way):
    settings["TASKS"]["default"]["OPTIONS"]["client"] = {"address": "127.0.0.1:1", "timeout": 0.1}
    way(task("add"))
    connections["default"].close()  # It would discard an uncommitted task.
    [handle] = queue.claim(10, wait=60)
    assert (handle.data["args"], handle.idempotency_key) == ([1], events[-1][1])


def test_enqueue_checks_the_health_of_a_persistent_connection(task, queue, url):
    connections.settings["default"].update(CONN_MAX_AGE=None, CONN_HEALTH_CHECKS=True)
    pid = task("run_sql").call("SELECT pg_backend_pid()")
    query(url, f"SELECT pg_terminate_backend({pid}, 60000)")
    connections["default"].close_if_unusable_or_obsolete()  # A request starts.
    result = task("add").enqueue(1)
    assert [handle.idempotency_key for handle in queue.claim(wait=60)] == [result.id]


def test_priority_and_run_after(task, queue):
    later = task("add", priority=100, run_after=timezone.now() + timedelta(hours=1)).enqueue(0)
    low, high = task("add", priority=-1).enqueue(1), task("add", priority=5).enqueue(2)
    low.refresh()  # The server has then added the tasks to the queue.
    high.refresh()
    handles = queue.claim() + queue.claim(10)
    assert [h.idempotency_key for h in handles] == [high.id, low.id]
    assert [task("add").get_result(r.id).status for r in (later, high)] == ["READY", "RUNNING"]


def test_results(task, queue):
    async def enqueue():
        result = await task("add").aenqueue(1, b=2)
        return await task("add").aget_result(result.id)

    result = async_to_sync(enqueue)()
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


def test_result_shows_attempts_times_and_the_last_error(settings, task, queue, caplog):
    queue.declare(QueueSettings(min_backoff=3600, max_backoff=3600))
    settings["TASKS"]["default"]["OPTIONS"]["queues"].clear()
    with override_settings(TASKS=settings["TASKS"]):
        failing, done = task("succeed_at").enqueue(2), task("add").enqueue(1)
        with working(queue):
            finish(done)
            [error] = first_errors(failing)
    assert (failing.status, failing.attempts, failing.finished_at) == ("READY", 1, None)
    assert error.exception_class is KeyError and failing.last_attempted_at
    assert (done.attempts, done.errors) == (1, []) and done.started_at <= done.finished_at
    assert [r.levelname for r in caplog.records if r.name == "queuebox" and r.exc_info] == ["ERROR"]


def test_cancelled_task_does_not_blame_an_earlier_attempt(task, queue):
    result = task("add").enqueue(1)
    [handle] = queue.claim(wait=60)
    handle.retry(error="KeyError: 1", delay=3600)
    queue.cancel(idempotency_key=result.id)
    assert [error.traceback for error in finish(result).errors] == ["KeyError: 1", "CANCELLED"]


def test_refused_task_has_failed(task):
    result = finish(task("add").enqueue("x" * (2 << 20)))
    assert (result.status, result.attempts) == ("FAILED", 0)
    assert "payload" in result.errors[0].traceback


@pytest.mark.parametrize("kind", ["set", "nan", "large"])
def test_return_value_that_cannot_be_stored_is_dropped(task, queue, events, kind):
    result = task("return_invalid").enqueue(kind)
    with working(queue):
        finish(result)
    assert [status for status, _ in events] == ["READY", "RUNNING", "SUCCESSFUL"]
    assert result.status == "SUCCESSFUL"
    with pytest.raises(ValueError, match=r"dropped: .*result"):
        _ = result.return_value


def test_function_that_is_not_a_task_is_unhandled(task, queue):
    sent = queue.task("shop.tasks.not_a_task").enqueue({}, max_attempts=1)
    with working(queue):
        finish(task("add").enqueue(1))
    state = sent.state()
    assert state.state == "PENDING" and "shop.tasks.not_a_task" in state.last_error


@pytest.mark.parametrize("name", ["add", "add_async", "greet"])
def test_call_from_another_release_is_unhandled(task, queue, name):
    result = task(name).enqueue("1", gift=True)
    with working(queue):
        [error] = first_errors(result)
    assert (result.status, result.attempts) == ("READY", 0)
    assert f'"shop.tasks.{name}" does not accept' in error.traceback and "gift" in error.traceback


def test_type_error_inside_a_task_fails_it(task, queue):
    with working(queue):
        assert finish(task("greet").enqueue("hi ")).return_value == "hi ann"
        [error] = finish(task("greet").enqueue(1)).errors
    assert error.exception_class is TypeError


def test_task_starts_in_the_default_language_and_time_zone(task, queue):
    defaults = [global_settings.LANGUAGE_CODE, global_settings.TIME_ZONE]
    with working(queue):
        for _ in range(2):
            assert finish(task("switch_locale").enqueue()).return_value == defaults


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
    task = partial(task, backend="remote")  # The worker needs the pool's only connection.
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


def test_testing_backend_accepts_a_schedule(task):
    backend = QueueBoxBackend("isolated", {"OPTIONS": {"testing": True}})
    assert backend.client.queue("q").declare().applied
    assert backend.client.queue("q").put_schedule("tidy", {}, cron="@daily").name == "tidy"
    backend.client.queue("q").delete_schedule("absent")


def test_call_that_needs_a_server_says_that_this_is_a_test(task, under_test):
    queue = task("add").get_backend().client.queue("q")
    for call in (queue.stats, partial(queue.enqueue, 1), partial(queue.result, "id")):
        with pytest.raises(QueueBoxError, match="has no server in a test"):
            call()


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
        ({"OPTIONS": {"testing": "false"}}, "testing"),
        ({"OPTIONS": {"queues": {"mail": {}}}}, "mail"),
        ({"OPTIONS": {"queues": {"default": {"retries": 1}}}}, "retries"),
        ({"OPTIONS": {"tasks": ["a.b"]}}, '"tasks" to a dict'),
        ({"OPTIONS": {"tasks": {"a.b": 3}}}, "'a.b'.*mapping"),
        ({"OPTIONS": {"tasks": {"a.b": {"retries": 1}}}}, "'a.b'.*retries"),
        ({"OPTIONS": {"tasks": {"*": {"max_attempts": 0}}}}, "max_attempts must"),
        ({"OPTIONS": {"tasks": {"a.b": {"timeout": 0}}}}, "'a.b'.*timeout must"),
        ({"OPTIONS": {"tasks": {"*": {"timeout": "60"}}}}, "timeout must"),
    ],
)
def test_invalid_settings(params, text):
    with pytest.raises(ImproperlyConfigured, match=text):
        QueueBoxBackend("default", params)


def manage(settings, *arguments):
    """Runs a management command in another process."""
    command = (sys.executable, "-m", "django", *arguments, "--settings=shop.settings")
    env = os.environ | {"SHOP_SETTINGS": json.dumps(settings)}
    return running(*command, env=env, stderr=subprocess.PIPE)


def test_tests_of_an_application_reach_no_queue(settings, url):
    memory = {"ENGINE": "django.db.backends.sqlite3"}
    settings["DATABASES"] = {"default": memory, "other": memory}
    settings["TASKS"]["default"]["OPTIONS"]["queues"]["default"] = {"max_attempts": 2}
    settings["TASKS"]["default"]["OPTIONS"]["tasks"] = {
        "shop.tasks.succeed_at": {"max_attempts": 2}
    }
    with manage(settings, "test", "shop.tests") as tests:
        output = tests.stderr.read()
        assert tests.wait() == 0 and "Ran 17 tests" in output, output
    assert "default" not in query(url, "SELECT name FROM queuebox.queue")


@pytest.fixture
def under_test(task):
    """Does what pytest-django does for each session."""
    setup_test_environment()
    yield
    teardown_test_environment()


def test_test_can_choose_a_real_queue(settings, task, queue, under_test):
    task("add").enqueue("recorded")
    settings["TASKS"]["default"]["OPTIONS"]["testing"] = False
    with override_settings(TASKS=settings["TASKS"]):
        result = task("add").enqueue(1)
        assert [handle.idempotency_key for handle in queue.claim(10, wait=60)] == [result.id]
        assert task("add").get_result(result.id).status == "RUNNING"


def test_recording_needs_no_database_access(task, under_test, monkeypatch):
    connections["default"].ensure_connection()  # An earlier test has used the database.
    monkeypatch.setattr(connections["default"], "ensure_connection", pytest.fail)
    for backend in ("default", "remote"):
        assert task("add", backend=backend).enqueue(1).status == "READY"


def test_shell_with_the_test_environment_stores_its_tasks(settings, task, queue):
    script = (
        "from django.test.utils import setup_test_environment; setup_test_environment(); "
        f"from shop.tasks import add; add.using(queue_name={queue.name!r}).enqueue(1)"
    )
    with manage(settings, "shell", "--command", script) as shell:
        assert shell.wait() == 0, shell.stderr.read()
    assert len(queue.claim(wait=10)) == 1


def test_existing_sqlite_file_is_shared(settings, task, queue, tmp_path):
    path = tmp_path / "db.sqlite3"
    with closing(sqlite3.connect(path)) as db:
        db.execute("CREATE TABLE orders (v TEXT)")
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(path)}
    settings["DATABASES"]["default"] = database | {"OPTIONS": {"transaction_mode": "IMMEDIATE"}}
    connections.settings["default"] = connections.configure_settings(settings["DATABASES"])[
        "default"
    ]
    connections["default"] = connections.create_connection("default")
    with serve(f"sqlite://{path}") as address, closing(connections["default"]):
        settings["TASKS"]["default"]["OPTIONS"]["client"] = {"address": address}
        with working(queue):
            assert finish(task("insert").enqueue("orders", fail_first=True)).return_value == 2
    assert query(f"sqlite://{path}", "SELECT v FROM orders") == ["2"]


def test_command_exits_when_its_threads_are_stuck(settings, task, queue):
    task("hang").enqueue()
    limits = ("--timeout=0.1", "--stop-timeout=0.2")
    with manage(settings, "queuebox_worker", f"--queue={queue.name}", *limits) as worker:
        output = worker.stderr.read()
        assert worker.wait() == 1
    assert "stuck" in output and "processes" not in output


def test_command_passes_its_prefetch_to_the_worker(settings, queue):
    with manage(settings, "queuebox_worker", f"--queue={queue.name}", "--prefetch=-1") as worker:
        output = worker.stderr.read()
        assert worker.wait() == 1
    assert "prefetch must" in output


def test_command_finishes_its_task_after_sigterm(settings, task, queue, url, table):
    with manage(settings, "queuebox_worker", f"--queue={queue.name}") as worker:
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


def documented(start):
    """Returns the code block of the Django page that has the given start."""
    page = (TESTS.parents[2] / "docs/frameworks/django.md").read_text()
    return re.search(f"\n({re.escape(start)}.*?)```", page, re.DOTALL)[1]


def test_documented_periodic_task_needs_no_payload(task, queue, database):
    command = documented("queuebox-server schedules put").replace("orders", queue.name)
    with working(queue):
        arguments = shlex.split(command)[1:]
        subprocess.run([SERVER, *arguments], env={"QUEUEBOX_SERVER": database[1]}, check=True)
        assert queue.run_schedule("tidy").result(60) == "tidied"


@pytest.fixture
def policies(settings, task, queue):
    """The option "tasks", for a queue that allows more attempts than any of its policies."""
    options = settings["TASKS"]["default"]["OPTIONS"]
    options["queues"][queue.name]["max_attempts"] = 5
    return options.setdefault("tasks", {})


def test_documented_retry_policies(settings, task, queue, policies):
    exec(documented('TASKS["default"]["OPTIONS"]').replace("ship", "succeed_at"), dict(settings))
    with override_settings(TASKS=settings["TASKS"]):
        named, other = task("succeed_at").enqueue(4), task("add").enqueue(1, "2")
    with manage(settings, "queuebox_worker", f"--queue={queue.name}") as worker:
        assert (finish(named).status, named.attempts) == ("FAILED", 3)
        assert (finish(other).status, other.attempts) == ("FAILED", 1)
        worker.terminate()
        assert worker.stderr.read().count("attempts_exhausted") == 2
    assert [error.exception_class for error in named.errors + other.errors] == [KeyError, TypeError]

    dead = queue.list_messages(statuses=["DEAD"]).messages
    assert {m.idempotency_key for m in dead} == {named.id, other.id}
    assert {m.reason_code for m in dead} == {"attempts_exhausted"}


@pytest.mark.parametrize(
    ("name", "statuses"),
    [
        ("connect", ["RUNNING", "FAILED"]),
        ("connect_async", ["RUNNING", "READY"] * 4 + ["RUNNING", "FAILED"]),
        ("roll_back_and_return", ["RUNNING", "FAILED"]),
        ("commit_and_raise", ["RUNNING", "SUCCESSFUL"]),
    ],
)
def test_signal_follows_the_retry_policy(settings, task, queue, policies, events, name, statuses):
    policies.update({"*": {"max_attempts": 1}, "shop.tasks.connect_async": {"min_backoff": 0}})
    with override_settings(TASKS=settings["TASKS"]):
        with working(queue):
            pass  # Declares the queue.
        result = task(name).enqueue()
        with working(queue):
            assert finish(result).status == statuses[-1]
    assert [status for status, _ in events[1:]] == statuses


@pytest.fixture
def finished():
    """A queue of the results that task_finished has sent."""
    results = SimpleQueue()

    def receive(sender, task_result, **_):
        results.put(task_result)

    signals.task_finished.connect(receive)
    yield results
    signals.task_finished.disconnect(receive)


@pytest.mark.parametrize("fail", [False, True])
def test_signal_reports_a_timeout(task, queue, finished, fail):
    with working(queue, timeout=1):
        task("outlive").enqueue(fail=fail)
        first, last = finished.get(), finished.get()
    assert (first.status, last.status) == ("READY", "FAILED")
    assert [error.exception_class for error in first.errors + last.errors] == [TimeoutError] * 2


def test_signal_reports_a_task_that_outlives_the_stop(task, queue, finished, monkeypatch):
    started, stopped = threading.Event(), threading.Event()

    def outlive(context):
        started.set()
        stopped.wait()

    monkeypatch.setattr(task("follow").func, "script", outlive, raising=False)
    with working(queue, stop_timeout=1):
        task("follow").enqueue()
        assert started.wait(60)
    stopped.set()

    result = finished.get()
    assert (result.status, result.errors[0].exception_class) == ("READY", ClaimLostError)


def test_signal_reports_a_lost_claim(task, queue, database, finished):
    with working(queue):
        result = task("outlive").enqueue()
        while not result.attempts:
            time.sleep(0.01)
            result.refresh()
        [message] = queue.list_messages().messages
        revoke = [SERVER, "messages", "revoke", queue.name, message.id]
        subprocess.run(revoke, env={"QUEUEBOX_SERVER": database[1]}, check=True)
        lost = finished.get()
        queue.cancel(message.id)
    assert lost.status == "READY"
    assert [error.exception_class for error in lost.errors] == [ClaimLostError]


def test_signal_reports_that_a_cancelled_task_has_failed(task, queue, finished):
    with working(queue):
        result = task("outlive").enqueue(fail=True)
        while not result.attempts:
            time.sleep(0.01)
            result.refresh()
        queue.cancel(idempotency_key=result.id)
        assert finished.get().status == finish(result).status == "FAILED"


def test_periodic_task_follows_its_retry_policy(settings, queue, policies, events):
    policies["shop.tasks.connect"] = {"max_attempts": 1}
    with override_settings(TASKS=settings["TASKS"]), working(queue):
        queue.task("shop.tasks.connect").put_schedule("leap", {}, cron="0 9 29 2 *")
        with pytest.raises(MessageFailedError) as caught:
            queue.run_schedule("leap").result(60)
    assert caught.value.reason_code == "attempts_exhausted"
    assert [status for status, _ in events] == ["RUNNING", "FAILED"]


def test_timeout_and_policy_fall_back_separately():
    tasks = {
        "*": {"max_attempts": 1, "timeout": 10},
        "timed": {"timeout": 20},
        "endless": {"timeout": None},
        "retried": {"max_attempts": 3},
        "empty": {},
    }
    backend = QueueBoxBackend("default", {"OPTIONS": {"tasks": tasks}})
    assert [(backend._policy(name).max_attempts, backend._timeout(name, 5)) for name in tasks] == [
        (1, 10),
        (1, 20),
        (1, None),
        (3, 10),
        (None, 10),
    ]
    assert QueueBoxBackend("default", {})._timeout("any", 5) == 5


@pytest.mark.parametrize("entry", [{"max_attempts": 1}, {"timeout": 1}])
def test_command_refuses_the_entry_of_an_unknown_task(settings, policies, entry):
    policies["shop.tasks.not_a_task"] = entry
    with manage(settings, "queuebox_worker") as worker:
        output = worker.stderr.read()
        assert worker.wait() == 1
    assert re.match("CommandError: .*unknown tasks.*shop.tasks.not_a_task", output)


def test_documented_unique_task_runs_once(task, queue):
    names = {"ship": task("add"), "order_id": 7}
    with transaction.atomic():
        for _ in range(2):
            exec(documented("from django.db import connection"), names)
    [handle] = queue.claim(10, wait=60)
    assert handle.data == {"args": [7]}
    handle.release()
    with working(queue):
        assert queue.result(handle.id, timeout=60) == 7
    assert queue.claim() == []


@pytest.mark.parametrize("name", ["connect", "connect_async"])
def test_stored_error_shows_the_line_of_the_task(task, queue, name):
    with working(queue):
        [error] = finish(task(name).enqueue()).errors
    assert re.search(rf"at {name} \(.*tasks.py:\d+\)$", error.traceback)


@pytest.fixture
def signalled(settings, url, queue):
    """Returns a function that lists the task_finished signals of a result, in any process."""
    table = f"s{queue.name}"
    query(url, f"CREATE TABLE {table} (n SERIAL, v TEXT)")
    settings.update(ROOT_URLCONF="shop.urls", SIGNALS=table)

    def signalled(result):
        rows = map(json.loads, query(url, f"SELECT v FROM {table} ORDER BY n"))
        return [(status, errors) for key, status, errors, _ in rows if key == result.id]

    return signalled


@contextmanager
def command(settings, queue, *arguments):
    """Runs the worker command and stops it. The list that it yields then has its log."""
    log = []
    with manage(settings, "queuebox_worker", f"--queue={queue.name}", *arguments) as worker:
        reader = threading.Thread(target=log.extend, args=[worker.stderr])
        reader.start()
        try:
            yield log
        finally:
            worker.terminate()
            reader.join()
            print("".join(log))
        assert worker.wait() == 0


@pytest.mark.parametrize("completing", [False, True])
def test_process_is_killed_at_the_timeout_of_its_task(
    settings, task, queue, url, table, policies, signalled, completing
):
    policies.update({"*": {"max_attempts": 1}, "shop.tasks.hang_in_transaction": {"timeout": 2}})
    hung = task("hang_in_transaction").enqueue(table, completing)
    following = task("add").enqueue(1)
    with command(settings, queue, "--pool=processes"):
        assert (finish(hung).status, hung.attempts) == ("FAILED", 1)
        assert finish(following).return_value == 1

    assert query(url, f"SELECT v FROM {table}") == []
    assert [error.traceback for error in hung.errors] == ["handler timed out after 2 s"]
    assert signalled(hung) == ([] if completing else [("FAILED", [hung.errors[0].traceback])])
    assert signalled(following) == [("SUCCESSFUL", [])]


@pytest.mark.parametrize(("commit", "status"), [(False, "FAILED"), (True, "SUCCESSFUL")])
def test_signal_and_result_agree_after_the_timeout_of_a_thread(
    settings, task, queue, policies, signalled, commit, status
):
    policies["shop.tasks.outlive"] = {"max_attempts": 1, "timeout": 3}
    result = task("outlive").enqueue(commit=commit)
    with command(settings, queue):
        while not signalled(result):
            time.sleep(0.05)
        assert (finish(result).status, len(result.errors)) == (status, 0 if commit else 1)
    assert signalled(result) == [(status, [error.traceback for error in result.errors])]


def test_crash_repeats_only_its_own_task(settings, task, queue, table, policies, signalled):
    policies["*"] = {"max_attempts": 1}
    crashing = task("crash_once").enqueue(table)
    neighbor = task("wait_for_crash").enqueue(table, settings["SIGNALS"])
    with command(settings, queue, "--pool=processes", "--concurrency=2"):
        assert (finish(crashing).status, crashing.attempts) == ("SUCCESSFUL", 2)
        assert (finish(neighbor).status, neighbor.attempts) == ("SUCCESSFUL", 1)

    crash = ("READY", ["the handler's process exited with status -9"])
    assert signalled(crashing) == [crash, ("SUCCESSFUL", [])]


def test_process_exits_after_its_last_task(settings, task, queue, url, table):
    results = [task("leave_a_program").enqueue(table) for _ in range(2)]
    with command(settings, queue, "--pool=processes", "--max-tasks-per-child=2"):
        [pid] = {finish(result).return_value for result in results}
        wait_for_group(pid)
        assert query(url, f"SELECT v FROM {table}") == ["exited"] * 2
        assert finish(task("leave_a_program").enqueue(table)).return_value != pid
    assert query(url, f"SELECT v FROM {table}") == ["exited"] * 3


def test_task_in_a_process_behaves_as_in_a_thread(settings, task, queue, url, policies, signalled):
    policies["shop.tasks.succeed_at"] = {"max_attempts": 2}
    chained, failing = (
        task("complete_and_enqueue").enqueue(queue.name),
        task("succeed_at").enqueue(3),
    )
    hidden = queue.task("shop.urls.from_the_urlconf").enqueue({})
    with command(settings, queue, "--pool=processes") as log:
        assert finish(task("add_async").get_result(finish(chained).return_value)).return_value == 7
        assert (finish(failing).status, failing.attempts) == ("FAILED", 2)
        assert hidden.result(60) == "ran"

    assert [status for status, _ in signalled(failing)] == ["READY", "FAILED"]
    [worker_id] = query(url, f"SELECT DISTINCT v::json ->> 3 FROM {settings['SIGNALS']}")
    assert f"worker started: id {worker_id}," in "".join(log)


def test_process_inherits_the_path_of_the_settings(settings, task, queue, tmp_path):
    (tmp_path / "elsewhere.py").write_text(f"globals().update({settings!r})")
    options = (f"--queue={queue.name}", "--settings=elsewhere", f"--pythonpath={tmp_path}")
    with running(sys.executable, "-m", "django", "queuebox_worker", "--pool=processes", *options):
        assert finish(task("add").enqueue(1)).return_value == 1


NAMED_LOGGERS = {
    "version": 1,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "loggers": {name: {"handlers": ["stderr"], "level": "INFO"} for name in ("shop", "django")},
}


@pytest.mark.parametrize("config", [{}, NAMED_LOGGERS], ids=["default", "LOGGING"])
def test_process_logs_each_record_as_often_as_a_thread(settings, task, queue, policies, config):
    settings["LOGGING"], policies["*"] = config, {"max_attempts": 1}
    texts = ["warning from shop", "info from shop", "warning from django", "info from django"]
    texts += ["ERROR handler failed", "state=RUNNING", "state=FAILED"]

    def count(pool):
        with command(settings, queue, f"--pool={pool}") as log:
            finish(task("log").enqueue())
        return {text: "".join(log).count(text) for text in texts}

    expected = count("threads")
    assert expected["warning from shop"] == expected["ERROR handler failed"] == 1
    assert count("processes") == expected


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["--max-tasks-per-child=1"], "needs --pool=processes"),
        (["--max-tasks-per-child=0", "--pool=processes"], "must be at least 1"),
    ],
)
def test_command_refuses_an_invalid_task_limit(settings, arguments, text):
    with manage(settings, "queuebox_worker", *arguments) as worker:
        assert f"CommandError: --max-tasks-per-child {text}" in worker.stderr.read()
        assert worker.wait() == 1

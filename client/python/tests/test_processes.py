import multiprocessing
import os
import signal
import sys
from subprocess import PIPE

import app
import pytest
from conftest import python, running

from queuebox import MessageFailedError, QueueBoxError, Worker


def test_crash_affects_only_its_message(client, queue):
    worker = Worker(client)
    worker.handler(queue, concurrency=2, processes=True)(app.handle)
    neighbor, crash = (queue.enqueue(data, max_attempts=1) for data in ("wait", "crash"))
    with worker:
        with pytest.raises(MessageFailedError, match="exited with status -9"):
            crash.result()
        pid = queue.enqueue("pid").result()
        assert queue.enqueue("pid").result() == pid != os.getpid()
        neighbor.cancel()
        assert neighbor.result() == "cancelled"


def test_timeout_kills_the_process_and_frees_its_slot(client, queue):
    worker = Worker(client)
    worker.handler(queue, timeout=0.1, processes=True)(app.handle)
    before = set(multiprocessing.active_children())
    with worker:
        for _ in range(2):
            with pytest.raises(MessageFailedError, match="timed out"):
                queue.enqueue("hang", max_attempts=1).result()
            assert set(multiprocessing.active_children()) <= before


def test_follow_up_and_transaction(client, queue):
    worker = Worker(client)
    worker.handler(queue, processes=True)(app.handle)
    with worker:
        queue.enqueue("follow up", max_attempts=1).result()
        assert queue.result(idempotency_key="next") == "committed"


def test_local_function_is_rejected_at_start(client, queue):
    worker = Worker(client)
    worker.handler(queue, processes=True)(lambda job: None)
    with pytest.raises(QueueBoxError, match="top level of a module"):
        worker.start()


@pytest.fixture
def command(queue, monkeypatch):
    monkeypatch.setenv("QUEUE", queue.name)
    arguments = sys.executable, "-m", "queuebox", "app:worker"
    with running(*arguments, stdout=PIPE, stderr=PIPE, start_new_session=True) as process:
        yield process


def test_signal_to_the_process_group_lets_handlers_finish(queue, command):
    sent = queue.enqueue("wait", max_attempts=1)
    assert command.stdout.readline() == "started\n"
    os.killpg(command.pid, signal.SIGINT)
    sent.cancel()
    assert sent.result() == "cancelled"
    assert "worker started" in command.communicate()[1]
    assert command.returncode == 0


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_second_signal_ends_the_worker_and_its_processes(queue, command, number):
    queue.enqueue("hang")
    assert command.stdout.readline() == "started\n"
    command.send_signal(number)
    assert any("worker stopping" in line for line in command.stderr)
    command.send_signal(number)
    command.communicate(timeout=60)  # The pipes stay open until the child has exited too.
    assert command.returncode == -number


@pytest.mark.parametrize(
    ("target", "text"), [("app", "such as"), ("absent:w", "not found"), ("app:queue", "no Worker")]
)
def test_command_usage(target, text):
    run = python("-m", "queuebox", target)
    assert run.returncode == 2
    assert text in run.stderr

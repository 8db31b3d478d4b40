import multiprocessing
import os
import signal
import sys
import time
from contextlib import ExitStack
from subprocess import PIPE

import app
import pytest
from conftest import python, running, wait_for_group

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


def test_job_without_a_timeout_saves_a_checkpoint(client, queue):
    worker = Worker(client)
    worker.handler(queue, timeout=None, processes=True)(app.handle)
    with worker:
        assert queue.enqueue("save", max_attempts=1).result() != os.getpid()


def test_follow_up_and_transaction(client, queue):
    worker = Worker(client)
    worker.handler(queue, processes=True)(app.handle)
    with worker:
        queue.enqueue("follow up", max_attempts=1).result()
        assert queue.result(idempotency_key="next") == "committed"


@pytest.mark.parametrize("processes", [False, True])
@pytest.mark.parametrize("handler", [app.swap, app.swap_async])
def test_context_variables_do_not_outlive_a_job(client, queue, handler, processes):
    worker = Worker(client)
    worker.handler(queue, processes=processes)(handler)
    with worker:
        assert [queue.enqueue(tenant).result() for tenant in "ab"] == ["nobody"] * 2


def test_process_that_a_handler_forks_can_be_terminated(client, queue):
    worker = Worker(client)
    worker.handler(queue, processes=True)(app.handle)
    with worker:
        assert queue.enqueue("terminate a fork").result() == -signal.SIGTERM


def test_local_function_is_rejected_at_start(client, queue):
    worker = Worker(client)
    worker.handler(queue, processes=True)(lambda job: None)
    with pytest.raises(QueueBoxError, match="top level of a module"):
        worker.start()


@pytest.fixture
def start(queue, monkeypatch):
    """Yields a function that runs Python in a new process group.

    All descendants inherit the pipes, so `communicate` returns only after they have exited too.
    """
    monkeypatch.setenv("QUEUE", queue.name)
    options = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE, "start_new_session": True}
    with ExitStack() as stack:
        yield lambda *arguments: stack.enter_context(running(sys.executable, *arguments, **options))


def test_signal_to_the_process_group_lets_handlers_finish(queue, start):
    sent = queue.enqueue("read a line", max_attempts=1)
    worker = start("-m", "queuebox", "app:worker")
    assert worker.stdout.readline() == "started\n"
    os.killpg(worker.pid, signal.SIGINT)
    assert "worker started" in worker.communicate("\n", timeout=60)[1]
    assert worker.returncode == 0
    assert sent.result()


def test_signal_to_the_process_group_spares_a_starting_process(queue, start, tmp_path):
    # A child runs the main module before any code of the SDK.
    (tmp_path / "main.py").write_text("""
import os, sys
sys.path.append(os.getcwd())
if __name__ == "__main__":
    import app
    app.worker.run()
else:
    os.killpg(0, 15)
""")
    sent = queue.enqueue("pid", max_attempts=1)
    worker = start(tmp_path / "main.py")
    assert "failed to start" not in worker.communicate(timeout=60)[1]
    assert sent.result(timeout=0)


def test_process_logs_at_the_level_of_its_parent(queue, start):
    sent = queue.enqueue("log")
    worker = start("-m", "queuebox", "app:worker")
    sent.result()
    worker.terminate()
    assert "INFO from the handler" in worker.communicate(timeout=60)[1]


@pytest.mark.parametrize(
    ("name", "number"), [("async_worker", signal.SIGINT), ("worker", signal.SIGINT)]
)
def test_second_signal_ends_the_worker_and_its_processes(queue, start, name, number):
    queue.enqueue("hold the GIL" if sys.platform == "linux" else "hang")
    worker = start("-m", "queuebox", f"app:{name}")
    assert worker.stdout.readline() == "started\n"
    worker.send_signal(number)
    assert any("worker stopping" in line for line in worker.stderr)
    worker.terminate()
    time.sleep(1.1)  # An earlier SIGINT counts as a copy of the first.
    worker.send_signal(number)
    assert "releasing" not in worker.communicate(timeout=60)[1]
    assert worker.returncode == -number


def test_interpreter_exit_ends_handlers_and_their_programs(queue, start):
    crash = queue.enqueue("crash in a program", max_attempts=1)
    queue.enqueue("hold the GIL")
    worker = start("-c", "import app; app.worker.start(); input()")
    assert worker.stdout.readline() == "started\n"
    with pytest.raises(MessageFailedError):
        crash.result()
    assert "Traceback" not in worker.communicate("\n", timeout=60)[1]
    assert worker.returncode == 0


def test_failure_to_start_a_process_does_not_count_as_an_attempt(queue, start, monkeypatch):
    monkeypatch.setenv("HANG_ON_IMPORT", "1")
    queue.enqueue("pid")
    worker = start("-m", "queuebox", "app:worker")
    child = int(worker.stdout.readline())
    worker.terminate()
    assert any("worker stopping" in line for line in worker.stderr)
    os.kill(child, signal.SIGKILL)
    assert "failed to start" in worker.communicate(timeout=60)[1]
    assert [handle.attempt for handle in queue.claim(wait=60)] == [1]


@pytest.mark.parametrize(
    ("target", "text"), [("app", "such as"), ("absent:w", "not found"), ("app:queue", "no Worker")]
)
def test_command_usage(target, text):
    run = python("-m", "queuebox", target)
    assert run.returncode == 2
    assert text in run.stderr


def test_process_is_replaced_after_max_jobs(client, queue):
    worker = Worker(client)
    worker.handler(queue, processes=True, max_jobs=2)(app.handle)
    with worker:
        first, second, third = (queue.enqueue("pid").result() for _ in range(3))
    assert first == second != third


def test_process_exits_normally_after_its_last_job(queue, start):
    sent = queue.enqueue("leave a program")
    worker = start("-m", "queuebox", "app:one_job_worker")
    assert worker.stdout.readline() == "exited\n"
    wait_for_group(sent.result())
    assert worker.poll() is None


def test_process_that_hangs_at_its_exit_is_killed(queue, start):
    hanging = queue.enqueue("hang at exit")
    worker = start("-m", "queuebox", "app:one_job_worker")
    assert worker.stdout.readline() == "exiting\n"
    assert queue.enqueue("pid", max_attempts=1).result() != hanging.result()
    wait_for_group(hanging.result())


def test_idle_process_exits_normally_at_a_stop(queue, start):
    sent = queue.enqueue("leave a program")
    worker = start("-m", "queuebox", "app:worker")
    sent.result()
    worker.terminate()
    output, errors = worker.communicate(timeout=60)
    assert (output, worker.returncode) == ("exited\n", 0) and "Traceback" not in errors


def test_stop_timeout_limits_the_exit_of_a_process(client, queue, monkeypatch):
    monkeypatch.setattr("queuebox._processes._EXIT_TIMEOUT", 600)
    worker = Worker(client, stop_timeout=0.5)
    worker.handler(queue, processes=True)(app.handle)
    with worker:
        pid = queue.enqueue("hang at exit").result()
    wait_for_group(pid)

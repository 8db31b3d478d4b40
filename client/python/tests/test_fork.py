import http.client
import os
import signal
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
from conftest import python, running, serve

from queuebox import Client


@contextmanager
def gunicorn(arguments):
    """Runs two Gunicorn workers, and yields a function that returns the body for a path."""

    def get(path):
        with closing(http.client.HTTPConnection(*listener.getsockname(), timeout=60)) as web:
            web.request("GET", path)
            return web.getresponse().read().decode()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd = listener.fileno()
        command = f"-m gunicorn --no-control-socket -t 0 -w 2 -b fd://{fd} {arguments}".split()
        with running(sys.executable, *command, pass_fds=[fd], start_new_session=True) as process:
            yield get
            os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize(
    "options", ["", "--preload", "--threads 4", "--threads 4 --preload", "-k gevent"]
)
def test_gunicorn_enqueues_through_a_restart_of_the_server(tmp_path, monkeypatch, options):
    storage = f"sqlite://{tmp_path}/db"
    numbers = [str(n) for n in range(200)]
    killed = threading.Event()

    def view(number):
        if int(number) >= 100:
            killed.wait()
        return get(f"/?{number}")

    with ExitStack() as stack:
        with serve(storage) as address:
            monkeypatch.setenv("QUEUEBOX_SERVER", address)
            get = stack.enter_context(gunicorn(f"{options} app:web(False)"))
            pool = stack.enter_context(ThreadPoolExecutor(8))
            stack.callback(killed.set)
            responses = [pool.submit(view, number) for number in numbers]
            responses[30].result()
        killed.set()
        with serve(storage, listen=address), Client(timeout=60) as client:
            assert {response.result() for response in responses} == {"enqueued"}
            stored = [handle.data for handle in client.queue("app").claim(1000)]
    assert sorted(stored) == sorted(numbers)


@pytest.mark.parametrize(
    ("call_before_fork", "response", "stored"),
    [(False, "enqueued", ["child", "child"]), (True, "remove --preload", ["parent"])],
)
def test_gunicorn(queue, monkeypatch, call_before_fork, response, stored):
    monkeypatch.setenv("QUEUE", queue.name)
    with gunicorn(f"--preload app:web({call_before_fork})") as get:
        for path in ("/inherited", "/new"):
            assert response in get(path)
    assert [handle.data for handle in queue.claim(10)] == stored


def test_forked_worker_is_named_after_its_own_process(server):
    program = """
import app, logging, os
logging.basicConfig(level=logging.INFO)
if pid := os.fork():
    os.wait()
    print(pid)
else:
    with app.worker:
        pass
"""
    run = python("-c", program)
    assert f"id {socket.gethostname()}-{int(run.stdout)}-" in run.stderr


def test_script_declares_its_settings_and_can_still_fork(queue):
    program = f"""
import os, sqlite3, sys
from queuebox import Client, QueueSettings

def enqueue(name):
    queue = client.queue(name, settings=QueueSettings(max_attempts=3))
    queue.enqueue_in(sqlite3.connect(os.environ["DATABASE"], timeout=60, isolation_level=None), 1)
    return queue

client = Client(timeout=60)
enqueue("{queue.name}")
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
enqueue("{queue.name}-child").enqueue(2)
"""
    run = python("-c", program)
    assert run.returncode == 0, run.stderr
    for name in (queue.name, f"{queue.name}-child"):
        [handle] = queue._client.queue(name).claim(wait=60)
        assert handle.max_attempts == 3


def test_process_forked_during_run_can_be_terminated():
    program = """
import os, signal
from queuebox._signals import stop_on_signal

with stop_on_signal(lambda: None):
    if os.fork() == 0:
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    assert int(python("-c", program).stdout) == -signal.SIGTERM


@pytest.mark.parametrize("used", [True, False])
def test_enqueue_at_exit(queue, monkeypatch, used):
    monkeypatch.setenv("QUEUE", queue.name)
    register = "import app, atexit; atexit.register(app.queue.enqueue, 1)"
    run = python("-c", f"{register}; {used} and app.queue.declare()")
    assert [handle.data for handle in queue.claim()] == [1], run.stderr


def test_exit_function_that_runs_after_the_client_closes(queue):
    register = "import atexit; atexit.register(lambda: app.queue.declare())"
    run = python("-c", f"{register}; import app; app.queue.declare()")
    assert "atexit" in run.stderr.splitlines()[-1]


@pytest.mark.parametrize("call", ["queue.claim()", "worker.run()"])
@pytest.mark.parametrize(
    "patch",
    ["import gevent.monkey; gevent.monkey.patch_all()", "import eventlet; eventlet.monkey_patch()"],
)
def test_green_threads_are_refused(patch, call):
    program = f"""
{patch}
from app import client, queue, worker

@worker.handler(client.queue("async"))
async def handle(job): ...

{call}
"""
    run = python("-c", program)
    assert run.returncode == 1
    assert "QueueBoxError: gRPC needs real threads" in run.stderr

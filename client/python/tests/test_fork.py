import http.client
import os
import signal
import socket
import sys
from contextlib import closing

import pytest
from conftest import python, running


@pytest.mark.parametrize(
    ("call_before_fork", "response", "stored"),
    [(False, "enqueued", ["child", "child"]), (True, "remove --preload", ["parent"])],
)
def test_gunicorn(queue, monkeypatch, call_before_fork, response, stored):
    monkeypatch.setenv("QUEUE", queue.name)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd = listener.fileno()
        command = f"-m gunicorn --preload --no-control-socket -w 2 -b fd://{fd}".split()
        command.append(f"app:web({call_before_fork})")
        with running(sys.executable, *command, pass_fds=[fd], start_new_session=True) as gunicorn:
            for path in ("/inherited", "/new"):
                with closing(
                    http.client.HTTPConnection(*listener.getsockname(), timeout=60)
                ) as web:
                    web.request("GET", path)
                    assert response in web.getresponse().read().decode()
            os.killpg(gunicorn.pid, signal.SIGKILL)
    assert [handle.data for handle in queue.claim(10)] == stored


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


@pytest.mark.skipif(sys.version_info[:2] == (3, 12), reason="Python 3.12 starts no thread at exit")
def test_enqueue_at_exit(queue, monkeypatch):
    monkeypatch.setenv("QUEUE", queue.name)
    python("-c", "import app, atexit; atexit.register(app.queue.enqueue, 2); app.queue.enqueue(1)")
    assert [handle.data for handle in queue.claim(2)] == [1, 2]

import json
import logging
import os
import re
import subprocess
import sys
import threading
import time
import uuid
from contextlib import contextmanager
from pathlib import Path

import pytest

from queuebox import Client

TESTS = Path(__file__).parent
SERVER = os.getenv("QUEUEBOX_TEST_SERVER_BIN") or TESTS.parents[2] / "bin/queuebox-server"


@contextmanager
def running(*command, **options):
    """Runs a program in the tests directory, and terminates it afterwards."""
    with subprocess.Popen(command, cwd=TESTS, text=True, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], cwd=TESTS, text=True, capture_output=True)


def wait_for_group(leader):
    """Waits until a process and the programs that it started have ended."""
    command = ["ps", "-A", "-o", "pgid=", "-o", "stat="]
    deadline = time.monotonic() + 60
    # An orphan stays a zombie in a container whose first process does not reap it.
    while re.search(rf"(?m)^ *{leader} +[^Z ]", subprocess.check_output(command, text=True)):
        assert time.monotonic() < deadline, f"a process of group {leader} is still running"
        time.sleep(0.1)


@contextmanager
def serve(storage, *flags, listen="127.0.0.1:0"):
    """Runs a server and yields its address."""
    flags += (f"--listen={listen}", "--http-listen=off", "--metrics-listen=off")
    flags += ("--log-format=json", "--auto-migrate")
    flags += (
        f"--storage={storage}",
        "--allow-unsafe-durability",
        "--poll-interval=20ms",
        "--drain-timeout=100ms",
    )
    with running(
        SERVER, *flags, env={}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as server:
        started = {}
        while started.get("msg") != "ready":
            print(line := server.stdout.readline())
            started |= json.loads(line)
        reader = threading.Thread(target=server.stdout.read, daemon=True)
        reader.start()
        try:
            yield started["grpc"]
        finally:
            server.kill()
            reader.join()


@pytest.fixture(scope="session")
def server(tmp_path_factory):
    """Runs a SQLite server, and sets QUEUEBOX_SERVER and DATABASE."""
    path = tmp_path_factory.mktemp("server") / "queuebox.db"
    with serve(f"sqlite://{path}") as address:
        os.environ.update(QUEUEBOX_SERVER=address, DATABASE=str(path))
        yield address


@pytest.fixture
def client(server, caplog):
    with Client(timeout=60) as client:
        yield client
    # asyncio logs the exceptions that escape from the client thread's callbacks and tasks.
    assert not [
        r for r in caplog.get_records("call") if r.name == "asyncio" and r.levelno >= logging.ERROR
    ]


@pytest.fixture
def queue(client):
    return client.queue(uuid.uuid4().hex)

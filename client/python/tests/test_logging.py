"""Log handlers that misbehave. Each test has its own process, which a failure would freeze."""

import subprocess
import sys

import pytest

PROGRAM = """
import contextvars, logging, sys, threading, time, uuid
from queuebox import Client, Worker

client = Client(timeout=60)
jobs, mail = client.queue(uuid.uuid4().hex), client.queue(uuid.uuid4().hex)
tenant = contextvars.ContextVar("tenant")
tenant.set("acme")

class Handler(logging.Handler):
    def handle(self, record):
        print(tenant.get(None), record.getMessage(), flush=True)
        {action}

logging.basicConfig(handlers=[Handler()], level=logging.INFO)
worker = Worker(client)
worker.handler(jobs)(lambda job: job.data)
with worker:
    assert jobs.enqueue(7).result(60) == 7
    {meanwhile}
print("stopped", flush=True)
"""


def run(action, meanwhile=""):
    program = PROGRAM.format(action=action, meanwhile=meanwhile)
    return subprocess.check_output([sys.executable, "-c", program], text=True, timeout=90)


@pytest.mark.parametrize("action", ["1 / 0", "sys.exit(1)"])
def test_failing_handler_gets_later_records_with_their_context(server, action):
    output = run(action)
    assert output.index("acme worker stopping") < output.index("stopped")


def test_handler_can_enqueue(server):
    run("mail.enqueue(1)", meanwhile="mail.claim(wait=60)[0].complete()")


def test_blocked_handler_does_not_stop_the_worker(server):
    flood = "for _ in range(2000): client._core.runtime.post(logging.getLogger('queuebox').info, 1)"
    assert run("threading.Event().wait()", meanwhile=flood).endswith("stopped\n")

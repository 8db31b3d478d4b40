"""An application that the tests run in other processes."""

import os
import signal
import sqlite3
import time
from contextlib import closing

from queuebox import Client, QueueBoxError, Worker

client = Client(timeout=60)
queue = client.queue(os.getenv("QUEUE", "app"))
worker = Worker(client)


@worker.handler(queue, processes=True)
def handle(job):
    match job.data:
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "hang":
            print("started", flush=True)
            time.sleep(600)
        case "wait":
            print("started", flush=True)
            return job.cancellation.wait()
        case "transaction":
            with closing(sqlite3.connect(os.environ["DATABASE"], timeout=60)) as db, db:
                job.complete_in(db, "committed")
        case "follow up":
            job.follow_up(client.queue(job.queue), "transaction", idempotency_key="next")
    return os.getpid()


def web(call_before_fork):
    if call_before_fork:
        queue.enqueue("parent")

    def application(environ, start_response):
        start_response("200 OK", [])
        target = Client(timeout=60).queue(queue.name) if environ["PATH_INFO"] == "/new" else queue
        try:
            target.enqueue("child")
        except QueueBoxError as error:
            return [str(error).encode()]
        return [b"enqueued"]

    return application

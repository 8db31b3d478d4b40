"""An application that the tests run in other processes."""

import atexit
import ctypes
import logging
import multiprocessing
import os
import signal
import sqlite3
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import ContextVar

from queuebox import AsyncWorker, Client, QueueBoxError, Worker

client = Client(timeout=60)
queue = client.queue(os.getenv("QUEUE", "app"))
worker = Worker(client)
async_worker = AsyncWorker(client)
tenant = ContextVar("tenant", default="nobody")

if os.getenv("HANG_ON_IMPORT") and multiprocessing.current_process().name != "MainProcess":
    print(os.getpid(), flush=True)
    time.sleep(600)


@worker.handler(queue, processes=True)
@async_worker.handler(queue, processes=True)
def handle(job):
    match job.data:
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "hang":
            print("started", flush=True)
            time.sleep(600)
        case "hold the GIL":
            ctypes.PyDLL(None).system(b"echo started; sleep 100")
        case "crash in a program":
            subprocess.run("kill -9 $PPID; sleep 100", shell=True)
        case "read a line":
            subprocess.run("echo started; read line", shell=True, check=True)
        case "terminate a fork":
            if os.fork() == 0:
                signal.raise_signal(signal.SIGTERM)
                os._exit(0)
            return os.waitstatus_to_exitcode(os.wait()[1])
        case "leave a program":
            atexit.register(print, "exited", flush=True)
            os.system("sleep 100 &")
        case "hang at exit":
            atexit.register(time.sleep, 600)
            atexit.register(print, "exiting", flush=True)
        case "save":
            job.save_checkpoint(1)
        case "log":
            logging.getLogger("app").info("from the handler")
        case "wait":
            return job.cancellation.wait()
        case "transaction":
            with closing(sqlite3.connect(os.environ["DATABASE"], timeout=60)) as db, db:
                job.complete_in(db, "committed")
        case "follow up":
            job.follow_up(client.queue(job.queue), "transaction", idempotency_key="next")
    return os.getpid()


one_job_worker = Worker(client)
one_job_worker.handler(queue, processes=True, max_jobs=1)(handle)

stuck_worker = Worker(client, stop_timeout=0.05)
stuck_async_worker = AsyncWorker(client, stop_timeout=0.05)


@stuck_worker.handler(queue, timeout=0.05)
@stuck_async_worker.handler(queue, timeout=0.05)
async def hang(job):
    """Blocks its event loop, and a thread for which the interpreter waits at its exit."""
    ThreadPoolExecutor().submit(time.sleep, 600).result()


terminated_worker = AsyncWorker(client, stop_timeout=0.05)


@terminated_worker.handler(queue)
async def hang_after_sigterm(job):
    signal.raise_signal(signal.SIGTERM)
    await hang(job)


def swap(job):
    previous = tenant.get()
    tenant.set(job.data)
    return previous


async def swap_async(job):
    return swap(job)


def web(call_before_fork):
    if call_before_fork:
        queue.enqueue("parent")

    def application(environ, start_response):
        start_response("200 OK", [])
        target = Client(timeout=60).queue(queue.name) if environ["PATH_INFO"] == "/new" else queue
        try:
            target.enqueue(environ["QUERY_STRING"] or "child")
        except QueueBoxError as error:
            return [str(error).encode()]
        return [b"enqueued"]

    return application

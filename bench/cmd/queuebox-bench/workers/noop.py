"""The no-op Python worker. See ../sdkworker.go for the protocol."""

import gc
import itertools
import os
import sys

from queuebox import Client, Job, Worker

variant, concurrency, backlog = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
handled = itertools.count(1)


def noop(job: Job[object]) -> None:
    if next(handled) % backlog <= 1:
        os.write(1, b"handled\n")


async def async_noop(job: Job[object]) -> None:
    noop(job)


client = Client()
worker = Worker(client)
register = worker.handler(client.queue("bench"), concurrency=concurrency)
register(async_noop if variant == "python-asyncio" else noop)
with worker:
    for _ in sys.stdin:
        gc.collect()
        os.write(1, b"0\n")  # CPython does not report its heap size.

"""Runs a worker until SIGTERM or SIGINT. If the worker fails or is stuck, it exits with 1."""

import argparse
import asyncio
import importlib
import logging
import sys

from . import AsyncWorker, QueueBoxError, Worker
from ._processes import LOG_FORMAT


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m queuebox", description=__doc__)
    parser.add_argument("worker", metavar="MODULE:NAME", help="the worker, such as app:worker")
    module_name, _, name = parser.parse_args().worker.partition(":")
    if not module_name or not name:
        parser.error("name the worker as MODULE:NAME, such as app:worker")

    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name != module_name:
            raise
        parser.error(f"module {module_name!r} not found; change to its directory or set PYTHONPATH")

    worker = getattr(module, name, None)
    # This call has no effect if the application has configured logging.
    logging.basicConfig(level=logging.INFO, format=LOG_FORMAT)
    if not isinstance(worker, Worker | AsyncWorker):
        parser.error(f"module {module_name!r} has no Worker or AsyncWorker named {name!r}")

    worker._exit_if_stuck()
    try:
        if isinstance(worker, Worker):
            worker.run()
        else:
            asyncio.run(worker.run())
    except QueueBoxError as error:
        sys.exit(f"queuebox: {error}")


if __name__ == "__main__":
    main()

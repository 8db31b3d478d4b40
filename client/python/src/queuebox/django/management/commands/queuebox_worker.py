import logging
from argparse import ArgumentParser
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from queuebox import QueueBoxError
from queuebox.django._backend import QueueBoxBackend, known_tasks
from queuebox.django._tasks_api import DEFAULT_TASK_BACKEND_ALIAS, task_backends
from queuebox.django._worker import create_worker


class Command(BaseCommand):
    help = "Runs tasks from QueueBox until SIGTERM or SIGINT."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add = parser.add_argument
        add("--backend", default=DEFAULT_TASK_BACKEND_ALIAS, help="the alias in TASKS")
        add("--queue", action="append", help="a queue to serve; repeatable (default: all QUEUES)")
        add("--concurrency", type=int, default=1, help="threads for each queue (default: 1)")
        add("--prefetch", type=int, default=0, help="quick tasks to claim ahead (default: 0)")
        add("--timeout", type=float, default=1800, help="seconds for an attempt (default: 1800)")
        add("--stop-timeout", type=float, default=30, help="seconds for a shutdown (default: 30)")

    def handle(self, *_: str, **options: Any) -> None:
        alias = options["backend"]
        backend = task_backends[alias] if alias in task_backends.settings else None
        if not isinstance(backend, QueueBoxBackend):
            raise CommandError(f"TASKS[{alias!r}] must use queuebox.django.QueueBoxBackend")
        if backend.testing:
            raise CommandError(
                f"TASKS[{alias!r}] only records tasks; use queuebox.django.testing.run_task, "
                'or set its option "testing" to False'
            )

        queues = set(options["queue"] or backend.queues)
        if unknown := queues - backend.queues:
            raise CommandError(f"the QUEUES of TASKS[{alias!r}] lack {', '.join(sorted(unknown))}")
        if not known_tasks():
            raise CommandError("found no @task; define one in the tasks.py of an installed app")

        log = logging.getLogger("queuebox")
        if not log.hasHandlers():  # Django's default configuration covers only its own loggers.
            log.addHandler(handler := logging.StreamHandler())
            handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
            log.setLevel(logging.INFO if options["verbosity"] else logging.WARNING)

        connections.close_all()  # This thread makes no more queries.
        names = ("concurrency", "prefetch", "timeout", "stop_timeout")
        limits = {name: options[name] for name in names}
        try:
            worker = create_worker(backend, sorted(queues), **limits)
            worker._exit_if_stuck()
            worker.run()
        except (QueueBoxError, ImproperlyConfigured) as error:
            raise CommandError(error) from error

from argparse import ArgumentParser
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from queuebox import QueueBoxError
from queuebox.django._backend import QueueBoxBackend, known_tasks
from queuebox.django._processes import process_hooks, show_worker_log
from queuebox.django._tasks_api import DEFAULT_TASK_BACKEND_ALIAS, task_backends
from queuebox.django._worker import create_worker


class Command(BaseCommand):
    help = "Runs tasks from QueueBox until SIGTERM or SIGINT."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add = parser.add_argument
        add("--backend", default=DEFAULT_TASK_BACKEND_ALIAS, help="the alias in TASKS")
        add("--queue", action="append", help="a queue to serve; repeatable (default: all QUEUES)")
        pools = ("threads", "processes")
        add("--pool", choices=pools, default="threads", help="what runs tasks (default: threads)")
        add("--concurrency", type=int, default=1, help="each queue's pool size (default: 1)")
        add("--max-tasks-per-child", type=int, metavar="N", help="replace a process after N tasks")
        add("--prefetch", type=int, default=0, help="quick tasks to claim ahead (default: 0)")
        add("--timeout", type=float, default=1800, help="seconds for an attempt (default: 1800)")
        add("--stop-timeout", type=float, default=30, help="seconds for a shutdown (default: 30)")

    def handle(self, *_: str, **options: Any) -> None:
        alias = options["backend"]
        backend = task_backends[alias] if alias in task_backends.settings else None
        if not isinstance(backend, QueueBoxBackend):
            raise CommandError(f"TASKS[{alias!r}] must use queuebox.django.QueueBoxBackend")
        if backend.testing:
            from queuebox.django.testing import EagerBackend  # It imports Django's test tools.

            if isinstance(backend, EagerBackend):
                raise CommandError(
                    f"TASKS[{alias!r}] uses EagerBackend, which runs tasks without a worker; "
                    "use queuebox.django.QueueBoxBackend"
                )
            raise CommandError(
                f"TASKS[{alias!r}] only records tasks; use queuebox.django.testing.run_task, "
                'or set its option "testing" to False'
            )

        queues = set(options["queue"] or backend.queues)
        if unknown := queues - backend.queues:
            raise CommandError(f"the QUEUES of TASKS[{alias!r}] lack {', '.join(sorted(unknown))}")
        if not known_tasks():
            raise CommandError("found no @task; define one in the tasks.py of an installed app")

        processes = options["pool"] == "processes"
        max_jobs = options["max_tasks_per_child"]
        if max_jobs is not None and not processes:
            raise CommandError("--max-tasks-per-child needs --pool=processes")
        if max_jobs is not None and max_jobs < 1:
            raise CommandError(f"--max-tasks-per-child must be at least 1, not {max_jobs}")

        show_worker_log(options["verbosity"])
        connections.close_all()  # This thread makes no more queries.
        names = ("concurrency", "prefetch", "timeout", "stop_timeout")
        limits = {name: options[name] for name in names}
        try:
            worker = create_worker(
                backend, sorted(queues), processes=processes, max_jobs=max_jobs, **limits
            )
            worker._process_hooks = process_hooks(backend, options["verbosity"])
            worker._exit_if_stuck()
            worker.run()
        except (QueueBoxError, ImproperlyConfigured) as error:
            raise CommandError(error) from error

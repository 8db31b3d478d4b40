"""A URLconf with a task and a receiver, which only the system checks import."""

import json
from importlib import import_module

from django.conf import settings

from . import TASKS_MODULE
from .tasks import sql, task

urlpatterns = []


@task
def from_the_urlconf():
    return "ran"


def record(sender, task_result, **_):
    """Stores the signal in the table that the setting SIGNALS names."""
    errors = [error.traceback for error in task_result.errors]
    row = json.dumps([task_result.id, task_result.status, errors, task_result.worker_ids[-1]])
    sql(f"INSERT INTO {settings.SIGNALS} (v) VALUES ($${row}$$)")


import_module(f"{TASKS_MODULE}.signals").task_finished.connect(record)

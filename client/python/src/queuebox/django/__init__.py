"""A Django app with a django.tasks backend and the queuebox_worker command."""

import django

if django.VERSION < (5, 2):
    raise ImportError(f"queuebox.django needs Django 5.2 or later, not {django.get_version()}")

from ._backend import QueueBoxBackend
from ._worker import JobContext, complete

__all__ = ["JobContext", "QueueBoxBackend", "complete"]

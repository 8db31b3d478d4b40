"""The Django app of test_django.py."""

import django

TASKS_MODULE = "django.tasks" if django.VERSION >= (6,) else "django_tasks"

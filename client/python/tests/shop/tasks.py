import asyncio
import atexit
import logging
import os
import signal
import smtplib
import subprocess
import threading
import time
from contextlib import ExitStack
from functools import wraps
from importlib import import_module

from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.utils import timezone, translation

from queuebox.django import complete

from . import TASKS_MODULE

task = import_module(TASKS_MODULE).task


def sql(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None


@task
def tidy():
    return "tidied"


@task
def connect():
    smtplib.SMTP("127.0.0.1", 1)


@task
async def connect_async():
    smtplib.SMTP("127.0.0.1", 1)


@task
def add(a, b=0):
    return a + b


@task(takes_context=True)
def succeed_at(context, attempt):
    if context.attempt < attempt:
        raise KeyError("too early")
    return [context.task_result.id, context.attempt, context.task_result.task.priority]


@task
def return_invalid(kind):
    return {"set": {1}, "nan": float("nan"), "large": "x" * (2 << 20)}[kind]


def with_user(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function("ann", *args, **kwargs)

    return wrapper


@task
@with_user
def greet(user, greeting):
    return greeting + user


@task
async def add_async(a):
    return a


@task
def switch_locale():
    before = [translation.get_language(), timezone.get_current_timezone_name()]
    translation.activate("de")
    timezone.activate("Asia/Tokyo")
    return before


@task
def hang():
    threading.Event().wait()


@task
def run_sql(statement):
    return sql(statement)


@task
async def run_sql_async(statement):
    return await sync_to_async(sql)(statement)


@task
def count_logged_queries():
    return len(connection.queries_log)


@task
def leave_a_transaction_open():
    transaction.atomic().__enter__()


@task
async def wait_forever():
    await asyncio.Event().wait()


@task(takes_context=True)
def insert(context, table, fail_first=False):
    with transaction.atomic():
        complete(context, context.attempt)
        sql(f"INSERT INTO {table} VALUES ('{context.attempt}')")
        if fail_first and context.attempt == 1:
            raise KeyError


@task(takes_context=True)
def roll_back_and_return(context):
    with transaction.atomic():
        complete(context)
        transaction.set_rollback(True)


@task(takes_context=True)
def complete_at_depth(context, depth):
    with ExitStack() as stack:
        for _ in range(depth):
            stack.enter_context(transaction.atomic())
        complete(context)


@task(takes_context=True)
def commit_and_raise(context):
    with transaction.atomic():
        complete(context)
    raise KeyError


@task(takes_context=True)
def outlive(context, commit=False, fail=False):
    """Ends after its cancellation signal."""
    if commit:
        with transaction.atomic():
            complete(context, "committed")
    context.job.cancellation.wait()
    if fail:
        context.job.cancellation.check()
    return "late"


@task(takes_context=True)
def hang_in_transaction(context, table, completing=False):
    with transaction.atomic():
        if completing:
            complete(context)
        sql(f"INSERT INTO {table} VALUES ('uncommitted')")
        threading.Event().wait()


@task(takes_context=True)
def crash_once(context, table):
    """Crashes while `wait_for_crash` runs."""
    if context.attempt == 1:
        while not sql(f"SELECT count(*) FROM {table}"):
            time.sleep(0.01)
        os.kill(os.getpid(), signal.SIGKILL)


@task
def wait_for_crash(table, signals):
    sql(f"INSERT INTO {table} VALUES ('started')")
    while not sql(f"SELECT count(*) FROM {signals}"):
        time.sleep(0.01)


@task
def leave_a_program(table):
    atexit.register(sql, f"INSERT INTO {table} VALUES ('exited')")
    subprocess.Popen(["sleep", "600"])
    return os.getpid()


@task
def log():
    for name in (__name__, "django"):
        logging.getLogger(name).warning("warning from %s", name)
        logging.getLogger(name).info("info from %s", name)
    raise KeyError


@task(takes_context=True)
def complete_and_enqueue(context, queue):
    context.job.save_checkpoint(1)
    with transaction.atomic():
        complete(context, add_async.using(queue_name=queue).enqueue(7).id)


@task(takes_context=True)
def follow(context):
    """Runs the test's function."""
    return follow.func.script(context)


@task(takes_context=True)
async def follow_async(context):
    return await follow.func.script(context)


@task(backend="immediate")
def from_another_backend():
    return "ran"


def not_a_task():
    return "ran"

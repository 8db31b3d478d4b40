"""An application's own tests, which test_django.py runs with Django's test runner."""

from contextlib import suppress
from functools import partial

from django.core.exceptions import SynchronousOnlyOperation
from django.core.management import CommandError, call_command
from django.db import transaction
from django.test import TestCase, TransactionTestCase
from django.utils import translation

from queuebox import QueueBoxError
from queuebox.django._tasks_api import TaskResultDoesNotExist
from queuebox.django.testing import capture_tasks, run_task

from . import tasks


class Checks:
    databases = "__all__"

    def test_rollback_discards_tasks(self):
        for backend in ("default", "remote"):
            for database in ("default", "other"):
                add = tasks.add.using(backend=backend)
                with capture_tasks() as captured:
                    first = add.enqueue(1)
                    with transaction.atomic(database):
                        with suppress(KeyError), transaction.atomic(database):
                            lost = add.enqueue(2)
                            raise KeyError
                        last = add.enqueue(3)
                self.assertEqual(captured, [first, last])
                self.assertEqual(add.get_result(last.id).status, "READY")
                self.assertRaises(TaskResultDoesNotExist, lost.refresh)

    def test_invalid_call_is_refused(self):
        self.assertRaises(QueueBoxError, tasks.add.enqueue, float("nan"))

    def test_task_completes_in_its_transaction(self):
        tasks.sql("CREATE TABLE t (v TEXT)")
        self.addCleanup(tasks.sql, "DROP TABLE t")
        result = tasks.insert.enqueue("t", fail_first=True)
        self.assertEqual(run_task(result).status, "READY")
        self.assertEqual(run_task(result).return_value, 2)
        self.assertEqual([error.exception_class for error in result.errors], [KeyError])
        self.assertEqual(tasks.insert.get_result(result.id).status, "SUCCESSFUL")
        self.assertEqual(tasks.sql("SELECT group_concat(v) FROM t"), "2")
        self.assertEqual(run_task(tasks.roll_back_and_return.enqueue()).status, "READY")

    def test_retry_policy_fails_the_task(self):
        result = tasks.succeed_at.enqueue(3)
        self.assertEqual([run_task(result).status for _ in range(2)], ["READY", "FAILED"])

    def test_completion_needs_the_outermost_block(self):
        for depth, text in ((0, "autocommit"), (2, "savepoint")):
            result = run_task(tasks.complete_at_depth.enqueue(depth))
            self.assertEqual(result.status, "READY")
            self.assertIn(text, result.errors[0].traceback)
        with transaction.atomic():  # The test's own blocks do not count.
            self.assertEqual(run_task(tasks.complete_at_depth.enqueue(1)).status, "SUCCESSFUL")

    async def test_async_code_needs_aenqueue(self):
        self.assertRaisesRegex(SynchronousOnlyOperation, "aenqueue", tasks.add.enqueue, 1)
        with capture_tasks() as captured:
            result = await tasks.add.aenqueue(1)
        self.assertEqual(captured, [result])

    def test_task_leaves_the_language_of_the_test(self):
        run_task(tasks.switch_locale.enqueue())
        self.assertEqual(translation.get_language(), "en-us")

    def test_worker_does_not_start(self):
        self.assertRaisesRegex(CommandError, "run_task", call_command, "queuebox_worker")


class InTransaction(Checks, TestCase):
    def test_enqueue_after_the_commit(self):
        with capture_tasks() as captured, self.captureOnCommitCallbacks(execute=True):
            transaction.on_commit(partial(tasks.add.enqueue, 1, b=2))
        self.assertEqual([run_task(result).return_value for result in captured], [3])


class WithoutTransaction(Checks, TransactionTestCase):
    pass

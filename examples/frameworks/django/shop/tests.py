from django.test import TestCase
from queuebox.django.testing import capture_tasks, run_task

from .models import Order, Shipment


class OrderTests(TestCase):
    def order(self, item):
        with capture_tasks() as tasks:
            self.client.post("/orders", {"item": item}, content_type="application/json")
        return tasks

    def test_order_is_shipped(self):
        [task] = self.order("tea")
        self.assertEqual(run_task(task).status, "SUCCESSFUL")
        self.assertEqual(Shipment.objects.get().order.item, "tea")

    def test_failed_order_enqueues_nothing(self):
        self.assertEqual(self.order("sold-out"), [])
        self.assertFalse(Order.objects.exists())

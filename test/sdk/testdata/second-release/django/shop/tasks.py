from enum import StrEnum

from django.db import connection, transaction
from django.tasks import task
from queuebox.django import complete

from .models import Shipment

Carrier = StrEnum("Carrier", ["post", "courier"])


@task(queue_name="orders", takes_context=True)
def ship(context, order_id, gift=False, carrier="post"):
    Carrier(carrier)
    with transaction.atomic():
        complete(context)
        Shipment.objects.create(order_id=order_id)


@task(queue_name="orders", takes_context=True)
def receipt(context, order_id):
    with transaction.atomic(), connection.cursor() as cursor:
        complete(context)
        cursor.execute("INSERT INTO receipts (order_id) VALUES (%s)", [order_id])

from django.db import transaction
from django.tasks import task
from queuebox.django import complete

from .models import Shipment


@task(queue_name="orders", takes_context=True)
def ship(context, order_id):
    with transaction.atomic():
        complete(context)
        Shipment.objects.create(order_id=order_id)

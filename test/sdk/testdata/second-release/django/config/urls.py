import json
from contextlib import suppress
from functools import partial

from django.core.exceptions import BadRequest
from django.db import transaction
from django.http import JsonResponse
from django.urls import path
from shop.models import Order
from shop.tasks import receipt, ship


def check_stock(item):
    if item == "sold-out":
        raise BadRequest("sold out")


def place(item):
    order = Order.objects.create(item=item)
    if item == "ice":
        ship.enqueue(order.id, carrier="courier")
    else:
        ship.enqueue(order.id, gift=True)
    return order


@transaction.atomic
def with_receipt(item):
    receipt.enqueue(place(item).id)
    check_stock(item)


@transaction.atomic
def on_commit(item):
    order = Order.objects.create(item=item)
    transaction.on_commit(partial(ship.enqueue, order.id, gift=True))
    check_stock(item)


def autocommit(item):
    check_stock(item)
    place(item)


@transaction.non_atomic_requests
async def aenqueue(request):
    item = json.loads(request.body)["item"]
    check_stock(item)
    order = await Order.objects.acreate(item=item)
    await ship.aenqueue(order.id, gift=True)
    return JsonResponse({}, status=201)


@transaction.atomic
def savepoint(item):
    with suppress(BadRequest), transaction.atomic():
        check_stock(place("sold-out").item)
    with transaction.atomic():
        place(item)
    check_stock(item)


def manual(item):
    transaction.set_autocommit(False)
    try:
        place(item)
        check_stock(item)
        transaction.commit()
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


def atomic_requests(item):
    place(item)
    check_stock(item)


def view(way):
    def create_order(request):
        way(json.loads(request.body)["item"])
        return JsonResponse({}, status=201)

    return create_order if way is atomic_requests else transaction.non_atomic_requests(create_order)


WAYS = {
    "on_commit": view(on_commit),
    "autocommit": view(autocommit),
    "aenqueue": aenqueue,
    "savepoint": view(savepoint),
    "manual": view(manual),
    "atomic_requests": view(atomic_requests),
}

urlpatterns = [
    path("orders", view(with_receipt)),
    path("ways", lambda _: JsonResponse(list(WAYS), safe=False)),
    *[path(f"orders/{name}", way) for name, way in WAYS.items()],
]

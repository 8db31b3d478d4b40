import json

from django.core.exceptions import BadRequest
from django.db import transaction
from django.http import JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST
from shop.models import Order
from shop.tasks import ship


@require_POST
def create_order(request):
    with transaction.atomic():
        order = Order.objects.create(item=json.loads(request.body)["item"])
        result = ship.enqueue(order.id)
        if order.item == "sold-out":
            raise BadRequest("sold out")
    return JsonResponse({"id": order.id, "task": result.id}, status=201)


urlpatterns = [path("orders", create_order)]

from django.db import models


class Order(models.Model):
    item = models.TextField()

    class Meta:
        db_table = "orders"


class Shipment(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)

    class Meta:
        db_table = "shipments"

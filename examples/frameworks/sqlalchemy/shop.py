from database import Order, Session, Shipment
from flask import Flask, abort, request
from queuebox import Client, Job, QueueSettings, Worker

app = Flask(__name__)
client = Client()
orders = client.queue("orders", dict, settings=QueueSettings(max_attempts=10, max_backoff=5))
worker = Worker(client)


@app.post("/orders")
def create_order():
    with Session.begin() as session:
        session.add(order := Order(item=request.json["item"]))
        session.flush()
        orders.enqueue_in(session, {"order_id": order.id})
        if order.item == "sold-out":
            abort(409, "sold out")
    return {"id": order.id}, 201


@worker.handler(orders, concurrency=4)
def ship(job: Job[dict]) -> None:
    with Session.begin() as session:
        job.complete_in(session)
        session.add(Shipment(order_id=job.data["order_id"]))

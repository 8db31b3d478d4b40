from dataclasses import dataclass
from typing import Literal

from database import Order, Session, Shipment, engine
from flask import Flask, abort, request
from queuebox import Client, Job, QueueSettings, Worker
from sqlalchemy import event, text


@dataclass
class Ship:
    order_id: int
    gift: bool = False
    carrier: Literal["post", "courier"] = "post"


app = Flask(__name__)
client = Client()
orders = client.queue("orders", Ship, settings=QueueSettings(max_attempts=7, max_backoff=5))
receipts = orders.task("receipt", Ship)
worker = Worker(client)


def add_order(session):
    session.add(order := Order(item=request.json["item"]))
    session.flush()
    return Ship(order.id, gift=True, carrier="courier" if order.item == "ice" else "post")


def check_stock():
    if request.json["item"] == "sold-out":
        abort(409, "sold out")


@app.post("/orders")
def create_order():
    with Session.begin() as session:
        data = add_order(session)
        orders.enqueue_in(session, data)
        receipts.enqueue_in(session, data)
        check_stock()
    return {"id": data.order_id}, 201


@app.get("/ways")
def ways():
    return ["savepoint", "before_commit", "after_commit", "engine", "autocommit"]


@app.post("/orders/<way>")
def create_order_in(way):
    with Session.begin() as session:
        data = add_order(session)
        if way == "savepoint":
            with session.begin_nested():
                orders.enqueue_in(session, data)
        elif way in ("before_commit", "after_commit"):
            target = session if way == "before_commit" else engine
            event.listen(session, way, lambda _: orders.enqueue_in(target, data))
        check_stock()
    if way == "engine":
        orders.enqueue_in(engine, data)
    elif way == "autocommit":
        with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
            orders.enqueue_in(connection, data)
    return {"id": data.order_id}, 201


@worker.handler(orders, concurrency=4)
def ship(job: Job[Ship]) -> None:
    with Session.begin() as session:
        job.complete_in(session)
        session.add(Shipment(order_id=job.data.order_id))


@worker.handler(receipts)
def receipt(job: Job[Ship]) -> None:
    with Session.begin() as session:
        job.complete_in(session)
        session.execute(text("INSERT INTO receipts VALUES (:order_id)"), vars(job.data))

from dataclasses import dataclass
from typing import Literal

from database import Order, Session, Shipment, database, engine
from fastapi import BackgroundTasks, Body, FastAPI, HTTPException
from queuebox import AsyncClient, AsyncWorker, Job, QueueSettings
from queuebox.fastapi import health, lifespan
from sqlalchemy import text


@dataclass
class Ship:
    order_id: int
    gift: bool = False
    carrier: Literal["post", "courier"] = "post"


client = AsyncClient()
orders = client.queue("orders", Ship, settings=QueueSettings(max_attempts=7, max_backoff=5))
receipts = orders.task("receipt", Ship)
worker = AsyncWorker(client)

app = FastAPI(lifespan=lifespan(worker, database))
app.add_api_route("/health", health(worker))


async def add_order(session, item):
    session.add(order := Order(item=item))
    await session.flush()
    return Ship(order.id, gift=True, carrier="courier" if item == "ice" else "post")


def check_stock(item):
    if item == "sold-out":
        raise HTTPException(409, "sold out")


@app.post("/orders", status_code=201)
async def create_order(item: str = Body(embed=True)):
    async with Session.begin() as session:
        data = await add_order(session, item)
        await orders.enqueue_in(session, data)
        await receipts.enqueue_in(session, data)
        check_stock(item)
    return {"id": data.order_id}


@app.get("/ways")
async def ways():
    return ["savepoint", "engine", "autocommit", "background"]


@app.post("/orders/{way}", status_code=201)
async def create_order_in(way: str, tasks: BackgroundTasks, item: str = Body(embed=True)):
    async with Session.begin() as session:
        data = await add_order(session, item)
        if way == "savepoint":
            async with session.begin_nested():
                await orders.enqueue_in(session, data)
        elif way == "background":
            tasks.add_task(orders.enqueue_in, engine, data)
        check_stock(item)
    if way == "engine":
        await orders.enqueue_in(engine, data)
    elif way == "autocommit":
        async with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
            await orders.enqueue_in(connection, data)


@worker.handler(orders, concurrency=4)
async def ship(job: Job[Ship]) -> None:
    async with Session.begin() as session:
        await job.complete_in_async(session)
        session.add(Shipment(order_id=job.data.order_id))


@worker.handler(receipts)
async def receipt(job: Job[Ship]) -> None:
    async with Session.begin() as session:
        await job.complete_in_async(session)
        await session.execute(text("INSERT INTO receipts VALUES (:order_id)"), vars(job.data))

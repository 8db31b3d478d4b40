from database import Order, Session, Shipment, database
from fastapi import Body, FastAPI, HTTPException
from queuebox import AsyncClient, AsyncWorker, Job, QueueSettings
from queuebox.fastapi import health, lifespan

client = AsyncClient()
orders = client.queue("orders", dict, settings=QueueSettings(max_attempts=10, max_backoff=5))
worker = AsyncWorker(client)

app = FastAPI(lifespan=lifespan(worker, database))
app.add_api_route("/health", health(worker))


@app.post("/orders", status_code=201)
async def create_order(item: str = Body(embed=True)):
    async with Session.begin() as session:
        session.add(order := Order(item=item))
        await session.flush()
        await orders.enqueue_in(session, {"order_id": order.id})
        if item == "sold-out":
            raise HTTPException(409, "sold out")
    return {"id": order.id}


@worker.handler(orders, concurrency=4)
async def ship(job: Job[dict]) -> None:
    async with Session.begin() as session:
        await job.complete_in_async(session)
        session.add(Shipment(order_id=job.data["order_id"]))

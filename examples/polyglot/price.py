"""Step 2: prices an order and requests the payment."""

from dataclasses import dataclass

from queuebox import Client, Job, Worker

PRICES = {"notebook": 450, "pen": 120}  # in cents


@dataclass
class Order:
    customer: str
    item: str
    quantity: int


@dataclass
class Payment:
    customer: str
    cents: int


client = Client()
payments = client.queue("payments", Payment)
worker = Worker(client)


@worker.handler(client.queue("pricing", Order))
def price(job: Job[Order]) -> None:
    cents = PRICES[job.data.item] * job.data.quantity
    print(f"Python      priced the order at {cents} cents", flush=True)
    job.follow_up(payments, Payment(job.data.customer, cents), idempotency_key=job.idempotency_key)


worker.run()

// Step 1: validates an order and passes it on for pricing.
import { Client, Reject, Worker } from "@queuebox/client";

type Order = { customer: string; item: string; quantity: number };

const client = new Client();
const orders = client.queue<Order>("orders");
const pricing = client.queue<Order>("pricing");

const worker = new Worker(client).handle(orders, (job) => {
  const { item, quantity } = job.data;
  console.log(`TypeScript  validating ${quantity} x ${item}`);
  if (!Number.isInteger(quantity) || quantity < 1) {
    throw new Reject("invalid_quantity", "the quantity must be a positive integer");
  }
  job.followUp(pricing, job.data, { idempotencyKey: job.idempotencyKey });
});
await worker.run();

import { completeInTransaction, enqueueInTransaction, fromTypeOrm } from "@queuebox/client/sql";
import { DataSource, EntitySchema } from "typeorm";
import { orders } from "./queue.js";

const key = { type: Number, primary: true, generated: true };
const Order = new EntitySchema({ name: "orders", columns: { id: key, item: { type: String } } });
const Shipment = new EntitySchema({
  name: "shipments",
  columns: { id: key, order_id: { type: Number } },
});
const db = await new DataSource({
  type: "postgres",
  url: process.env.DATABASE_URL,
  entities: [Order, Shipment],
}).initialize();

export const createOrder = (item) =>
  db.transaction(async (manager) => {
    const { id } = await manager.save(Order, { item });
    await enqueueInTransaction(fromTypeOrm(manager, "postgres"), orders, { id });
    if (item === "sold-out") throw new Error("sold out");
    return id;
  });

export const ship = (job) =>
  db.transaction(async (manager) => {
    await completeInTransaction(fromTypeOrm(manager, "postgres"), job);
    await manager.insert(Shipment, { order_id: job.data.id });
  });

export const close = () => db.destroy();

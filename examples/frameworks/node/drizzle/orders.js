import { completeInTransaction, enqueueInTransaction, fromDrizzle } from "@queuebox/client/sql";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable, serial, text } from "drizzle-orm/pg-core";
import { pool } from "./pool.js";
import { orders } from "./queue.js";

const db = drizzle(pool);
const orderTable = pgTable("orders", { id: serial(), item: text() });
const shipmentTable = pgTable("shipments", { orderId: integer("order_id") });

export const createOrder = (item) =>
  db.transaction(async (tx) => {
    const [{ id }] = await tx.insert(orderTable).values({ item }).returning();
    await enqueueInTransaction(fromDrizzle(tx, "postgres", sql), orders, { id });
    if (item === "sold-out") throw new Error("sold out");
    return id;
  });

export const ship = (job) =>
  db.transaction(async (tx) => {
    await completeInTransaction(fromDrizzle(tx, "postgres", sql), job);
    await tx.insert(shipmentTable).values({ orderId: job.data.id });
  });

export const close = () => pool.end();

import { completeInTransaction, enqueueInTransaction, fromPostgresJs } from "@queuebox/client/sql";
import postgres from "postgres";
import { orders } from "./queue.js";

const sql = postgres(process.env.DATABASE_URL);

export const createOrder = (item) =>
  sql.begin(async (tx) => {
    const [{ id }] = await tx`INSERT INTO orders (item) VALUES (${item}) RETURNING id`;
    await enqueueInTransaction(fromPostgresJs(tx), orders, { id });
    if (item === "sold-out") throw new Error("sold out");
    return id;
  });

export const ship = (job) =>
  sql.begin(async (tx) => {
    await completeInTransaction(fromPostgresJs(tx), job);
    await tx`INSERT INTO shipments (order_id) VALUES (${job.data.id})`;
  });

export const close = () => sql.end();

import { completeInTransaction, enqueueInTransaction, fromPg } from "@queuebox/client/sql";
import { pool } from "./pool.js";
import { orders } from "./queue.js";

async function transaction(work) {
  const db = await pool.connect();
  try {
    await db.query("BEGIN");
    const value = await work(db);
    await db.query("COMMIT");
    return value;
  } catch (error) {
    await db.query("ROLLBACK").catch(() => {});
    throw error;
  } finally {
    db.release();
  }
}

export const createOrder = (item) =>
  transaction(async (db) => {
    const { rows } = await db.query("INSERT INTO orders (item) VALUES ($1) RETURNING id", [item]);
    const { id } = rows[0];
    await enqueueInTransaction(fromPg(db), orders, { id });
    if (item === "sold-out") throw new Error("sold out");
    return id;
  });

export const ship = (job) =>
  transaction(async (db) => {
    await completeInTransaction(fromPg(db), job);
    await db.query("INSERT INTO shipments (order_id) VALUES ($1)", [job.data.id]);
  });

export const close = () => pool.end();

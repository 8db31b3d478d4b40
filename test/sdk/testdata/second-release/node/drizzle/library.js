import { fromDrizzle } from "@queuebox/client/sql";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { pool } from "./pool.js";

export const root = drizzle(pool);
export const adapt = (tx) => fromDrizzle(tx, "postgres", sql);
export const transaction = (work) => root.transaction(work);
export const nested = (tx, work) => tx.transaction(work);

export async function insertOrder(tx, item) {
  const { rows } = await tx.execute(sql`INSERT INTO orders (item) VALUES (${item}) RETURNING id`);
  return rows[0].id;
}

export const insertReceipt = (tx, id) => tx.execute(sql`INSERT INTO receipts VALUES (${id})`);

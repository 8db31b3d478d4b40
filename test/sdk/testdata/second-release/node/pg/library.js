import { pool } from "./pool.js";

export { fromPg as adapt } from "@queuebox/client/sql";

export const root = pool;

export async function transaction(work) {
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

export async function nested(db, work) {
  await db.query("SAVEPOINT nested");
  await work(db);
  await db.query("RELEASE SAVEPOINT nested");
}

export async function insertOrder(db, item) {
  const { rows } = await db.query("INSERT INTO orders (item) VALUES ($1) RETURNING id", [item]);
  return rows[0].id;
}

export const insertReceipt = (db, id) => db.query("INSERT INTO receipts VALUES ($1)", [id]);

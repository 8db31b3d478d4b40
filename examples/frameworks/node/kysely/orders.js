import { completeInTransaction, enqueueInTransaction, fromKysely } from "@queuebox/client/sql";
import { Kysely, PostgresDialect, sql } from "kysely";
import { pool } from "./pool.js";
import { orders } from "./queue.js";

const db = new Kysely({ dialect: new PostgresDialect({ pool }) });

export const createOrder = (item) =>
  db.transaction().execute(async (trx) => {
    const [{ id }] = await trx.insertInto("orders").values({ item }).returning("id").execute();
    await enqueueInTransaction(fromKysely(trx, "postgres", sql), orders, { id });
    if (item === "sold-out") throw new Error("sold out");
    return id;
  });

export const ship = (job) =>
  db.transaction().execute(async (trx) => {
    await completeInTransaction(fromKysely(trx, "postgres", sql), job);
    await trx.insertInto("shipments").values({ order_id: job.data.id }).execute();
  });

export const close = () => db.destroy();

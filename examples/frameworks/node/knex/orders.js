import { completeInTransaction, enqueueInTransaction, fromKnex } from "@queuebox/client/sql";
import knex from "knex";
import { orders } from "./queue.js";

const db = knex({ client: "pg", connection: process.env.DATABASE_URL });

export const createOrder = (item) =>
  db.transaction(async (trx) => {
    const [{ id }] = await trx("orders").insert({ item }).returning("id");
    await enqueueInTransaction(fromKnex(trx, "postgres"), orders, { id });
    if (item === "sold-out") throw new Error("sold out");
    return id;
  });

export const ship = (job) =>
  db.transaction(async (trx) => {
    await completeInTransaction(fromKnex(trx, "postgres"), job);
    await trx("shipments").insert({ order_id: job.data.id });
  });

export const close = () => db.destroy();

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import { completeInTransaction, enqueueInTransaction } from "@queuebox/client/sql";
import { pool } from "./pool.js";
import { orders } from "./queue.js";

const db = new PrismaClient({ adapter: new PrismaPg(pool), transactionOptions: { timeout: 60_000 } });

const fromPrisma = (tx) => ({
  dialect: "postgres",
  kind: "$connect" in tx ? "pool" : "transaction",
  run: (sql, values) => tx.$queryRawUnsafe(sql, ...values).catch((error) => {
    const cause = error.meta?.driverAdapterError?.cause;
    throw cause ? Object.assign(new Error(cause.originalMessage), { code: cause.originalCode }) : error;
  }),
});

export const createOrder = (item) =>
  db.$transaction(async (tx) => {
    const { id } = await tx.orders.create({ data: { item } });
    await enqueueInTransaction(fromPrisma(tx), orders, { id });
    if (item === "sold-out") throw new Error("sold out");
    return id;
  });

export const ship = (job) =>
  db.$transaction(async (tx) => {
    await completeInTransaction(fromPrisma(tx), job);
    await tx.shipments.create({ data: { order_id: job.data.id } });
  });

export const close = () => pool.end();

// What the second release adds. Each variant's library.js hides its library.

import { completeInTransaction, enqueueInDatabase, enqueueInTransaction } from "@queuebox/client/sql";
import { adapt, insertOrder, insertReceipt, nested, root, transaction } from "./library.js";
import { orders, receipts } from "./queue.js";

const enqueue = (tx, id, item) =>
  enqueueInTransaction(adapt(tx), orders, { id, gift: true, carrier: item === "ice" ? "courier" : "post" });

async function checkStock(item) {
  if (item === "sold-out") throw new Error("sold out");
}

/** Stores an order, and rolls back after `work` if the item is sold out. */
const order = (item, work) =>
  transaction(async (tx) => {
    const id = await insertOrder(tx, item);
    await work(tx, id);
    await checkStock(item);
    return id;
  });

export const createOrder = (item) =>
  order(item, async (tx, id) => {
    await enqueue(tx, id);
    await enqueueInTransaction(adapt(tx), receipts, { id });
  });

export const ways = {
  concurrent: (item) => order(item, (tx, id) => Promise.all([enqueue(tx, id), checkStock(item)])),
  savepoint: (item) => order(item, (tx, id) => nested(tx, (inner) => enqueue(inner, id, item))),
  async "after-commit"(item) {
    const id = await order(item, () => {});
    await enqueueInDatabase(adapt(root), orders, { id, gift: true });
    return id;
  },
};

export const sendReceipt = (job) =>
  transaction(async (tx) => {
    await completeInTransaction(adapt(tx), job);
    await insertReceipt(tx, job.data.id);
  });

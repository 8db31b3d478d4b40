# Prisma lets a commit overtake any statement that is not awaited. An enqueue must then fail as the
# application's own statement does, and store nothing.
cat orders.js - >overtaken.js <<'SCRIPT'
import assert from "node:assert/strict";
import { Client } from "@queuebox/client";

const client = new Client();
const calls = [
  (tx) => tx.orders.create({ data: { item: "overtaken" } }),
  (tx) => enqueueInTransaction(fromPrisma(tx), orders, { id: 0 }, { idempotencyKey: "overtaken" }),
];
for (const call of calls) {
  let failed;
  await db.$transaction(async (tx) => {
    failed = assert.rejects(call(tx).then(), /cannot be executed on a committed transaction/);
  });
  await failed;
}
await assert.rejects(client.queue("orders").state({ idempotencyKey: "overtaken" }), { code: "NOT_FOUND" });
process.exit();
SCRIPT
node overtaken.js
rm overtaken.js

import assert from "node:assert/strict";
import { test } from "node:test";
import { Worker } from "@queuebox/client";
import { completeInTransaction, enqueueInTransaction, type PgClient } from "@queuebox/client/pg";
import {
  aborted,
  connect,
  connectPostgres,
  createDatabase,
  hang,
  needsPostgres,
  startServer,
} from "./support.js";

test("client transactions", needsPostgres, async (t) => {
  const url = await createDatabase();
  const address = await startServer(url);
  const db = await connectPostgres(url);
  await db.query("CREATE TABLE item (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)");

  async function claimOne() {
    const { queue } = connect(address);
    const sent = await queue.enqueue(1, { maxAttempts: 1 });
    const [job] = await queue.claim({ waitMs: hang.timeoutMs });
    return { queue, sent, job: job! };
  }

  await t.test("a failed transaction keeps the claim and discards its follow-ups", async () => {
    const { queue, job } = await claimOne();
    const attempt = (name: string, work: () => unknown) =>
      completeInTransaction(db, job, () => {
        job.followUp(queue, name, { orderingKey: "k" });
        return work();
      });
    const swallow = () => db.query("SELECT 1/0").catch(() => {});
    await assert.rejects(completeInTransaction(db, job, swallow, { notify: false }), {
      code: "ABORTED",
    });
    await assert.rejects(
      attempt("failed", () => db.query("INSERT INTO item VALUES (1), (1)")),
      { code: "23505" },
    );
    assert.equal(await attempt("committed", () => 7), 7);
    assert.equal((await queue.claim({ waitMs: hang.timeoutMs }))[0]?.data, "committed");
  });

  await t.test("an unconfirmed commit is resolved through the server", async () => {
    const loseCommit = (actual: string): PgClient => ({
      async query(sql, values) {
        if (sql !== "COMMIT") return db.query(sql, values);
        await db.query(actual);
        throw new Error("connection reset");
      },
    });
    const applied = await claimOne();
    await completeInTransaction(loseCommit("COMMIT"), applied.job, () => {}, { result: 7 });
    assert.equal(await applied.sent.result(hang), 7);

    const { job, sent } = await claimOne();
    await assert.rejects(
      completeInTransaction(loseCommit("ROLLBACK"), job, () => {}),
      /connection reset/,
    );
    await assert.rejects(sent.result(hang), { lastError: /COMMIT failed/ });
  });

  await t.test("a handler that has timed out does not commit", async () => {
    const { client, queue } = connect(address);
    const sent = await queue.enqueue(1, { maxAttempts: 1 });
    const worker = new Worker(client).handle(queue, { timeoutMs: 1000 }, (job) =>
      completeInTransaction(db, job, () => aborted(job)),
    );
    await worker.start();
    await assert.rejects(sent.result(hang), { lastError: /timed out/ });
    await worker.stop();
  });

  await t.test("errors name the field", async () => {
    const { queue, job } = await claimOne();
    const large = "x".repeat(1 << 20);
    const reason = "PAYLOAD_TOO_LARGE";
    const complete = (result?: string) => completeInTransaction(db, job, () => {}, { result });
    await assert.rejects(enqueueInTransaction(db, queue, large), { reason, field: "payload" });
    await assert.rejects(enqueueInTransaction(db, queue, 1, { orderingKey: large }), {
      field: "ordering_key",
    });
    await assert.rejects(complete(large), { reason, field: "result" });
    await db.query("BEGIN");
    await assert.rejects(complete(), { field: "db" });
    await db.query("ROLLBACK");
  });
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { Worker, type Handler } from "@queuebox/client";
import { completeInTransaction, enqueueInTransaction } from "@queuebox/client/pg";
import {
  connect,
  connectPostgres,
  createDatabase,
  hang,
  needsPostgres,
  node,
  startServer,
} from "./support.js";

test("client transactions", needsPostgres, async (t) => {
  const url = await createDatabase();
  const address = await startServer(url);
  const db = await connectPostgres(url);
  await db.query("CREATE TABLE item (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)");

  t.afterEach(() => db.query("ROLLBACK; DELETE FROM item"));

  async function claimOne() {
    const { queue } = connect(address);
    const sent = await queue.enqueue(1, { maxAttempts: 1 });
    const [job] = await queue.claim({ waitMs: hang.timeoutMs });
    return { queue, sent, job: job! };
  }

  /** Handles one message and returns its result and the worker's warnings. */
  async function handleOne(handler: Handler) {
    const { client, queue, logs } = connect(address);
    const sent = await queue.enqueue(1, { maxAttempts: 1 });
    const worker = new Worker(client).handle(queue, handler);
    await worker.start();
    const result = await sent.result(hang).finally(() => worker.stop());
    return { result, warnings: logs.slice(1) };
  }

  await t.test("a commit completes the message without warnings", async () => {
    const run = await handleOne(async (job) => {
      await db.query("BEGIN");
      await completeInTransaction(db, job, { result: 7 });
      await db.query("COMMIT");
      return 1n;
    });
    assert.deepEqual(run, { result: 7, warnings: [] });
  });

  for (const [name, before, after] of [
    ["a rollback", "BEGIN", "ROLLBACK"],
    ["a rollback to a savepoint", "BEGIN; SAVEPOINT s", "ROLLBACK TO s; COMMIT"],
    ["a failed commit", "BEGIN", "INSERT INTO item VALUES (1), (1); COMMIT"],
    ["a call outside a transaction", "", ""],
  ] as const) {
    await t.test(`a handler that returns after ${name} is retried`, async () => {
      const run = handleOne(async (job) => {
        await db.query(before);
        await completeInTransaction(db, job).catch(() => {});
        await db.query(after).catch(() => {});
      });
      await assert.rejects(run, { lastError: /rolled back/ });
    });
  }

  await t.test("a repeated transaction enqueues its follow-ups once", async () => {
    const { queue, job } = await claimOne();
    job.followUp(queue, "follow-up", { orderingKey: "k" });
    for (const end of ["ROLLBACK", "COMMIT"]) {
      await db.query("BEGIN");
      await completeInTransaction(db, job);
      assert.throws(() => job.followUp(queue, "late"), { field: "follow_ups" });
      await enqueueInTransaction(db, queue, end, { orderingKey: "k" });
      await db.query(end);
    }
    assert.equal(await job.complete(), "COMPLETED");
    assert.equal(await job.release(), "COMPLETED");
    for (const data of ["follow-up", "COMMIT"]) {
      const [next] = await queue.claim({ waitMs: hang.timeoutMs });
      assert.equal(next?.data, data);
      await next.complete();
    }
  });

  await t.test("a transaction can commit while its claim is being settled", async () => {
    const { queue, job } = await claimOne();
    await queue.enqueue(2);
    const [neighbor] = await queue.claim({ waitMs: hang.timeoutMs });
    await db.query("BEGIN");
    await completeInTransaction(db, job);
    const waiting = job.complete();
    assert.equal(await neighbor!.complete(), "COMPLETED");
    await db.query("COMMIT");
    assert.equal(await waiting, "COMPLETED");
    assert.equal(job.signal.aborted, false);
  });

  await t.test(
    "a script exits after a commit, without an abort or another settlement",
    async () => {
      const script = `
      import { Client } from "@queuebox/client";
      import { completeInTransaction } from "@queuebox/client/pg";
      import pg from "pg";
      const db = new pg.Client("${url}");
      await db.connect();
      const queue = new Client({ address: "${address}" }).queue("script");
      await queue.enqueue(1);
      const [job] = await queue.claim({ waitMs: Infinity });
      await db.query("BEGIN");
      await completeInTransaction(db, job);
      await db.query("COMMIT");
      await db.end();
      process.on("exit", () => console.log(job.signal.aborted));`;
      assert.equal(await node(["--input-type=module", "--eval", script]), "false\n");
    },
  );

  await t.test("rows cannot commit after a failed completion", async () => {
    const { job } = await claimOne();
    await job.release();
    await db.query("BEGIN; INSERT INTO item VALUES (1)");
    await assert.rejects(completeInTransaction(db, job), { reason: "CLAIM_SETTLED" });
    await assert.rejects(db.query("INSERT INTO item VALUES (2)"));
    assert.equal((await db.query("COMMIT")).command, "ROLLBACK");
  });

  await t.test("errors name the field", async () => {
    const { queue, job } = await claimOne();
    const large = "x".repeat(1 << 20);
    await assert.rejects(enqueueInTransaction(db, queue, 1), { field: "db" });
    for (const [field, reason, call] of [
      ["payload", "PAYLOAD_TOO_LARGE", () => enqueueInTransaction(db, queue, large)],
      ["result", "PAYLOAD_TOO_LARGE", () => completeInTransaction(db, job, { result: large })],
      [
        "ordering_key",
        "INVALID_ARGUMENT",
        () => enqueueInTransaction(db, queue, 1, { orderingKey: large }),
      ],
    ] as const) {
      await db.query("ROLLBACK; BEGIN");
      await assert.rejects(call(), { field, reason });
    }
  });
});

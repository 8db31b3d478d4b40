import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { inspect } from "node:util";
import { context, propagation } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { bytes, Client, Worker, type Handler } from "@queuebox/client";
import { createTracer } from "@queuebox/client/otel";
import {
  completeInTransaction,
  enqueueInDatabase,
  enqueueInTransaction,
} from "@queuebox/client/sql";
import {
  cleanUp,
  connect,
  connectDatabase,
  createDatabase,
  hang,
  migrate,
  needs,
  node,
  startServer,
} from "./support.js";

new NodeTracerProvider().register();

const wait = { waitMs: hang.timeoutMs };

for (const engine of ["postgres", "mysql"] as const) {
  test(`${engine}: a message to a new queue commits without a server`, needs(engine), async () => {
    const url = await createDatabase(engine);
    await migrate(url);
    const { db, sql } = await connectDatabase(url);
    const orders = new Client({ address: "127.0.0.1:1" }).queue("orders");
    const references = [];
    for (const end of ["ROLLBACK", "COMMIT"]) {
      await sql("BEGIN");
      references.push(await enqueueInTransaction(db, orders, end, { orderingKey: "k" }));
      await sql(end);
    }
    const [discarded, committed] = references;
    assert.match(committed!.idempotencyKey, /^tx-[0-9a-f]{30,}$/);

    const queue = connect(await startServer(url)).client.queue("orders");
    const result = queue.result(committed!, hang);
    const [job] = await queue.claim(wait);
    assert.equal(job!.data, "COMMIT");
    await job!.complete("shipped");
    assert.equal(await result, "shipped");
    await assert.rejects(queue.cancel(discarded!), { code: "NOT_FOUND" });
  });

  test(`${engine}: an unmigrated database names the remedy`, needs(engine), async () => {
    const { db, sql } = await connectDatabase(await createDatabase(engine));
    await sql("BEGIN");
    const failed = enqueueInTransaction(db, new Client().queue("orders"), 1);
    await assert.rejects(failed, /queuebox-server migrate.*does not exist/);
    await sql("ROLLBACK");
  });

  test(`${engine}: sqlSchema selects the installation`, needs(engine), async () => {
    const url = new URL(await createDatabase(engine));
    let { db, sql } = await connectDatabase(url.href);
    let sqlSchema = "other";
    if (engine === "postgres") {
      url.searchParams.set("schema", sqlSchema);
    } else {
      sqlSchema = url.pathname.slice(1);
      ({ db, sql } = await connectDatabase(await createDatabase(engine)));
    }
    const { queue } = connect(await startServer(url.href), { sqlSchema });
    await sql("BEGIN");
    const reference = await enqueueInTransaction(db, queue, 1);
    await sql("COMMIT");
    const result = queue.result(reference, hang);
    const [job] = await queue.claim(wait);
    await sql("BEGIN");
    await completeInTransaction(db, job!, { result: 2 });
    await sql("COMMIT");
    assert.equal(await result, 2);
  });

  test(`${engine}: client transactions`, needs(engine), async (t) => {
    const url = await createDatabase(engine);
    const address = await startServer(url);
    const { db, sql } = await connectDatabase(url);
    const deferred = engine === "postgres" ? "DEFERRABLE INITIALLY DEFERRED" : "";
    await sql(`CREATE TABLE item (n int UNIQUE ${deferred})`);

    t.afterEach(() => sql("ROLLBACK; DELETE FROM item"));

    async function claimOne() {
      const { queue } = connect(address);
      const sent = await queue.enqueue(1, { maxAttempts: 1 });
      const [job] = await queue.claim(wait);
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

    await t.test("a message arrives with its options and trace context", async () => {
      const { client, queue: named } = connect(address, { tracer: createTracer() });
      const queue = client.queue<Uint8Array>(named.name, { codec: bytes });
      const options = {
        idempotencyKey: "schlüssel 🔑",
        orderingKey: "k'?",
        priority: -3,
        maxAttempts: 4,
        contentType: "image/png",
        attributes: { 'a"': "é\\🔑" },
      };
      const times = { availableTime: new Date(1000), expireTime: new Date("2100-01-01") };
      const payload = new Uint8Array([1, 0, 0xff, 0xd8, 2]).subarray(1, 4);
      const traceId = "0123456789abcdef0123456789abcdef";
      const traceparent = `00-${traceId}-0123456789abcdef-01`;
      await sql("BEGIN");
      const reference = await context.with(
        propagation.extract(context.active(), { traceparent, tracestate: "v=1" }),
        () =>
          enqueueInTransaction(db, queue, payload, { ...options, ...times, metadata: { m: "1" } }),
      );
      await sql("COMMIT");
      assert.deepEqual(reference, { idempotencyKey: options.idempotencyKey });

      const [job] = await queue.claim(wait);
      assert.deepEqual({ ...job, ...options }, { ...job });
      assert.deepEqual([...job!.data], [0, 0xff, 0xd8]);
      const { traceparent: delivered, ...metadata } = job!.metadata;
      assert.equal(delivered?.split("-")[1], traceId);
      assert.deepEqual(metadata, { tracestate: "v=1", m: "1" });
    });

    await t.test("delayed messages wait, and their references cancel them", async () => {
      const { queue } = connect(address);
      await sql("BEGIN");
      const references = [
        await enqueueInTransaction(db, queue, 1, { delayMs: 3e10 + 0.5, maxAttempts: 0 }),
        await enqueueInTransaction(db, queue, 2, { availableTime: new Date(Date.now() + 3e10) }),
      ];
      await enqueueInTransaction(db, queue, 3, { priority: -1 });
      await sql("COMMIT");
      assert.equal((await queue.claim(wait))[0]?.data, 3);
      for (const reference of references) assert.equal(await queue.cancel(reference), "CANCELLED");
    });

    await t.test("a commit completes the message without warnings", async () => {
      const run = await handleOne(async (job) => {
        await sql("BEGIN");
        await completeInTransaction(db, job, { result: 7 });
        await sql("COMMIT");
        return 1n;
      });
      assert.deepEqual(run, { result: 7, warnings: [] });
    });

    const failures: [string, string, string][] = [
      ["a rollback", "BEGIN", "ROLLBACK"],
      ["a rollback to a savepoint", "BEGIN; SAVEPOINT s", "ROLLBACK TO s; COMMIT"],
      ["a call outside a transaction", "SELECT 1", "SELECT 1"],
    ];
    if (deferred) {
      failures.push(["a failed commit", "BEGIN", "INSERT INTO item VALUES (1), (1); COMMIT"]);
    }
    for (const [name, before, after] of failures) {
      await t.test(`a handler that returns after ${name} is retried`, async () => {
        const run = handleOne(async (job) => {
          await sql(before);
          await completeInTransaction(db, job).catch(() => {});
          await sql(after).catch(() => {});
        });
        await assert.rejects(run, { lastError: /rolled back/ });
      });
    }

    await t.test("a follow-up that the database refuses dead-letters the message", async () => {
      const run = handleOne(async (job) => {
        job.followUp(connect(address).queue, 1, { orderingKey: "k".repeat(300) });
        await sql("BEGIN");
        await completeInTransaction(db, job).finally(() => sql("ROLLBACK"));
      });
      await assert.rejects(run, { reasonCode: "invalid_follow_up", lastError: /ordering_key/ });
    });

    await t.test("an enqueue and a completion each send at most two statements", async () => {
      const { queue, job } = await claimOne();
      const each = engine === "postgres" ? 2 : 1;
      const run = mock.fn(db.run.bind(db));
      await sql("BEGIN");
      await enqueueInTransaction({ ...db, run }, queue, 1);
      assert.equal(run.mock.callCount(), each);
      job.followUp(queue, 2);
      await completeInTransaction({ ...db, run }, job);
      assert.equal(run.mock.callCount(), 2 * each);
    });

    await t.test("a call neither joins nor aborts the connection's next transaction", async () => {
      const { sent, job } = await claimOne();
      await sql("BEGIN");
      const completing = completeInTransaction(db, job);
      await Promise.allSettled([completing, sql("ROLLBACK; BEGIN; INSERT INTO item VALUES (1)")]);
      await sql("COMMIT");
      assert.deepEqual(await sql("SELECT n FROM item"), [{ n: 1 }]);
      assert.equal((await sent.state()).state, "PROCESSING");
    });

    await t.test("nothing commits after an asynchronous schema refuses a follow-up", async () => {
      const { queue, sent, job } = await claimOne();
      const validate = () => Promise.resolve({ issues: [{ message: "invalid" }] });
      const schema = { "~standard": { version: 1, vendor: "test", validate } } as const;
      job.followUp(queue.task<unknown>("next", { schema }), 1);
      await sql("BEGIN");
      await assert.rejects(completeInTransaction(db, job), /does not match the schema/);
      await sql("COMMIT");
      assert.equal((await sent.state()).state, "PROCESSING");
    });

    await t.test("a connection in autocommit stores no message that a schema refuses", async () => {
      const { queue } = connect(address);
      await queue.enqueue(1);
      const validate = () => Promise.resolve({ issues: [{ message: "invalid" }] });
      const schema = { "~standard": { version: 1, vendor: "test", validate } } as const;
      const task = queue.task<unknown>("next", { schema });
      const options = { idempotencyKey: "autocommit" };
      await assert.rejects(enqueueInDatabase(db, task, 1, options), { code: "INVALID_ARGUMENT" });
      await assert.rejects(queue.state(options), { code: "NOT_FOUND" });
    });

    for (const name of ["enqueue", "completion"]) {
      await t.test(`a schema that refuses a late ${name} spares the next transaction`, async () => {
        const { queue, job } = await claimOne();
        let begun: Promise<unknown> = Promise.resolve();
        const validate = async () => {
          await Promise.resolve();
          await begun;
          return { issues: [{ message: "invalid" }] };
        };
        const schema = { "~standard": { version: 1, vendor: "test", validate } } as const;
        const task = queue.task<unknown>("next", { schema });
        job.followUp(task, 1);
        await sql("BEGIN");
        const call =
          name === "enqueue" ? enqueueInTransaction(db, task, 1) : completeInTransaction(db, job);
        begun = sql("ROLLBACK; BEGIN; INSERT INTO item VALUES (1)");
        await assert.rejects(call, { field: "db" });
        await sql("COMMIT");
        assert.deepEqual(await sql("SELECT n FROM item"), [{ n: 1 }]);
      });
    }

    await t.test("a completion that cannot restart the transaction undoes itself", async () => {
      const { queue, sent, job } = await claimOne();
      job.followUp(queue, 1, { idempotencyKey: "first" });
      job.followUp(queue, 2, { orderingKey: "k".repeat(300) });
      await sql("BEGIN");
      const call = completeInTransaction({ ...db, rollback: async () => {} }, job);
      await assert.rejects(call, { field: "ordering_key" });
      await sql("COMMIT");
      assert.equal((await sent.state()).state, "PROCESSING");
      await assert.rejects(queue.state({ idempotencyKey: "first" }), { code: "NOT_FOUND" });
    });

    await t.test("follow-ups keep their bytes and options", async () => {
      const { job } = await claimOne();
      const { client, queue: named } = connect(address);
      const queue = client.queue<Uint8Array>(`${named.name}é`, { codec: bytes });
      const options = { orderingKey: "🔑", attributes: { 'a"': "é\\🔑" } };
      const payloads = [[0, 0xff, 0x5c], [], Array<number>(70_000).fill(0x80)];
      for (const payload of payloads) job.followUp(queue, new Uint8Array(payload), options);
      await sql("BEGIN");
      await completeInTransaction(db, job);
      await sql("COMMIT");
      await queue.enqueue(new Uint8Array(), { delayMs: 3e10 }); // creates the queue
      for (const payload of payloads) {
        const [next] = await queue.claim(wait);
        assert.deepEqual([...next!.data], payload);
        assert.deepEqual({ ...next, ...options }, { ...next });
        await next!.complete();
      }
    });

    await t.test("a completion carries 1,000 follow-ups", async () => {
      const { queue, job } = await claimOne();
      for (let n = 0; n < 1000; n++) job.followUp(queue, n);
      await sql("BEGIN");
      await completeInTransaction(db, job);
    });

    await t.test("a repeated transaction enqueues its follow-ups once", async () => {
      const { queue, job } = await claimOne();
      job.followUp(queue, "follow-up", { orderingKey: "k", metadata: { m: "1" } });
      for (const end of ["ROLLBACK", "COMMIT"]) {
        await sql("BEGIN");
        await completeInTransaction(db, job);
        assert.throws(() => job.followUp(queue, "late"), { field: "follow_ups" });
        await enqueueInTransaction(db, queue, end, { orderingKey: "k", metadata: { m: "1" } });
        await sql(end);
      }
      assert.equal(await job.complete(), "COMPLETED");
      assert.equal(await job.release(), "COMPLETED");
      for (const data of ["follow-up", "COMMIT"]) {
        const [next] = await queue.claim(wait);
        assert.equal(next?.data, data);
        assert.deepEqual(next.metadata, { m: "1" });
        await next.complete();
      }
    });

    await t.test("a transaction can commit while its claim is being settled", async () => {
      const { queue, job } = await claimOne();
      await queue.enqueue(2);
      const [neighbor] = await queue.claim(wait);
      await sql("BEGIN");
      await completeInTransaction(db, job);
      const waiting = job.complete();
      assert.equal(await neighbor!.complete(), "COMPLETED");
      await sql("COMMIT");
      assert.equal(await waiting, "COMPLETED");
      assert.equal(job.signal.aborted, false);
    });

    await t.test("a script exits after a commit, without an abort or a settlement", async () => {
      const script = `
        import { Client } from "@queuebox/client";
        import { completeInTransaction, fromMysql2, fromPg } from "@queuebox/client/sql";
        import mysql from "mysql2/promise";
        import pg from "pg";
        const url = "${url.split("?")[0]}";
        const db = ${engine === "mysql" ? "await mysql.createConnection(url)" : "new pg.Client(url)"};
        await db.connect();
        const queue = new Client({ address: "${address}" }).queue("script");
        await queue.enqueue(1);
        const [job] = await queue.claim({ waitMs: Infinity });
        await db.query("BEGIN");
        await completeInTransaction(${engine === "mysql" ? "fromMysql2" : "fromPg"}(db), job);
        await db.query("COMMIT");
        await db.end();
        process.on("exit", () => console.log(job.signal.aborted));`;
      assert.equal(await node(["--input-type=module", "--eval", script]), "false\n");
    });

    for (const reason of ["CLAIM_SETTLED", "CLAIM_LOST"]) {
      await t.test(`rows cannot commit after ${reason}`, async () => {
        const { job } = await claimOne();
        await sql("BEGIN; INSERT INTO item VALUES (1)");
        // Only the database knows about a completion that has not committed.
        await (reason === "CLAIM_LOST" ? completeInTransaction(db, job) : job.release());
        await assert.rejects(completeInTransaction(db, job), { reason });
        await assert.rejects(sql("INSERT INTO item VALUES (2)"));
        await sql("COMMIT");
        assert.deepEqual(await sql("SELECT n FROM item"), []);
      });
    }

    await t.test("errors name the field and quote no data", async () => {
      const { queue, job } = await claimOne();
      await assert.rejects(enqueueInTransaction(db, queue, 1), { field: "db" });
      const large = "secret".padEnd(32 << 20);
      const long = "secret".padEnd(5000);
      const enqueue = (options: object) => () => enqueueInTransaction(db, queue, "secret", options);
      for (const [field, call] of [
        ["payload", () => enqueueInTransaction(db, queue, large)],
        ["result", () => completeInTransaction(db, job, { result: large })],
        ["ordering_key", enqueue({ orderingKey: long })],
        ["metadata", enqueue({ metadata: { long } })],
        ["delay_ms", enqueue({ delayMs: 1, availableTime: new Date() })],
        ["expire_time", enqueue({ expireTime: new Date("+020000-01-01") })],
      ] as const) {
        const reason = /payload|result/.test(field) ? "PAYLOAD_TOO_LARGE" : "INVALID_ARGUMENT";
        await sql("ROLLBACK; BEGIN");
        const failed = call();
        await assert.rejects(failed, { code: "INVALID_ARGUMENT", field, reason });
        assert.doesNotMatch(await failed.then(String, inspect), /secret/);
      }
    });

    if (engine === "mysql") {
      await t.test("a connection without autocommit needs no BEGIN", async () => {
        const { queue } = connect(address);
        await sql("SET autocommit = 0");
        const reference = await enqueueInTransaction(db, queue, 1);
        await sql("COMMIT; SET autocommit = 1");
        assert.equal(await queue.cancel(reference), "CANCELLED");
      });
    }
  });
}

test("clean up", cleanUp);

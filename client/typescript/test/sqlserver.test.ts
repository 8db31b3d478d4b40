// These tests use the real mssql objects, but replace the two methods that need SQL Server.

import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { bytes } from "@queuebox/client";
import { completeInTransaction, enqueueInTransaction, fromMssql } from "@queuebox/client/sql";
import mssql from "mssql";
import { cleanUp, connect, hang, startServer } from "./support.js";

const address = await startServer();

function begin(respond: () => object) {
  const tx = new mssql.Transaction(new mssql.ConnectionPool({ server: "unused" }));
  const calls: { sql: string; values: unknown[]; argument: (name: string) => unknown }[] = [];
  mock.method(tx, "request", () => {
    const request = new mssql.Request(tx);
    mock.method(request, "query", (sql: string) => {
      const argument = (name: string) => {
        const placeholder = new RegExp(`@${name} [^@]*@(p\\d+)`).exec(sql)![1]!;
        return request.parameters[placeholder]!.value as unknown;
      };
      const values = Object.values(request.parameters).map(({ value }) => value as unknown);
      calls.push({ sql, values, argument });
      return Promise.resolve().then(respond);
    });
    return request;
  });
  return {
    tx: fromMssql(tx),
    calls,
    rollback: mock.method(tx, "rollback", () => Promise.resolve()).mock,
  };
}

test("enqueue binds each value to its parameter", async () => {
  const queue = connect(address, { sqlSchema: "other" }).client.queue("q", { codec: bytes });
  const { tx, calls } = begin(() => ({}));
  const { idempotencyKey } = await enqueueInTransaction(tx, queue, new Uint8Array([0xff]), {
    contentType: "image/png",
    attributes: { a: "1" },
    metadata: { m: "2" },
    orderingKey: "k",
    priority: 3,
    maxAttempts: 4,
    availableTime: new Date(5),
    expireTime: new Date(6),
  });
  const expected = {
    queue: "q",
    bytes: Buffer.from([0xff]),
    content_type: "image/png",
    attributes: '{"a":"1"}',
    metadata: '{"m":"2"}',
    idempotency_key: idempotencyKey,
    ordering_key: "k",
    priority: 3,
    delay_ms: null,
    max_attempts: 4,
    available_time: 5,
    expire_time: 6,
  };
  const { sql, argument } = calls[0]!;
  assert.match(sql, /EXEC \[other\]\.enqueue /);
  for (const [name, value] of Object.entries(expected)) assert.deepEqual(argument(name), value);
});

test("enqueue binds the options of groups, batches and debounce", async () => {
  const { queue } = connect(address);
  const { tx, calls } = begin(() => ({}));
  const member = { groupKey: "g", batchKey: "b", batchQueue: "home" };
  const debounce = { orderingKey: "k", replacePending: true, maxDelayMs: 7 };
  for (const options of [member, { afterBatch: "a", requireSuccess: true }, debounce]) {
    await enqueueInTransaction(tx, queue, 1, options);
  }
  const batch = ["batch_key", "batch_queue", "after_batch", "require_success"];
  const names = ["group_key", ...batch, "replace_pending", "max_delay_ms"];
  assert.deepEqual(
    calls.map(({ argument }) => names.map(argument)),
    [
      ["g", "b", "home", null, 0, 0, null],
      [null, null, null, "a", 1, 0, null],
      [null, null, null, null, 0, 1, 7],
    ],
  );
});

test("an argument error names the field", async () => {
  const { tx } = begin(() => {
    const cause = new Error("queuebox: ordering_key_too_long: at most 255 bytes are allowed");
    throw new mssql.RequestError(Object.assign(cause, { info: { number: 51002 } }), "EREQUEST");
  });
  await assert.rejects(enqueueInTransaction(tx, connect(address).queue, 1), {
    code: "INVALID_ARGUMENT",
    field: "ordering_key",
  });
});

test("a completion with 1,000 follow-ups is one request with six parameters", async () => {
  const { queue } = connect(address);
  await queue.enqueue(1);
  const [job] = await queue.claim({ waitMs: hang.timeoutMs });
  const numbers = [...Array(1000).keys()];
  for (const n of numbers) job!.followUp(queue, n, { attributes: { a: "1" } });
  const { tx, calls } = begin(() => ({}));
  await completeInTransaction(tx, job!);
  assert.deepEqual(
    calls.map(({ values }) => values.length),
    [6],
  );

  const [payloads, json] = calls[0]!.values.slice(4) as [Buffer, string];
  const elements = JSON.parse(json) as { start: number; size: number; attributes: string }[];
  assert.deepEqual(
    elements.map(({ start, size }) => payloads.toString("utf8", start - 1, start - 1 + size)),
    numbers.map(String),
  );
  assert.equal(elements[0]!.attributes, '{"a":"1"}');
  // A cancelled batch keeps the statements that it has run.
  assert.deepEqual(calls[0]!.sql.match(/(?<=EXEC \S+\.)\w+/g), ["enqueue", "complete"]);
});

test("only a lost claim rolls the transaction back", async () => {
  const { queue } = connect(address);
  await queue.enqueue(1);
  const [job] = await queue.claim({ waitMs: hang.timeoutMs });

  const held = begin(() => ({}));
  await completeInTransaction(held.tx, job!, { result: 7 });
  assert.equal(held.calls[0]!.argument("message_id"), job!.id);
  assert.deepEqual(held.calls[0]!.argument("result_bytes"), Buffer.from("7"));
  assert.equal(held.rollback.callCount(), 0);

  const lost = begin(() => {
    const cause = Object.assign(new Error("queuebox: claim_lost"), { info: { number: 51001 } });
    throw new mssql.RequestError(cause, "EREQUEST");
  });
  await assert.rejects(completeInTransaction(lost.tx, job!), { reason: "CLAIM_LOST" });
  assert.equal(lost.rollback.callCount(), 1);
});

test("clean up", cleanUp);

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import {
  bytes,
  Client,
  json,
  Reject,
  RetryAfter,
  Snooze,
  Worker,
  type Job,
  type Middleware,
} from "@queuebox/client";
import {
  completeInTransaction,
  enqueueInTransaction,
  fromMssql,
  fromMysql2,
  fromPg,
} from "@queuebox/client/sql";
import { recordEnqueues, runHandler, TestClient } from "@queuebox/client/testing";
import mssql from "mssql";
import mysql from "mysql2/promise";
import pg from "pg";
import * as v from "valibot";
import { split } from "../src/batch.js";
import { resolveConfig } from "../src/config.js";

type Prepared = { message: Parameters<typeof split>[0][number] };

const client = new TestClient();
const queue = client.queue("q");
const fail = () => Promise.reject(new Error("there is no database"));
const noDatabase = { dialect: "postgres", run: fail } as const;
const runThrowing = (error: unknown) =>
  runHandler(
    queue,
    () => {
      throw error;
    },
    1,
  );

const asyncSchema = v.objectAsync({ id: v.number() });

test("invalid arguments and unknown options name the field", async () => {
  const typo = { typo: 1 } as never;
  const cases: [string, () => unknown][] = [
    ["typo", () => new Client(typo)],
    ["typo", () => new Worker(client, typo)],
    ["typo", () => new Worker(client).handle(queue, typo, () => {})],
    ["typo", () => client.queue("q", typo)],
    ["typo", () => queue.enqueue(1, typo)],
    ["typo", () => queue.declare(typo)],
    ["typo", () => queue.task("t", typo)],
    ["queue", () => new Worker(client).handle(queue.task("t"), fail).handle(queue.task("t"), fail)],
    ["prefetch", () => new Worker(client).handle(queue, { prefetch: -1 }, fail)],
    [
      "prefetch",
      () =>
        new Worker(client)
          .handle(queue, { prefetch: 0 }, fail)
          .handle(queue.task("t"), { prefetch: 2 }, fail),
    ],
    [
      "concurrency",
      () =>
        new Worker(client)
          .handle(queue, { concurrency: 1 }, fail)
          .handle(queue.task("t"), { concurrency: 2 }, fail),
    ],
    ["typo", () => queue.claim(typo)],
    ["typo", () => queue.result("id", typo)],
    ["typo", () => queue.cancel("id", typo)],
    ["address", () => new Client({ address: "http://localhost" })],
    ["token", () => new Client({ token: "a\nb" })],
    ["ca_file", () => new Client({ caFile: "package.json" })],
    ["sql_schema", () => new Client({ sqlSchema: 'a"; DROP TABLE b' })],
    ["insecure", () => new Client({ tls: true, insecure: true })],
    ["payload", () => queue.enqueue(undefined)],
    ["payload", () => client.queue("q", { codec: bytes }).enqueue("text" as never)],
    ["attributes", () => queue.enqueue(1, { attributes: new Map() as never })],
    ["expire_time", () => queue.enqueue(1, { expireTime: new Date(NaN) })],
    ["requests[1].priority", () => queue.enqueueBatch([{ data: 1 }, { data: 1, priority: 0.5 }])],
    ["ordering_key", () => queue.enqueue(1, { orderingKey: "\x1dk" })],
    ["batch_queue", () => queue.enqueue(1, { batchQueue: "home" })],
    ["after_batch", () => queue.enqueue(1, { afterBatch: "b", expireTime: new Date() })],
    ["after_batch", () => queue.enqueue(1, { afterBatch: "b", batchKey: "b" })],
    ["requests[0].require_success", () => queue.enqueueBatch([{ data: 1, requireSuccess: true }])],
    ["members[0]", () => queue.startBatch([1 as never], 1)],
    ["members[0].batch_key", () => queue.startBatch([queue.member(1, { batchKey: "b" })], 1)],
    ["after_batch", () => queue.startBatch([], 1, { orderingKey: "k" })],
    ["batch_key", () => queue.getBatch("")],
    ["replace_pending", () => enqueueInTransaction(noDatabase, queue, 1, { replacePending: true })],
    ["max_delay_ms", () => queue.enqueue(1, { maxDelayMs: 1 })],
    [
      "max_delay_ms",
      () => queue.enqueue(1, { orderingKey: "k", replacePending: true, delayMs: 2, maxDelayMs: 1 }),
    ],
    ["overlap", () => queue.putSchedule("s", 1, { overlap: "skip" as never })],
    ["typo", () => queue.previewSchedule(typo)],
    ["delay_ms", () => new Snooze(NaN)],
    ["delay_ms", () => new Snooze(-1)],
    ["handler", () => new Worker(client).start()],
    ["db", () => enqueueInTransaction(fromPg(new pg.Pool()), queue, 1)],
    ["db", () => enqueueInTransaction(fromMysql2(mysql.createPool({})), queue, 1)],
    [
      "db",
      () => enqueueInTransaction(fromMssql(new mssql.ConnectionPool({ server: "db" })), queue, 1),
    ],
    [
      "payload",
      () =>
        enqueueInTransaction(noDatabase, client.queue("q", { schema: asyncSchema }), {} as never),
    ],
    ["task", () => queue.task("*").enqueue(1)],
    [
      "settings",
      () =>
        new Worker(client)
          .handle(client.queue("q", { settings: { maxAttempts: 1 } }), fail)
          .handle(client.queue("q", { settings: { maxAttempts: 2 } }).task("t"), fail),
    ],
    ["dialect", () => enqueueInTransaction({ ...noDatabase, dialect: "db2" as never }, queue, 1)],
    ["db", () => completeInTransaction(new pg.Pool() as never, {} as never)],
  ];
  for (const [field, call] of cases) {
    await assert.rejects(
      async () => await call(),
      { code: "INVALID_ARGUMENT", field },
      String(call),
    );
  }
  assert.deepEqual(client.enqueued, []);
});

test("checkpoints are stored in call order, with the values at the time of the call", async () => {
  const handler = async (job: Job) => {
    const state = (await job.loadCheckpoint(v.object({ row: v.number() })))!;
    void job.saveCheckpoint(0, "first");
    state.row++;
    const saving = job.saveCheckpoint(state);
    state.row++;
    await saving;
    throw new Snooze(1);
  };
  const run = await runHandler(queue, handler, 1, { checkpoint: { row: 1 } });
  assert.deepEqual([run.outcome, run.checkpoint, run.progress], ["release", { row: 2 }, "first"]);
});

test("a refused checkpoint keeps the stored one", async () => {
  const handler = async (job: Job) => {
    await assert.rejects(job.saveCheckpoint("x".repeat(16 << 10)), { field: "checkpoint" });
    await assert.rejects(job.saveCheckpoint(2, "é".repeat(129)), { field: "progress" });
    await completeInTransaction(noDatabase, job);
    await assert.rejects(job.clearCheckpoint(), { field: "checkpoint" });
  };
  const run = await runHandler(queue, handler, 1, { checkpoint: 1 });
  assert.deepEqual([run.outcome, run.checkpoint], ["complete", 1]);
});

test("a batch is recorded with its callback last, and large members are split by size", async () => {
  const client = new TestClient();
  const rows = client.queue("rows", { codec: bytes });
  const members = [8 << 20, 4 << 20, 0, 4 << 20].map((size) => rows.member(new Uint8Array(size)));
  const { key } = await client.queue("reports").startBatch(members, 1);
  assert.deepEqual(
    client.enqueued.map(({ options }) => options.batchQueue ?? options.afterBatch),
    [...members.map(() => "reports"), key],
  );
  const parts = [...split(members.map((member) => (member as unknown as Prepared).message))];
  assert.deepEqual(
    parts.map((part) => part.length),
    [1, 2, 1],
  );
});

test("an aborted batch of several requests reports its key", async () => {
  const rows = new Client().queue("rows");
  const members = Array.from({ length: 1000 }, () => rows.member(1));
  const options = { idempotencyKey: "k", signal: AbortSignal.abort() };
  await assert.rejects(rows.startBatch(members, 1, options), {
    code: "CANCELLED",
    metadata: { batch_key: "k" },
  });
});

test("the default port is 7420", () => {
  assert.equal(new Client({ address: "a, [::1], b:80" }).address, "a:7420,[::1]:7420,b:80");
});

test("schemas validate payloads, follow-ups and results, and transform a payload once", async () => {
  const schema = v.objectAsync({ n: v.pipe(v.string(), v.transform(Number)) });
  const typed = client.queue("typed", { schema, resultSchema: v.number() });
  assert.equal((await runHandler(typed, (job) => job.data.n + 1, { n: "1" })).result, 2);
  // @ts-expect-error Producers pass the schema's input type.
  await assert.rejects(typed.enqueue({ n: 1 }), { field: "payload", message: /schema: n: / });
  assert.equal((await runHandler(typed, () => 1, {} as never)).reasonCode, "decode_error");
  // @ts-expect-error The result must be a number.
  assert.match((await runHandler(typed, () => "", { n: "1" })).error!, /^result does not match/);
  // @ts-expect-error The follow-up must match its queue.
  const run = await runHandler(queue, (job) => job.followUp(typed, {}), 1);
  assert.match(run.error!, /^followUps\[0\].payload does not match/);
});

test("any thrown value retries the message", async () => {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  const cycle = new Error();
  cycle.cause = cycle;
  for (const value of [undefined, Symbol("s"), Object.create(null), proxy, cycle] as unknown[]) {
    const { outcome, error } = await runThrowing(value);
    assert.equal(outcome, "retry");
    assert.ok(error);
  }
});

test("an outcome is recognized as a cause and across module formats", async () => {
  const wrapped = new Error("wrapped", { cause: new RetryAfter(5) });
  assert.equal((await runThrowing(wrapped)).delayMs, 5);
  const commonjs = createRequire(import.meta.url)("@queuebox/client") as { Snooze: typeof Snooze };
  assert.equal((await runThrowing(new commonjs.Snooze(5))).outcome, "release");
});

test("a snooze lasts at least a millisecond", async () => {
  const runs = await Promise.all([0, 0.2, 5].map((ms) => runThrowing(new Snooze(ms))));
  const delays = runs.map((run) => run.delayMs);
  assert.deepEqual(delays, [1, 1, 5]);
});

test("the test helpers record transactional calls", async () => {
  const fake = new TestClient();
  const handler = (result: unknown) => async (job: Job) => {
    job.followUp(queue, "next");
    await completeInTransaction(noDatabase, job, { result }).catch(() => {});
    await enqueueInTransaction(noDatabase, fake.queue("other"), 2);
    return "ignored";
  };
  assert.deepEqual(await runHandler(queue, handler(7), 1), {
    outcome: "complete",
    result: 7,
    followUps: [{ queue: "q", data: "next", options: {} }],
  });
  assert.deepEqual(fake.enqueued, [{ queue: "other", data: 2, options: {} }]);
  assert.equal((await runHandler(queue, handler(7n), 1)).outcome, "retry");
});

test("middleware that does not await next cannot complete a failed message", async () => {
  const run = (layer: Middleware, handler: () => unknown) =>
    runHandler(queue, handler, 1, { middleware: [layer] });
  for (const handler of [
    () => assert.fail("x"),
    () => setImmediate().then(() => assert.fail("x")),
  ]) {
    assert.match((await run((_, next) => void next(), handler)).error!, /^AssertionError: x\n/);
    assert.match(
      (await run((_, next) => Promise.resolve(void next()), handler)).error!,
      /^AssertionError: x\n/,
    );
    assert.equal((await run((_, next) => next().catch(() => "caught"), handler)).result, "caught");
  }
});

test("the first middleware is the outermost", async () => {
  const middleware = ["a", "b"].map((name): Middleware => async (_, next) => [name, await next()]);
  const { result } = await runHandler(queue, (job) => job.attempt, 1, { middleware, attempt: 3 });
  assert.deepEqual(result, ["a", ["b", 3]]);
});

test("the error text has the causes, the members of an aggregate and five frames", async () => {
  class Refused extends Error {}
  const cause = new AggregateError([new Refused("::1"), new Refused("127.0.0.1")]);
  const lines = (await runThrowing(new TypeError("é".repeat(5000), { cause }))).error!.split("\n");
  assert.match(lines[0]!, /^TypeError: é+$/);
  assert.deepEqual(lines.slice(1, 4), [
    "caused by: AggregateError",
    "caused by: Refused: ::1",
    "caused by: Refused: 127.0.0.1",
  ]);
  assert.match(lines[4]!, /^ +at .*offline\.test/);
  assert.ok(lines.length <= 9 && Buffer.byteLength(lines.join("\n")) <= 2000);
  const rejected = await runThrowing(new Reject("code", "text", { cause: new Refused("why") }));
  assert.equal(rejected.error, "text\ncaused by: Refused: why");
});

test("JSON that would lose a value is refused with its path", async () => {
  const lossy = [NaN, -Infinity, 1n, new Map(), new Set(), new Date(NaN), fail, /x/];
  const unportable = [2 ** 53 + 2, -1e20, new Date("+010000-01-01")];
  for (const value of [
    ...lossy,
    ...unportable,
    Symbol(),
    new Error(),
    new Float32Array(),
    Promise.resolve(),
  ]) {
    const data = { first: {}, items: [1, value] };
    await assert.rejects(queue.enqueue(data), { field: "payload", message: /at \$\.items\[1\]$/ });
    assert.equal((await runHandler(queue, () => data, 1)).reasonCode, "result_dropped");
    const followUp = (job: Job) => job.followUp(queue, data);
    assert.equal((await runHandler(queue, followUp, 1)).reasonCode, "invalid_follow_up");
  }
  const data = { time: new Date(0), bytes: Buffer.of(255, 216), absent: undefined, none: null };
  assert.deepEqual((await runHandler(queue, (job) => job.data, data)).result, {
    time: "1970-01-01T00:00:00.000Z",
    bytes: "/9g=",
    none: null,
  });
});

test("each portable form is encoded and decoded as documented", () => {
  const forms: [sent: unknown, text: string, received?: unknown][] = [
    [{ unit_price: 42 }, '{"unit_price":42}'],
    [2 ** 53, "9007199254740992"],
    ["9007199254740993", '"9007199254740993"'],
    [1e21, "1e+21"],
    ["19.90", '"19.90"'],
    ["2030-01-31T12:00:00Z", '"2030-01-31T12:00:00Z"'],
    [new Date("2030-01-31T12:00:00Z"), '"2030-01-31T12:00:00.000Z"', "2030-01-31T12:00:00.000Z"],
    [Uint8Array.of(255, 216), '"/9g="', "/9g="],
  ];
  for (const [sent, text, received = sent] of forms) {
    assert.equal(Buffer.from(json.encode(sent)).toString(), text);
    assert.deepEqual(json.decode(Buffer.from(text)), received);
  }
});

test("an integer beyond 2^53 is decoded as a string of its digits", () => {
  const decode = (text: string) => json.decode(Buffer.from(text));
  const n = "9007199254740993";
  assert.equal(decode(n), n);
  assert.deepEqual(decode(String.raw`{"\" ${n}":["\\",-${n},"${n}",0.${n},${n}e-15,7]}`), {
    [`" ${n}`]: ["\\", `-${n}`, n, Number(`0.${n}`), Number(`${n}e-15`), 7],
  });
  assert.throws(() => decode(`{${n}:1}`), SyntaxError);
});

test("only the schema decides which keys a payload may have", async () => {
  const fields = { gift_note: v.optional(v.string()) };
  const run = (schema: v.GenericSchema) =>
    runHandler(client.queue("q", { schema }), () => {}, { giftNote: "hi" });
  assert.equal((await run(v.object(fields))).outcome, "complete");
  assert.equal((await run(v.strictObject(fields))).reasonCode, "decode_error");
});

test("work is completed with its follow-ups, whatever it returns", async () => {
  const circular: Record<string, unknown> = {};
  circular.self = circular;
  const queryResult = { rows: [], parsers: [String] };
  for (const value of [queryResult, new Response("ok"), circular, 1n]) {
    const handler = (job: Job) => {
      job.followUp(queue, "next");
      return value;
    };
    const { outcome, reasonCode, error, followUps } = await runHandler(queue, handler, 1);
    assert.deepEqual([outcome, reasonCode, followUps.length], ["complete", "result_dropped", 1]);
    assert.match(error!, /^result cannot be encoded/);
  }
  const run = await runHandler(queue, () => Promise.all([setImmediate(), setImmediate()]), 1);
  assert.deepEqual(run, { outcome: "complete", result: [null, null], followUps: [] });
});

test("a handler that returns work that has not run is retried", async () => {
  function* generator() {
    yield 1;
  }
  async function* asyncGenerator() {
    yield await setImmediate();
  }
  const builder = { execute: fail, compile: fail };
  const lazy = [generator(), asyncGenerator(), builder, [builder], { "@@observable": fail }];
  for (const value of lazy) {
    const { outcome, error } = await runHandler(queue, () => value, 1);
    assert.equal(outcome, "retry");
    assert.match(error!, /has not run/);
  }
});

test("a returned array of promises is awaited", async () => {
  const query = { then: (resolve: (value: number) => void) => resolve(2) };
  const { result } = await runHandler(queue, () => [Promise.resolve(1), query], 1);
  assert.deepEqual(result, [1, 2]);
  const { outcome } = await runHandler(queue, () => [Promise.reject(new Error("failed"))], 1);
  assert.equal(outcome, "retry");
});

test("a completion in a transaction accepts a follow-up with an asynchronous schema", async () => {
  const next = client.queue("next", { schema: asyncSchema });
  const handler = (job: Job) => {
    job.followUp(next, job.data as never);
    return completeInTransaction(noDatabase, job);
  };
  assert.equal((await runHandler(queue, handler, { id: 1 })).outcome, "complete");
  assert.equal((await runHandler(queue, handler, {})).reasonCode, "invalid_follow_up");
});

test("an application's own client can record its enqueues", async () => {
  const own = new Client();
  const orders = own.queue("orders", { settings: { maxAttempts: 1 } });
  const enqueued = recordEnqueues(own);
  await orders.enqueue(1);
  await enqueueInTransaction(noDatabase, orders, 2);
  assert.deepEqual(
    enqueued.map(({ data }) => data),
    [1, 2],
  );
  await assert.rejects(orders.claim(), { code: "CANCELLED" });
  await assert.rejects(orders.stats(), { code: "CANCELLED" });
});

test("a test client accepts a declaration, a schedule and its deletion, and enqueues nothing", async () => {
  const fake = new TestClient();
  const reports = fake.queue("reports");
  assert.equal((await reports.declare()).applied, true);
  const stored = await reports.putSchedule("nightly", "sales", { cron: "@daily", overlap: "SKIP" });
  assert.deepEqual([stored.name, stored.cron, stored.overlap], ["nightly", "@daily", "SKIP"]);
  await reports.deleteSchedule("absent");
  await assert.rejects(reports.deleteSchedule(""), { field: "name" });
  assert.deepEqual(fake.enqueued, []);
});

test("an option overrides the environment, and an error names the variable", () => {
  const url = (options: object, env: NodeJS.ProcessEnv) =>
    resolveConfig({ address: "my_host", ...options }, env).servers[0]!.url;
  assert.equal(url({}, { QUEUEBOX_SERVER_PLAINTEXT: "true" }), "http://my_host:7420");
  assert.equal(url({ tls: true }, { QUEUEBOX_SERVER_PLAINTEXT: "true" }), "https://my_host:7420");
  assert.equal(url({ insecure: true }, { QUEUEBOX_CA_CERT: "missing" }), "http://my_host:7420");
  for (const name of "SERVER SERVER_TLS SERVER_PLAINTEXT CA_CERT CLIENT_KEY TOKEN TOKEN_FILE".split(
    " ",
  )) {
    const env = { [`QUEUEBOX_${name}`]: "bad\nvalue" };
    assert.throws(() => resolveConfig({}, env), new RegExp(`QUEUEBOX_${name}\\b`));
  }
});

test("the source has no import cycle, even among types", () => {
  const checked = new Set<string>();
  const visit = (file: string, importers: string[]) => {
    assert.ok(!importers.includes(file), [...importers, file].join(" -> "));
    if (checked.has(file) || file.endsWith("source.ts")) return;
    for (const [, path] of readFileSync(file, "utf8").matchAll(/"(\.[\w./-]+)\.js"/g)) {
      visit(join(file, "..", `${path}.ts`), [...importers, file]);
    }
    checked.add(file);
  };
  for (const name of readdirSync("src", { recursive: true, encoding: "utf8" })) {
    if (name.endsWith(".ts")) visit(join("src", name), []);
  }
  assert.ok(checked.has(join("src", "index.ts")));
});

test("recorded messages name their task", async () => {
  const fake = new TestClient();
  await fake.queue("q").enqueue(1);
  await fake.queue("q").task("receipt").enqueue(1);
  assert.deepEqual(
    fake.enqueued.map(({ task }) => task),
    [undefined, "receipt"],
  );
});

test("errors are recognized across copies of the package", async () => {
  const esm = await import("@queuebox/client");
  const cjs = createRequire(import.meta.url)("@queuebox/client") as typeof esm;
  assert.notEqual(cjs.QueueBoxError, esm.QueueBoxError);
  const errors = {
    QueueBoxError: new cjs.QueueBoxError({ code: "INTERNAL", message: "" }),
    MessageFailedError: new cjs.MessageFailedError("1", "DEAD", "", "", ""),
    ResultDroppedError: new cjs.ResultDroppedError("1", ""),
    Cancellation: new cjs.Cancellation("lost"),
    Reject: new cjs.Reject("bad"),
    RetryAfter: new cjs.RetryAfter(1),
    Snooze: new cjs.Snooze(1),
  };
  const names = Object.keys(errors) as (keyof typeof errors)[];
  const classesOf = (value: unknown) => new Set(names.filter((name) => value instanceof esm[name]));
  for (const name of names) {
    const expected = name.endsWith("Error") ? [name, "QueueBoxError"] : [name];
    assert.deepEqual(classesOf(errors[name]), new Set(expected));
  }
  for (const other of [new Error(), null, "text"]) assert.equal(classesOf(other).size, 0);

  class Fraud extends esm.Reject {}
  assert.ok(new Fraud("card") instanceof Fraud);
  assert.ok(new Fraud("card") instanceof cjs.Reject);
  assert.ok(!(errors.Reject instanceof Fraud));
});

test("a job tells its task's name", async () => {
  const name = (job: Job) => job.task;
  const options = { attributes: { tenant: "acme" } };
  assert.equal((await runHandler(queue.task("resize"), name, 1, options)).result, "resize");
  assert.equal((await runHandler(queue, name, 1)).result, "");
});

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import {
  bytes,
  Client,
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
import { runHandler, TestClient } from "@queuebox/client/testing";
import mssql from "mssql";
import mysql from "mysql2/promise";
import pg from "pg";
import * as v from "valibot";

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

test("invalid arguments and unknown options name the field", async () => {
  const typo = { typo: 1 } as never;
  const cases: [string, () => unknown][] = [
    ["typo", () => new Client(typo)],
    ["typo", () => new Worker(client, typo)],
    ["typo", () => new Worker(client).handle(queue, typo, () => {})],
    ["typo", () => client.queue("q", typo)],
    ["typo", () => queue.enqueue(1, typo)],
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
    ["delay_ms", () => new Snooze(NaN)],
    ["handler", () => new Worker(client).start()],
    // @ts-expect-error A Pool is also a type error.
    ["db", () => fromPg(new pg.Pool())],
    // @ts-expect-error A Pool is also a type error.
    ["db", () => fromMysql2(mysql.createPool({}))],
    // @ts-expect-error A ConnectionPool is also a type error.
    ["db", () => fromMssql(new mssql.ConnectionPool({ server: "db" }))],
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
    assert.equal((await run((_, next) => void next(), handler)).error, "x");
    assert.equal((await run((_, next) => Promise.resolve(void next()), handler)).error, "x");
    assert.equal((await run((_, next) => next().catch(() => "caught"), handler)).result, "caught");
  }
});

test("the first middleware is the outermost", async () => {
  const middleware = ["a", "b"].map((name): Middleware => async (_, next) => [name, await next()]);
  const { result } = await runHandler(queue, (job) => job.attempt, 1, { middleware, attempt: 3 });
  assert.deepEqual(result, ["a", ["b", 3]]);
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

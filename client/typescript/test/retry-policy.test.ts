// A handler's retry policy (K21), in the cases that the conformance scenarios cannot show.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  Cancellation,
  Reject,
  RetryAfter,
  Snooze,
  Worker,
  type Job,
  type RetryPolicy,
} from "@queuebox/client";
import { completeInTransaction } from "@queuebox/client/sql";
import { runHandler, TestClient, type RunOptions } from "@queuebox/client/testing";
import { Isolation } from "../src/isolation.js";
import type { ActiveJob } from "../src/job.js";
import { Leases } from "../src/thread/leases.js";
import { cleanUp, connect, hang, startServer } from "./support.js";

const address = await startServer();
const offline = new TestClient();
const once = { maxAttempts: 1 };

function runThrowing(options: RunOptions, error = new Error("failed")) {
  return runHandler(offline.queue("q"), () => Promise.reject(error), 1, options);
}

test("an invalid retry policy is refused", async () => {
  const cases: [string, unknown][] = [
    ["retry", null],
    ["retry", 3],
    ["retry.attempts", { attempts: 3 }],
    ["retry.max_attempts", { maxAttempts: 0 }],
    ["retry.max_attempts", { maxAttempts: 1.5 }],
    ["retry.max_attempts", { maxAttempts: 2 ** 31 }],
    ["retry.min_backoff_ms", { minBackoffMs: -1 }],
    ["retry.min_backoff_ms", { minBackoffMs: NaN }],
    ["retry.min_backoff_ms", { minBackoffMs: 4e11 }],
    ["retry.max_backoff_ms", { maxBackoffMs: 0 }],
    ["retry.max_backoff_ms", { minBackoffMs: 1, maxBackoffMs: 0 }],
    ["retry.max_backoff_ms", { minBackoffMs: 1, maxBackoffMs: 4e11 }],
  ];
  for (const [field, policy] of cases) {
    const options = { retry: policy as RetryPolicy };
    const register = () => new Worker(offline).handle(offline.queue("q"), options, () => {});
    assert.throws(register, { code: "INVALID_ARGUMENT", field });
    await assert.rejects(runThrowing(options), { code: "INVALID_ARGUMENT", field });
  }
});

test("the backoff doubles up to its maximum, and is shortened by up to a fifth", async (t) => {
  const random = t.mock.method(Math, "random", () => 0);
  const delay = async (attempt: number, retry: RetryPolicy) =>
    (await runThrowing({ attempt, retry })).delayMs;

  assert.equal(await delay(3, { minBackoffMs: 100 }), 400);
  assert.equal(await delay(3, { minBackoffMs: 100, maxBackoffMs: 250 }), 250);
  assert.equal(await delay(2 ** 31 - 1, { minBackoffMs: 1 }), 3600_000);
  assert.equal(await delay(2 ** 31 - 1, { minBackoffMs: 0 }), 0);
  assert.equal(await delay(1, { minBackoffMs: 0, maxBackoffMs: 0 }), 0);
  assert.equal(await delay(1, { maxAttempts: 2 }), undefined);

  random.mock.mockImplementation(() => 1);
  assert.equal(await delay(1, { minBackoffMs: 100 }), 80);
});

test("runHandler applies the policy only to a failure that was not interrupted", async () => {
  const code = async (error?: Error, signal?: AbortSignal) => {
    const { outcome, reasonCode } = await runThrowing({ retry: once, signal }, error);
    return reasonCode ?? outcome;
  };
  const after = (cause: Cancellation["cause"]) =>
    code(undefined, AbortSignal.abort(new Cancellation(cause)));

  assert.equal(await code(), "attempts_exhausted");
  assert.equal(await code(new RetryAfter(5)), "attempts_exhausted");
  assert.equal(await code(new Reject("bounced")), "bounced");
  assert.equal(await code(new Snooze(5)), "release");
  assert.equal(await after("timeout"), "attempts_exhausted");
  assert.equal(await after("cancelled"), "retry");
  assert.equal(await after("shutdown"), "retry");
});

test("runHandler shows the job the smaller limit", async () => {
  const handler = (job: Job) => job.maxAttempts;
  for (const [maxAttempts, shown] of [
    [0, 3],
    [2, 2],
    [5, 3],
  ]) {
    const options = { maxAttempts, retry: { maxAttempts: 3 } };
    assert.equal((await runHandler(offline.queue("q"), handler, 1, options)).result, shown);
  }
});

test("a timeout after a cancellation or a shutdown signal ignores the policy", (t) => {
  let now = 0;
  let tick = () => {};
  t.mock.method(performance, "now", () => now);
  t.mock.method(globalThis, "setTimeout", (callback: () => void) => void (tick = callback));

  const silent = { callOnce: () => new Promise(() => {}), emit() {}, warn() {} } as never;
  const leases = new Leases(silent, silent);
  const start = (messageId: string) => {
    const message = { messageId, attempt: 1, attributes: {} };
    const claimed = { message, claimToken: messageId, leaseRemainingMs: 60_000n } as never;
    const lease = leases.add(claimed, { timeoutMs: Infinity } as never, now);
    lease.renewAt = Infinity;
    leases.apply(lease.key, { type: "started", timeoutMs: 900, retry: once });
    return lease;
  };

  const [plain, cancelled, stopped] = [start("a"), start("b"), start("c")];
  leases.onRevocations([{ messageId: "b", claimToken: "b", claimLost: false } as never]);
  leases.apply(stopped.key, { type: "shutdown", timeoutMs: 1050 });
  for (now of [850, 900]) tick();

  const types = [plain, cancelled, stopped].map((lease) => lease.forced?.type);
  assert.deepEqual(types, ["dead-letter", "retry", "retry"]);
});

test("a transaction that does not commit counts as a failure", async () => {
  const { client, queue } = connect(address);
  const broken = { dialect: "postgres", run: () => Promise.reject(new Error("down")) } as const;
  const handler = (job: Job) => completeInTransaction(broken, job).catch(() => {});
  const worker = new Worker(client).handle(queue, { retry: once }, handler);
  const sent = await queue.enqueue(1);

  await worker.start();
  const failure = { reasonCode: "attempts_exhausted", lastError: /rolled back/ };
  await assert.rejects(sent.result(hang), failure);
  await worker.stop();
});

test("a RetryAfter is logged only when it uses the last attempt", async () => {
  const { client, queue, logs } = connect(address);
  const handler = () => Promise.reject(new RetryAfter(0, "busy"));
  const worker = new Worker(client).handle(queue, { retry: { maxAttempts: 2 } }, handler);
  const sent = await queue.enqueue(1);

  await worker.start();
  await assert.rejects(sent.result(hang), { reasonCode: "attempts_exhausted" });
  await worker.stop();

  const failures = logs.filter((line) => line.includes("handler failed"));
  assert.equal(failures.length, 1);
  assert.match(failures[0]!, /attempt 2: the handler failed \(attempts_exhausted\): .*busy/);
});

test("crash isolation uses the server's limit", async () => {
  const { client, queue } = connect(address);
  const retry = { maxAttempts: 3, minBackoffMs: 0 };
  const worker = new Worker(client).handle(queue, { retry }, (job) => {
    if (job.attempt < 3) throw new Error("failed");

    // A suspect's place lapses on its third attempt, unless that is its last.
    let now = 0;
    const isolation = new Isolation(() => now);
    isolation.admit((job as unknown as ActiveJob<unknown>).state.handle!);
    now += 3600_000;
    return { shown: job.maxAttempts, keepsPlace: isolation.occupied };
  });
  const sent = await queue.enqueue(1, { maxAttempts: 5 });

  await worker.start();
  assert.deepEqual(await sent.result(hang), { shown: 3, keepsPlace: false });
  await worker.stop();
});

test("clean up", cleanUp);

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFileSync, spawnSync } from "node:child_process";
import { once } from "node:events";
import { createServer, type AddressInfo } from "node:net";
import { test } from "node:test";
import { inspect } from "node:util";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { Worker } from "@queuebox/client";
import { createTracer } from "@queuebox/client/otel";
import {
  aborted,
  cleanUp,
  connect,
  directory,
  hang,
  node,
  serverBinary,
  startServer,
} from "./support.js";

const address = await startServer();

test("the client fails over to the next address", async () => {
  const { queue } = connect(`127.0.0.1:1,${address.replace("127.0.0.1", "localhost")}`);
  await queue.enqueue(1, { idempotencyKey: "k" });
  const [claim] = await queue.claim();
  await claim!.complete("done");
  assert.equal(await queue.result({ idempotencyKey: "k" }), "done");
});

test("an address that is not loopback uses TLS unless insecure is set", async (t) => {
  const server = createServer((socket) =>
    socket.once("data", (data) => {
      server.emit("firstByte", data[0]);
      socket.destroy();
    }),
  );
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  // The client does not recognize this short form of 127.0.0.1 as loopback.
  const { client, queue } = connect(`127.1:${(server.address() as AddressInfo).port}`);
  const rejected = assert.rejects(queue.enqueue(1));
  assert.deepEqual(await once(server, "firstByte"), [22]); // a TLS handshake record
  await client.close();
  await rejected;
  await connect(address.replace("127.0.0.1", "127.1"), { insecure: true }).queue.enqueue(1);
});

test("an abort rejects a call with the signal's reason", async () => {
  const { queue } = connect(address);
  const sent = await queue.enqueue(1, { availableTime: new Date(Date.now() + 3600_000) });
  const signal = AbortSignal.timeout(300);
  const calls = [
    sent.result({ signal, ...hang }),
    queue.claim({ signal, waitMs: hang.timeoutMs }),
    connect("127.0.0.1:1").queue.enqueue(1, { signal }),
  ];
  await Promise.all(calls.map((call) => assert.rejects(call, (error) => error === signal.reason)));
});

test("a claim hides its token, ignores changes to its fields and ends with its client", async () => {
  const { client, queue } = connect(address);
  await queue.enqueueBatch([{ data: 1 }, { data: 2 }]);
  const [first, second] = await queue.claim({ maxMessages: 2 });
  assert.doesNotMatch(inspect(first, { depth: null }) + JSON.stringify(first), /token/i);
  assert.equal(await Object.assign(first!, { queue: "other" }).complete(), "COMPLETED");
  assert.throws(() => first!.followUp(queue, 1), { reason: "CLAIM_SETTLED" });
  await client.close();
  assert.deepEqual([first!.signal.aborted, second!.signal.aborted], [false, true]);
  await assert.rejects(second!.complete(), { code: "CANCELLED" });
});

test("errors in abort listeners are logged", async () => {
  const { client, queue, logs } = connect(address);
  const sent = await queue.enqueue(1);
  const worker = new Worker(client).handle(queue, async (job) => {
    const removed = () => assert.fail("removed");
    job.signal.addEventListener("abort", removed);
    job.signal.removeEventListener("abort", removed);
    job.signal.addEventListener("abort", () => assert.fail("listener"));
    job.signal.onabort = () => Promise.reject(new Error("async listener"));
    await sent.cancel();
    await aborted(job);
    return "survived";
  });
  await worker.start();
  assert.equal(await sent.result(hang), "survived");
  await worker.stop();
  assert.equal(logs.filter((line) => line.includes("abort listener failed")).length, 2);
});

test("a blocked handler times out without using the attempts of its neighbors", async () => {
  const { client, queue } = connect(address);
  const [before, blocker, after] = await queue.enqueueBatch(
    [1, 2, 3].map((data) => ({ data, maxAttempts: 1 })),
  );
  const started: unknown[] = [];
  let wait: { error?: Error } | undefined;
  const worker = new Worker(client).handle(queue, { concurrency: 3, timeoutMs: 3000 }, (job) => {
    started.push(job.data);
    if (job.id !== blocker!.id) return;
    // Block the event loop until the message is dead.
    const args = ["messages", "wait", job.queue, job.id, `--server=${address}`];
    wait = spawnSync(serverBinary, args, { env: {}, timeout: hang.timeoutMs });
  });
  await worker.start();
  await assert.rejects(blocker!.result(), { state: "DEAD", lastError: /timed out/ });
  await before!.result(hang);
  await after!.result(hang);
  await worker.stop();
  assert.ifError(wait!.error);
  assert.deepEqual(started, [1, 2, 3]);
});

test("a handler does not start if its claim ends while the payload is validated", async () => {
  const { client, queue: named } = connect(address);
  const sent = await named.enqueue(1, { maxAttempts: 1 });
  const validate = async (value: unknown) => {
    await sent.result(hang).catch(() => {});
    return { value };
  };
  const schema = { "~standard": { version: 1, vendor: "test", validate } } as const;
  let started = false;
  const queue = client.queue(named.name, { schema });
  const worker = new Worker(client).handle(queue, { timeoutMs: 1000 }, () => (started = true));
  await worker.start();
  await assert.rejects(sent.result(hang), { lastError: /timed out/ });
  await worker.stop();
  assert.equal(started, false);
});

test("handlers that wait for the same renewal start one at a time", async () => {
  const { client, queue } = connect(address);
  const sent = await queue.enqueueBatch([1, 2, 3].map((data) => ({ data, maxAttempts: 1 })));
  const options = { concurrency: 3, leaseMs: 4000, timeoutMs: 8000 };
  const worker = new Worker(client).handle(queue, options, (job) => {
    // The first handler outlasts the lease that the others arrived with. The second times out.
    if (job.data === 1) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4000);
    if (job.data !== 2) return;
    const args = ["messages", "wait", job.queue, job.id, `--server=${address}`];
    spawnSync(serverBinary, args, { env: {}, timeout: hang.timeoutMs });
  });
  await worker.start();
  await sent[2]!.result(hang).finally(() => worker.stop());
});

test("a forwarded signal that arrives after the worker has stopped is ignored", async () => {
  const script = `
    import { Client, Worker } from "@queuebox/client";
    const client = new Client({ address: "${address}" });
    const running = new Worker(client).handle(client.queue("idle"), () => {}).run();
    process.kill(process.pid, "SIGTERM");
    await running;
    process.kill(process.pid, "SIGTERM");
    console.log("cleaned up");`;
  assert.equal(await node(["--input-type=module", "--eval", script]), "cleaned up\n");
});

test("a token callback is refreshed, and renewals do not wait for it", async () => {
  const authFile = `--auth-file=${directory}/auth.yaml`;
  const args = ["token", "create", "test", authFile, "--grant=admin:*"];
  const token = execFileSync(serverBinary, args, { encoding: "utf8", stdio: "pipe", env: {} });
  const secured = await startServer(undefined, authFile);
  const stale: (() => string)[] = [];
  const { queue } = connect(secured, { token: () => stale.shift()?.() ?? Promise.resolve(token) });
  await queue.enqueue(1);
  stale.push(
    () => assert.fail("the issuer is offline"),
    () => "expired",
  );
  const [claim] = await queue.claim({ leaseMs: 4000 });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4500);
  assert.equal(await claim!.complete(), "COMPLETED");
});

test("stop reports a permanent error of a started worker", async () => {
  let log!: (line: string) => void;
  const logged = new Promise<string>((resolve) => (log = resolve));
  const logger = { info: () => assert.fail("a faulty logger"), warn() {}, error: log };
  const { client, queue } = connect(address, { logger });
  await queue.enqueue(1);
  const worker = new Worker(client).handle(queue, { leaseMs: 1 }, () => {});
  await worker.start();
  assert.match(await logged, /stopping the worker/);
  await assert.rejects(worker.stop(), { reason: "LEASE_OUT_OF_RANGE", field: "lease_ms" });
});

test("a job inherits neither the context nor the trace of the previous job", async () => {
  const provider = new NodeTracerProvider();
  provider.register();
  const { client, queue } = connect(address, { tracer: createTracer(provider) });
  const storage = new AsyncLocalStorage<string>();
  const sent = [await queue.enqueue(1), await queue.enqueue(2), await queue.enqueue(3)];
  const next = client.queue(`${queue.queueName}-next`);
  const traces = new Set<string>();
  const worker = new Worker(client).handle(queue, { concurrency: 2 }, (job) => {
    const inherited = storage.getStore();
    storage.enterWith(job.id);
    traces.add(job.metadata.traceparent!.split("-")[1]!);
    job.followUp(next, 1);
    return inherited;
  });
  await worker.start();
  for (const message of sent) assert.equal(await message.result(hang), undefined);
  await worker.stop();
  const followUps = await next.claim({ maxMessages: 3 });
  assert.equal(traces.size, 3);
  assert.deepEqual(new Set(followUps.map((m) => m.metadata.traceparent!.split("-")[1])), traces);
});

// In a new process, no AsyncLocalStorage has enabled the promise hooks yet.
test("the first use of an AsyncLocalStorage does not reach later jobs", async () => {
  const script = `
    import { AsyncLocalStorage } from "node:async_hooks";
    import { setImmediate } from "node:timers/promises";
    import { Client, Worker } from "@queuebox/client";
    const storage = new AsyncLocalStorage();
    const client = new Client({ address: "${address}" });
    const queue = client.queue("context-" + process.pid);
    const worker = new Worker(client).handle(queue, async (job) => {
      const inherited = storage.getStore();
      if (process.env.LATE) await setImmediate();
      storage.enterWith("user");
      return inherited ?? "none";
    });
    await worker.start();
    for (let i = 0; i < 3; i++) console.log(await (await queue.enqueue(i)).result());
    await worker.stop();`;
  for (const env of [{}, { LATE: "1" }]) {
    assert.equal(await node(["--input-type=module", "--eval", script], env), "none\n".repeat(3));
  }
});

test("a declaration that cannot reach the server does not keep the process alive", async () => {
  const script = `
    import { Client } from "@queuebox/client";
    import { enqueueInDatabase } from "@queuebox/client/sql";
    const queue = new Client({ address: "127.0.0.1:1" }).queue("q", { settings: { maxAttempts: 1 } });
    await enqueueInDatabase({ dialect: "mysql", run: async () => [] }, queue, 1);
    console.log("stored");`;
  assert.equal(await node(["--input-type=module", "--eval", script]), "stored\n");
});

test("clean up", cleanUp);

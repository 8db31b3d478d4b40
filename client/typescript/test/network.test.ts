import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { createServer as createHttp2Server } from "node:http2";
import { syncBuiltinESMExports } from "node:module";
import net from "node:net";
import { test } from "node:test";
import { Code, ConnectError, type ConnectRouter } from "@connectrpc/connect";
import { connectNodeAdapter } from "@connectrpc/connect-node";
import { deferred } from "../src/async.js";
import { RetryBudget } from "../src/budget.js";
import { resolveConfig } from "../src/config.js";
import { Connection } from "../src/connection.js";
import { ProducerService } from "../src/gen/queuebox/v1/producer_service_pb.js";
import { SettleOutcome, WorkerService } from "../src/gen/queuebox/v1/worker_service_pb.js";
import { Heartbeat } from "../src/thread/heartbeat.js";
import { cleanUp, cleanups, connect, node, startServer } from "./support.js";

const port = Number((await startServer()).split(":")[1]);

async function listen(server: net.Server): Promise<string> {
  cleanups.push(() => server.close());
  server.on("connection", (socket) => {
    socket.on("error", () => {});
    cleanups.push(() => socket.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${(server.address() as net.AddressInfo).port}`;
}

/** Starts a gRPC server with scripted responses. */
function startPeer(routes: (router: ConnectRouter) => unknown): Promise<string> {
  return listen(createHttp2Server(connectNodeAdapter({ routes })));
}

test("a ping detects a half-open connection before a request is sent", async (t) => {
  const sockets: net.Socket[] = [];
  const proxy = net.createServer((socket) => {
    sockets.push(socket);
    socket.pipe(net.connect(port, "127.0.0.1").on("error", () => {})).pipe(socket);
  });
  const { queue } = connect(`${await listen(proxy)},127.0.0.1:${port}`, { generateKeys: false });
  await queue.enqueue(1);
  for (const socket of sockets.splice(0)) socket.unpipe();
  const later = Date.now() + 60_000;
  t.mock.method(Date, "now", () => later);
  await queue.enqueue(2); // It has no idempotency key, so it cannot be sent twice.
  assert.equal(sockets.length, 0, "the closed session must not reconnect");
});

test("the client rotates through DNS records", async (t) => {
  const records = ["127.0.0.2", "127.0.0.1"].map((address) => ({ address, family: 4 }));
  const lookup = t.mock.method(dns, "lookup", (...args: [string, object, () => void]) =>
    process.nextTick(args[2], null, [...records]),
  );
  syncBuiltinESMExports();
  net.setDefaultAutoSelectFamily(false); // Otherwise Node.js itself skips a refused connection.
  t.after(() => {
    lookup.mock.restore();
    syncBuiltinESMExports();
    net.setDefaultAutoSelectFamily(true);
  });
  await connect(`queue.test:${port}`, { insecure: true }).queue.enqueue(1);
});

for (const [name, respond] of Object.entries({
  "a silent peer": () => {},
  "an HTTP/1.1 server": (socket: net.Socket) => socket.end("HTTP/1.1 400 Bad Request\r\n\r\n"),
})) {
  test(`a script exits normally after requests to ${name}`, async () => {
    const address = await listen(net.createServer({ allowHalfOpen: true }, respond));
    const script = `
      import { Client } from "@queuebox/client";
      for (const tls of [false, true]) {
        const queue = new Client({ address: "${address}", tls, timeoutMs: 500 }).queue("q");
        await queue.enqueue(1).catch((error) => console.log(error.code));
      }`;
    assert.equal(await node(["--input-type=module", "--eval", script]), "UNAVAILABLE\n".repeat(2));
  });
}

test("the timeout of a retry does not hide the earlier error", async () => {
  const silent = await listen(net.createServer());
  const { queue } = connect(`127.0.0.1:1,${silent}`, { tls: true, timeoutMs: 2000 });
  await assert.rejects(queue.enqueue(1), /ECONNREFUSED.*was not applied/);
});

for (const generateKeys of [true, false]) {
  const outcome = generateKeys ? "is retried" : "is not retried without a key";
  test(`an enqueue that a blocked event loop times out ${outcome}`, async () => {
    const timeoutMs = 3000;
    const keys: string[] = [];
    const address = await startPeer((router) =>
      router.rpc(ProducerService.method.enqueue, ({ idempotencyKey }) => {
        if (keys.push(idempotencyKey) > 1) return { messageId: "1" };
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, timeoutMs);
        return new Promise<never>(() => {});
      }),
    );
    const enqueued = connect(address, { timeoutMs, generateKeys }).queue.enqueue(1);
    if (generateKeys) await enqueued;
    else await assert.rejects(enqueued, { code: "UNAVAILABLE", outcomeUnknown: true });
    assert.deepEqual(keys, generateKeys ? [keys[0], keys[0]] : [""]);
  });
}

test("blocks extend a call's budget by at most two minutes", (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const budget = new RetryBudget(10_000);
  t.after(() => budget.close());
  now += 110; // A tick that is only slightly late is no block.
  assert.equal(budget.remainingMs(), 9890);
  now = 130_000;
  assert.equal(budget.remainingMs(), 0);
});

test("a failed Heartbeat stream does not undo an earlier failover", async (t) => {
  const [opened, drain, closed] = [deferred(), deferred(), deferred<unknown>()];
  const failing = await startPeer((router) =>
    router.rpc(WorkerService.method.heartbeat, async function* () {
      opened.resolve();
      await drain.promise;
      yield { draining: true };
    }),
  );
  const config = resolveConfig({ address: `${failing},127.0.0.1:${port}` });
  const connection = new Connection(config, () => "");
  t.after(() => connection.close());
  const enqueue = () => connection.callOnce(ProducerService.method.enqueue, { queue: "q" }, 60_000);
  new Heartbeat(connection, {
    onRenewal() {},
    renewSoon() {},
    onRevocations() {},
    onClose: closed.resolve,
  });
  await opened.promise;
  connection.rotate();
  await enqueue();
  drain.resolve();
  await closed.promise;
  await enqueue();
});

test("an enqueue fails unless the response has an id for each message", async () => {
  const address = await startPeer((router) =>
    router.service(ProducerService, {
      enqueue: () => ({}),
      batchEnqueue: () => ({ responses: [{ messageId: "1" }] }),
    }),
  );
  const { queue } = connect(address);
  await assert.rejects(queue.enqueue(1), { outcomeUnknown: true });
  await assert.rejects(queue.enqueueBatch([{ data: 1 }, { data: 2 }]), { outcomeUnknown: true });
});

test("malformed error details do not hide the status", async () => {
  const error = new ConnectError("failed", Code.Unavailable);
  error.details.push({ type: "google.rpc.ErrorInfo", value: Uint8Array.of(10, 100) });
  const address = await startPeer((router) =>
    router.rpc(ProducerService.method.enqueue, () => Promise.reject(error)),
  );
  const { queue } = connect(address, { generateKeys: false });
  await assert.rejects(queue.enqueue(1), { code: "UNAVAILABLE", outcomeUnknown: true });
});

/** Returns a claim from a peer that responds to successive settlements with the given results. */
async function claimFromPeer(...responses: object[][]) {
  const message = { messageId: "1", payload: Buffer.from("1"), createTime: {} };
  const address = await startPeer((router) =>
    router.service(WorkerService, {
      claim: () => ({ messages: [{ message, claimToken: "t", leaseRemainingMs: 60_000n }] }),
      batchSettle: () => ({ results: responses.shift() }),
    }),
  );
  return (await connect(address).queue.claim())[0]!;
}

test("a settlement is repeated until its outcome is known", async () => {
  const claim = await claimFromPeer(
    [],
    [{}],
    [{ outcome: 99 }],
    [{ outcome: SettleOutcome.COMPLETED }],
  );
  assert.equal(await claim.complete(), "COMPLETED");
});

test("a claim stays held if a repeated settlement is rejected", async () => {
  const error = { code: Code.InvalidArgument };
  const claim = await claimFromPeer([], [{ error }], [{ outcome: SettleOutcome.RETRIED }]);
  await assert.rejects(claim.complete(), { code: "INVALID_ARGUMENT" });
  assert.equal(await claim.retry("invalid result"), "RETRIED");
});

test("clean up", cleanUp);

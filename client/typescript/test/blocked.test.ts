// Suspects in a process whose event loop is blocked (K19).

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { Worker, type Queue } from "@queuebox/client";
import { Leases } from "../src/thread/leases.js";
import { cleanUp, connect, hang, startServer } from "./support.js";

const address = await startServer();
/** How many handlers may go ahead of a suspect. Its longest delay lasts for three of them. */
const maxRounds = 20;

function blockForTwoSeconds(): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2000);
}

/** Enqueues a message and lets two of its leases expire, as two crashes would. */
async function enqueueSuspect(queue: Queue) {
  const sent = await queue.enqueue("suspect");
  for (let crashes = 0; crashes < 2; crashes++) {
    const { client } = connect(address);
    await client.queue(queue.name).claim({ leaseMs: 1000, waitMs: hang.timeoutMs });
    await client.close();
  }

  // Otherwise the next claim would requeue it behind the messages that the test adds (C9).
  const [claim] = await queue.claim({ waitMs: hang.timeoutMs });
  await claim!.release();
  return sent;
}

test("a blocked process releases a suspect that has not started, with a delay", async () => {
  const { client, queue } = connect(address);
  const culprits = client.queue(`${queue.name}-culprits`);
  await Promise.all([enqueueSuspect(culprits), enqueueSuspect(queue)]);
  await Promise.all([queue.pause(), culprits.pause()]);
  await queue.enqueue("held");
  await queue.enqueue("waiting");

  // The blocked worker's open claim receives the first two messages, and gives back one.
  const otherProcess = `
    import { setTimeout as sleep } from "node:timers/promises";
    import { Client } from "@queuebox/client";
    const queue = new Client({ address: "${address}" }).queue("${queue.name}");
    await queue.resume();
    while ((await queue.stats()).running !== 1) await sleep(50);
    for (let i = 0; i < 2; i++) {
      const [claim] = await queue.claim({ waitMs: Infinity });
      console.log(claim.data, claim.attempt);
      await claim.complete();
    }`;
  const args = ["--input-type=module", "--eval", otherProcess];
  const started: unknown[] = [];
  let output = "";
  const worker = new Worker(client)
    .handle(queue, { concurrency: 2 }, (job) => void started.push(job.data))
    .handle(culprits, () => {
      output = execFileSync(process.execPath, args, { timeout: hang.timeoutMs }).toString();
    });

  await worker.start();
  await culprits.resume();
  while (started.length === 0) await sleep(50);
  await worker.stop();
  assert.equal(output, "waiting 1\nsuspect 3\n");
  assert.deepEqual(started, ["held"]);
});

test("a suspect starts behind a lasting backlog of handlers that block", async () => {
  const { client, queue } = connect(address);
  const suspect = await enqueueSuspect(queue);
  await queue.enqueueBatch([1, 2, 3, 4].map((data) => ({ data })));

  let rounds = 0;
  let started = false;
  const worker = new Worker(client).handle(queue, { concurrency: 2 }, (job) => {
    started ||= job.id === suspect.id;
    if (started || rounds === maxRounds) return job.attempt;

    rounds++;
    job.followUp(queue, job.data);
    blockForTwoSeconds();
  });

  await worker.start();
  assert.equal(await suspect.result(hang).finally(() => worker.stop()), 3);
  assert.ok(rounds < maxRounds, "the suspect started only after the backlog had ended");
});

test("a suspect starts although each of its deliveries finds the event loop blocked", async () => {
  const { client, queue } = connect(address);
  const suspect = await enqueueSuspect(queue);
  await queue.pause();
  const busy = client.queue(`${queue.name}-busy`);

  let rounds = 0;
  let started = false;
  const resume = `
    import { Client } from "@queuebox/client";
    await new Client({ address: "${address}" }).queue("${queue.name}").resume();`;
  const worker = new Worker(client)
    .handle(queue, (job) => {
      started = true;
      return job.attempt;
    })
    .handle(busy, async () => {
      execFileSync(process.execPath, ["--input-type=module", "--eval", resume]);
      for (; !started && rounds < maxRounds; rounds++) {
        blockForTwoSeconds();
        await nextTurn();
      }
    });

  await worker.start();
  await busy.enqueue(1);
  assert.equal(await suspect.result(hang).finally(() => worker.stop()), 3);
  assert.ok(rounds < maxRounds, "the suspect started only after the blocks had ended");
});

test("after a missed turn, a suspect waits only while no other suspect runs", (t) => {
  let now = 0;
  let tick = () => {};
  t.mock.method(performance, "now", () => now);
  t.mock.method(globalThis, "setTimeout", (callback: () => void) => void (tick = callback));
  const passSecond = () => {
    now += 1000;
    tick();
  };

  const silent = { callOnce: () => new Promise(() => {}), emit() {} } as never;
  const leases = new Leases(silent, silent);
  const deliver = (messageId: string) => {
    const message = { messageId, attempt: 3, lastError: "", attributes: {} };
    const claimed = { message, leaseRemainingMs: 60_000n } as never;
    const lease = leases.add(claimed, { timeoutMs: Infinity, isolating: true } as never, now);
    lease.renewAt = Infinity;
    return lease;
  };

  const first = [deliver("a"), deliver("b")];
  passSecond();
  assert.ok(first.every((lease) => lease.forced?.type === "release"));

  const [a, b, other] = [deliver("a"), deliver("b"), deliver("other")];
  passSecond();
  assert.deepEqual([a.state, b.state, other.forced?.type], ["held", "held", "release"]);

  leases.apply(a.key, { type: "started", timeoutMs: Infinity });
  passSecond();
  assert.deepEqual([a.state, b.forced?.type], ["held", "release"]);

  leases.apply(a.key, { type: "abandon" });
  const again = deliver("b");
  passSecond();
  assert.equal(again.forced?.type, "release");
});

test("clean up", cleanUp);

// How long a claim waits for the slots of the previous one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { deferred, sleep } from "../src/async.js";
import { Gather } from "../src/gather.js";

const quickJobs = { slots: 8, full: true, claimMs: 3, handlerMs: 1, prefetching: false };

/** Records a claim, frees one of its slots, and starts to wait. Only the test ends the time. */
function afterClaim(changes: Partial<typeof quickJobs> = {}) {
  const { slots, full, claimMs, handlerMs, prefetching } = { ...quickJobs, ...changes };
  const room = { count: slots, prefetching };
  const gather = new Gather(() => room);
  gather.recordClaim(full, claimMs);
  gather.handlerMs = handlerMs;
  room.count = 1;

  const stop = new AbortController();
  const timer = deferred();
  const limits: number[] = [];
  const pause = (ms: number, signal?: AbortSignal) => {
    limits.push(ms);
    return Promise.race([timer.promise, sleep(3_600_000, signal)]);
  };

  let freed = deferred();
  let ended = false;
  const slotFreed = () => (freed = deferred()).promise;
  void gather.wait(slotFreed, stop.signal, pause).then(() => (ended = true));
  return {
    limits,
    timeUp: () => timer.resolve(),
    stop: () => stop.abort(),
    free(count: number) {
      room.count += count;
      freed.resolve();
    },
    ended: () => nextTurn().then(() => ended),
  };
}

test("after a full claim of quick jobs, the next waits for all their slots", async (t) => {
  const wait = afterClaim();
  t.after(wait.stop);
  wait.free(6);
  assert.equal(await wait.ended(), false);
  wait.free(1);
  assert.equal(await wait.ended(), true);
});

test("it waits at most as long as the claim took, and never over 5 ms", async (t) => {
  for (const [claimMs, limitMs] of [
    [3, 3],
    [1000, 5],
  ]) {
    const wait = afterClaim({ claimMs });
    t.after(wait.stop);
    wait.free(1);
    assert.equal(await wait.ended(), false);
    wait.timeUp();
    assert.equal(await wait.ended(), true);
    assert.deepEqual(wait.limits, [limitMs]);
  }
});

test("a stop ends the wait", async () => {
  const wait = afterClaim();
  assert.equal(await wait.ended(), false);
  wait.stop();
  assert.equal(await wait.ended(), true);
});

for (const [name, changes] of Object.entries({
  "one handler": { slots: 1 },
  "an idle queue": { full: false },
  "a handler as slow as the claim": { handlerMs: 3 },
  "a handler of 5 ms": { claimMs: 1000, handlerMs: 5 },
  prefetching: { prefetching: true },
})) {
  test(`a claim does not wait with ${name}`, async (t) => {
    const wait = afterClaim(changes);
    t.after(wait.stop);
    assert.equal(await wait.ended(), true);
    assert.deepEqual(wait.limits, []);
  });
}

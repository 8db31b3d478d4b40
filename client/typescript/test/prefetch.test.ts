// Prefetching (K20), as far as the conformance scenarios do not cover it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { newTurns, Prefetch, takeTurn } from "../src/prefetch.js";

test("the allowance follows the recent returns", (t) => {
  const now = t.mock.method(performance, "now", () => 0);
  const isolation = { occupied: false };
  const prefetch = new Prefetch(2, 10, isolation);
  const room = (held: number, settling: number) => Object.values(prefetch.room(held, settling));
  assert.deepEqual(room(0, 0), [2, false]);

  for (let i = 0; i < 100; i++) prefetch.recordReturn();
  assert.deepEqual(room(1, 0), [11, true]);
  assert.deepEqual(room(7, 12), [5, true]);
  assert.deepEqual(room(8, 0), [0, false]);
  assert.deepEqual(room(0, 24), [0, false]);

  isolation.occupied = true;
  assert.deepEqual(room(1, 0), [1, false]);
  isolation.occupied = false;
  now.mock.mockImplementation(() => 251);
  assert.deepEqual(room(1, 0), [1, false]);
});

test("a message's turn is taken once, also through a copy", () => {
  const turns = newTurns(2);
  const copies = structuredClone(turns);
  assert.equal(takeTurn(turns[0]!), true);
  assert.deepEqual(copies.map(takeTurn), [false, true]);
});

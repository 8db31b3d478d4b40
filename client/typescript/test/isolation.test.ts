// The limit on suspects (K19). The conformance scenarios cover its use in a worker.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Handle } from "../src/handle.js";
import { Isolation } from "../src/isolation.js";

class Scene {
  now = 0;
  warnings = 0;
  readonly isolation = new Isolation(() => this.now);

  suspect(attempt = 3, maxAttempts = 5): Handle {
    return { info: { attempt, maxAttempts, lastError: "" }, warn: () => this.warnings++ } as never;
  }

  /** Admits suspects until one is refused. */
  fill(): Handle[] {
    const admitted: Handle[] = [];
    for (let next; this.isolation.admit((next = this.suspect())) === 0;) admitted.push(next);
    return admitted;
  }

  /** Returns how many suspects ran at once, and how many of them were logged. */
  run(returned: boolean): [number, number] {
    this.warnings = 0;
    const admitted = this.fill();
    for (const handle of admitted) {
      this.isolation.warn(handle);
      this.isolation.leave(handle, returned);
    }
    return [admitted.length, this.warnings];
  }
}

test("the limit on suspects grows with returns until a quiet minute", () => {
  const scene = new Scene();
  for (let i = 0; i < 16; i++) assert.deepEqual(scene.run(i >= 8), [1, 1]);
  assert.deepEqual(scene.run(false), [2, 1]);
  assert.deepEqual(scene.run(false), [2, 0]);

  scene.now += 59_000;
  assert.deepEqual(scene.run(false), [2, 1]);
  scene.now += 60_000;
  assert.deepEqual(scene.run(false), [1, 1]);
});

test("a suspect's delay follows the oldest one", () => {
  for (const [ageMs, spreadMs] of [
    [0, 5000],
    [20_000, 20_000],
    [240_000, 60_000],
  ] as const) {
    const scene = new Scene();
    scene.fill();
    scene.now += ageMs;

    const delays = Array.from({ length: 1000 }, () => scene.isolation.admit(scene.suspect()));
    assert.ok(Math.min(...delays) >= 1000 && Math.min(...delays) < 1000 + spreadMs / 10);
    assert.ok(Math.max(...delays) > spreadMs * 0.9 && Math.max(...delays) <= spreadMs);
  }
});

test("a signal or five minutes free a suspect's place", () => {
  const scene = new Scene();
  scene.fill()[0]!.cause = "timeout";
  assert.equal(scene.fill().length, 1);

  scene.now += 299_000;
  assert.equal(scene.fill().length, 0);
  scene.now += 1000;
  assert.equal(scene.fill().length, 1);
});

test("a long suspect keeps its place after the third attempt and on its last", () => {
  for (const [attempt, maxAttempts, keeps] of [
    [3, 4, false],
    [3, 0, false],
    [3, 3, true],
    [4, 4, true],
    [4, 5, true],
    [20, 20, true],
    [4, 0, true],
  ] as const) {
    const name = `attempt ${attempt} of ${maxAttempts}`;
    const scene = new Scene();
    const suspect = scene.suspect(attempt, maxAttempts);
    scene.isolation.admit(suspect);

    scene.now += 24 * 3600_000;
    assert.equal(scene.isolation.occupied, keeps, name);
    const others = scene.fill();
    assert.equal(others.length === 0, keeps, name);

    for (const handle of [suspect, ...others]) handle.cause = "timeout";
    assert.equal(scene.fill().length, 1, name);
  }
});

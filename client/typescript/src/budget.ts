import { performance as realClock } from "node:perf_hooks";
import * as timers from "node:timers";

// A test's fake timers must neither hide a block nor look like one.
const { setInterval, clearInterval } = timers;

const tickMs = 100;
const maxExtensionMs = 120_000;

/**
 * The time that a call has for its attempts. It is extended while the event loop is blocked, because
 * the process can then neither send a request nor read a response.
 */
export class RetryBudget {
  readonly #deadline: number;
  readonly #timer: NodeJS.Timeout | undefined;
  #lastTick = realClock.now();
  #blockedMs = 0;

  constructor(timeoutMs: number) {
    this.#deadline = performance.now() + timeoutMs;
    if (timeoutMs < Infinity) this.#timer = setInterval(() => this.#tick(), tickMs).unref();
  }

  remainingMs(): number {
    this.#tick();
    return this.#deadline + Math.min(this.#blockedMs, maxExtensionMs) - performance.now();
  }

  close(): void {
    clearInterval(this.#timer);
  }

  #tick(): void {
    const now = realClock.now();
    const lateMs = now - this.#lastTick - tickMs;
    if (lateMs > tickMs) this.#blockedMs += lateMs; // An idle process's timers are slightly late.
    this.#lastTick = now;
  }
}

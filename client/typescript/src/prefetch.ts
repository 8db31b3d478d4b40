// Decides how many messages of a queue a worker holds (K7, K20). Both threads use this module.

import { sharedNow } from "./async.js";

/**
 * The period in which returned handlers earn the allowance. It also limits the wait of a claim that
 * uses the allowance.
 */
export const allowanceWindowMs = 250;
/** How long a message with a Turn waits for a handler before the lease thread releases it. */
export const maxTurnWaitMs = 1000;
const maxClaim = 1000;

/**
 * A flag in shared memory for one prefetched message or suspect. The application thread sets it to
 * start the handler, and the lease thread to release the message, so only one of them does.
 */
export type Turn = Int32Array;

export function newTurns(count: number): Turn[] {
  const flags = new Int32Array(new SharedArrayBuffer(count * Int32Array.BYTES_PER_ELEMENT));
  return Array.from({ length: count }, (_, i) => flags.subarray(i, i + 1));
}

/** Returns false if the other thread was first. */
export function takeTurn(turn: Turn): boolean {
  return Atomics.exchange(turn, 0, 1) === 0;
}

export class Prefetch {
  /** When the latest handlers returned, oldest first. Its length limits the allowance. */
  readonly #returns: number[] = [];

  constructor(
    readonly concurrency: number,
    readonly limit: number,
    readonly isolation: { occupied: boolean },
  ) {}

  recordReturn(): void {
    if (this.limit === 0) return;
    if (this.#returns.push(sharedNow()) > this.concurrency + this.limit) this.#returns.shift();
  }

  /** Returns how many messages to claim now, and whether they are more than the idle handlers. */
  room(held: number, settling: number): { count: number; prefetching: boolean } {
    const allowance = this.#allowance();

    // Claims overlap with settlements, but stop if the settlements fall behind.
    const capacity = this.concurrency + allowance;
    const free = capacity - held - Math.max(settling - capacity, 0);

    // While every handler is busy, wait for half of the allowance, so that claims are large.
    const idle = this.concurrency - held;
    if (free <= 0 || (idle <= 0 && 2 * free < allowance)) return { count: 0, prefetching: false };
    const count = Math.min(free, maxClaim);
    return { count, prefetching: count > idle };
  }

  /** Returns how many messages beyond the concurrency the worker can expect to start soon. */
  #allowance(): number {
    const windowStart = sharedNow() - allowanceWindowMs;
    while ((this.#returns[0] ?? Infinity) <= windowStart) this.#returns.shift();

    // A suspect's crash would cost every held message an attempt.
    return this.isolation.occupied ? 0 : Math.max(this.#returns.length - this.concurrency, 0);
  }
}

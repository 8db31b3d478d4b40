import { sleep } from "./async.js";

/** Limits how long a claim is delayed so that more slots can become free. */
const maxGatherMs = 5;

/**
 * Lets a claim wait for the slots of the previous one. If handlers are quicker than a claim, the pool
 * would otherwise split into parts that each wait for the claims of the others.
 */
export class Gather {
  /** How long the latest handler ran. */
  handlerMs = Infinity;
  #limitMs = 0;
  /** How many slots will be free once the handlers of the latest claim return. */
  #expected = 0;

  constructor(readonly room: () => { count: number; prefetching: boolean }) {}

  /** Records a claim, before its messages take their slots. */
  recordClaim(full: boolean, claimMs: number): void {
    this.#limitMs = full ? Math.min(claimMs, maxGatherMs) : 0;
    this.#expected = this.room().count;
  }

  /** Waits until the expected slots are free, the time is up or the signal is aborted. */
  async wait(slotFreed: () => Promise<void>, signal: AbortSignal, pause = sleep): Promise<void> {
    if (this.handlerMs >= this.#limitMs || this.#gathered()) return;

    const timeUp = pause(this.#limitMs, signal).then(() => true);
    while (!this.#gathered()) {
      if (await Promise.race([timeUp, slotFreed()])) return;
    }
  }

  #gathered(): boolean {
    const { count, prefetching } = this.room();
    return prefetching || count >= this.#expected;
  }
}

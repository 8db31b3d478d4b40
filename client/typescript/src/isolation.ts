// Keeps a message that crashes its process from taking the same others with it again (K19).

import { sharedNow } from "./async.js";
import type { Handle } from "./handle.js";
import type { MessageInfo } from "./message.js";

/** The first attempt on which a message can be a suspect. */
const suspectAttempt = 3;
// One more suspect may run for every `returnsPerPlace` whose handlers have returned. That count
// starts again after `resetAfterMs` without a suspect.
const returnsPerPlace = 8;
const resetAfterMs = 60_000;
/** How long a suspect can hold up the others on `suspectAttempt`, unless that is its last. */
const maxAgeMs = 5 * 60_000;
// A release has a random delay from `minDelayMs` to the age of the oldest running suspect, which is
// taken as at least `minSpreadMs` and at most `maxSpreadMs`.
const minDelayMs = 1000;
const minSpreadMs = 5000;
const maxSpreadMs = 60_000;
const warningIntervalMs = 30_000;

/** Reports whether a message's earlier attempts ended without a word, as after a crash. */
export function isSuspect({ info }: { info: Pick<MessageInfo, "attempt" | "lastError"> }): boolean {
  return info.attempt >= suspectAttempt && !info.lastError;
}

/** Returns the delay of a suspect's release, given the age of the oldest running suspect. */
export function releaseDelayMs(ageMs = 0): number {
  const spreadMs = Math.min(Math.max(ageMs, minSpreadMs), maxSpreadMs);
  return Math.round(minDelayMs + Math.random() * (spreadMs - minDelayMs));
}

/** Decides how many suspects run at once. */
export class Isolation {
  /** When each suspect was admitted, oldest first. */
  readonly #places = new Map<Handle, number>();
  #returned = 0;
  /** When a suspect last arrived or left. */
  #active = -Infinity;
  #warnAfter = -Infinity;

  constructor(readonly now = sharedNow) {}

  /** Returns 0 if a suspect may run, and otherwise the delay of its release in milliseconds. */
  admit(handle: Handle): number {
    const now = this.now();
    if (this.#places.size === 0 && now - this.#active >= resetAfterMs) this.#returned = 0;
    this.#active = now;
    this.#dropLapsed();

    if (this.#places.size >= this.#allowed) {
      const [oldest = now] = this.#places.values();
      return releaseDelayMs(now - oldest);
    }

    this.#places.set(handle, now);
    return 0;
  }

  /** Logs a suspect before it starts. While only one may run, the log names the culprit. */
  warn(handle: Handle): void {
    if (this.#allowed > 1) {
      if (this.now() < this.#warnAfter) return;
      this.#warnAfter = this.now() + warningIntervalMs;
    }

    handle.warn("starting a message that may have crashed a worker");
  }

  /** Frees a suspect's place, after its handler has returned or when it will never start. */
  leave(handle: Handle, returned: boolean): void {
    if (!isSuspect(handle)) return;
    this.#places.delete(handle);
    this.#active = this.now();
    if (returned) this.#returned++;
  }

  /** Whether any suspect has a place. */
  get occupied(): boolean {
    this.#dropLapsed();
    return this.#places.size > 0;
  }

  get #allowed(): number {
    return 1 + Math.floor(this.#returned / returnsPerPlace);
  }

  /** Forgets the suspects that no longer count, although their handlers may still run. */
  #dropLapsed(): void {
    for (const [handle, since] of this.#places) {
      // If every place lapsed, a culprit would join a long job on each attempt, and kill it.
      const { attempt, maxAttempts } = handle.info;
      const last = maxAttempts > 0 && attempt >= maxAttempts;
      const timed = attempt === suspectAttempt && !last;
      if (handle.cause || (timed && this.now() - since >= maxAgeMs)) this.#places.delete(handle);
    }
  }
}

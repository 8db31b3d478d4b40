const capacity = 1 << 12; // A power of two, so that the 32-bit counters can wrap around.
const written = 0;
const read = 1;

export type ProgressEvent = "started" | "completed";

/**
 * A ring buffer in shared memory, in which the application thread reports that a handler has started
 * or has completed without output. The lease thread reads it in batches. It can also read it while a
 * later handler blocks the application thread, which is not true of a batch that awaits postMessage.
 */
export class Progress {
  readonly #counters: Uint32Array;
  /** Each entry is twice the claim's key, plus 1 for a completion. */
  readonly #entries: Float64Array;

  constructor(readonly buffer = new SharedArrayBuffer(8 + 8 * capacity)) {
    this.#counters = new Uint32Array(buffer, 0, 2);
    this.#entries = new Float64Array(buffer, 8);
  }

  /** Appends an entry. It returns false if the buffer is full. */
  write(key: number, event: ProgressEvent): boolean {
    const end = Atomics.load(this.#counters, written);
    if ((end - Atomics.load(this.#counters, read)) >>> 0 === capacity) return false;
    this.#entries[end % capacity] = key * 2 + (event === "completed" ? 1 : 0);
    Atomics.store(this.#counters, written, end + 1);
    return true;
  }

  /** Removes all entries, oldest first. */
  drain(visit: (key: number, event: ProgressEvent) => void): void {
    const end = Atomics.load(this.#counters, written);
    for (let i = Atomics.load(this.#counters, read); i !== end; i = (i + 1) >>> 0) {
      const entry = this.#entries[i % capacity]!;
      visit(Math.floor(entry / 2), entry % 2 === 1 ? "completed" : "started");
    }
    Atomics.store(this.#counters, read, end);
  }
}

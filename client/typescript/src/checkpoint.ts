import type { StandardSchemaV1 } from "@standard-schema/spec";
import { json } from "./codec.js";
import { Encoding } from "./encoding.js";
import type { Saved } from "./message.js";
import * as v from "./validate.js";

const maxCheckpointBytes = 16 << 10;
const maxProgressBytes = 256;

/** @internal The checkpoint and progress of one attempt. */
export class Checkpoints {
  /** The latest progress that this attempt has stored. */
  progress: string | undefined;
  #last: Promise<unknown> | undefined;

  constructor(
    public checkpoint: Uint8Array,
    readonly store: (saved: Saved) => Promise<void> | undefined,
  ) {}

  async load<T>(schema?: StandardSchemaV1<unknown, T>): Promise<T | undefined> {
    if (schema !== undefined) v.check("schema", schema, v.having("a Standard Schema", "~standard"));
    if (this.checkpoint.length === 0) return undefined;
    return new Encoding(json, schema).decode("checkpoint", this.checkpoint);
  }

  /**
   * Encodes the values at once, but stores them after those of earlier calls. The promise counts as
   * handled, so that a report that nobody awaits cannot end the process when the claim ends.
   */
  save(encode: () => Saved): Promise<void> {
    const previous = this.#last;
    const saving = (async () => {
      const saved = encode();
      await previous;
      await this.store(saved);
      this.checkpoint = saved.checkpoint ?? this.checkpoint;
      this.progress = saved.progress ?? this.progress;
    })();
    this.#last = saving.catch(() => previous);
    return saving;
  }
}

/** @internal */
export function encodeCheckpoint(value: unknown): Uint8Array {
  const data = new Encoding(json).encode("checkpoint", value);
  checkSize("checkpoint", data.length, maxCheckpointBytes);
  return data;
}

/** @internal */
export function checkProgress(text: string): string {
  v.check("progress", text, v.text);
  checkSize("progress", Buffer.byteLength(text), maxProgressBytes);
  return text;
}

function checkSize(field: string, size: number, max: number): void {
  if (size > max) throw v.invalid(field, `must be at most ${max} bytes (got ${size})`);
}

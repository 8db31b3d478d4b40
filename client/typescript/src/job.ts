import type { StandardSchemaV1 } from "@standard-schema/spec";
import { checkProgress, Checkpoints, encodeCheckpoint } from "./checkpoint.js";
import type { Handle } from "./handle.js";
import {
  taskAttribute,
  type Completion,
  type Destination,
  type EnqueueOptions,
  type MessageInfo,
  type Outgoing,
} from "./message.js";
import type { Encoding } from "./encoding.js";
import { errorText, type QueueBoxError } from "./errors.js";
import { invalidFollowUp } from "./outcomes.js";
import * as v from "./validate.js";

/** A message that is being handled. */
export interface Job<Data = unknown> extends MessageInfo {
  /** The name of the message's task, or an empty string. */
  readonly task: string;
  /** The decoded payload. */
  readonly data: Data;
  /** Aborted when the handler should stop. Its `reason` is a Cancellation with the first cause. */
  readonly signal: AbortSignal;
  /**
   * Adds a message that is enqueued atomically with the completion. The limit is 1,000. It joins
   * this job's group and batch, unless it names others or sets `leaveGroup` or `leaveBatch`.
   * A debounced message inherits no batch.
   */
  readonly followUp: <Input>(
    queue: Destination<Input>,
    data: NoInfer<Input>,
    options?: EnqueueOptions,
  ) => void;
  /**
   * Returns the latest checkpoint of this or an earlier attempt, or undefined if there is none. It
   * rejects with the code `INVALID_ARGUMENT` if the value is not JSON or does not match the schema.
   */
  readonly loadCheckpoint: <T = unknown>(
    schema?: StandardSchemaV1<unknown, T>,
  ) => Promise<T | undefined>;
  /**
   * Saves up to 16 KiB of JSON, from which a later attempt can resume, and optionally the progress.
   * It resolves once they are stored, and retries while the claim is held. If the claim is lost, it
   * aborts `signal` and rejects with the reason `CLAIM_LOST`. It cannot follow
   * `completeInTransaction`.
   */
  readonly saveCheckpoint: (value: unknown, progress?: string) => Promise<void>;
  /** Removes the checkpoint. It retries and fails like `saveCheckpoint`. */
  readonly clearCheckpoint: () => Promise<void>;
  /**
   * Stores up to 256 bytes of text for producers and operators. An empty string clears it. It
   * retries and fails like `saveCheckpoint`.
   */
  readonly reportProgress: (text: string) => Promise<void>;
}

/** @internal The part of a job that handlers cannot change. Jobs in unit tests have no handle. */
export class JobState {
  readonly followUps: Outgoing[] = [];
  /** True once the handler has called completeInTransaction, even if the call failed. */
  transactional = false;
  /** What completeInTransaction would have written for a job in a unit test. */
  simulated: Completion | undefined;
  #checkpoints: Checkpoints | undefined;

  constructor(
    readonly results: Encoding<unknown>,
    readonly source: { signal: AbortSignal; checkpoint: Uint8Array },
    readonly handle?: Handle,
  ) {}

  get checkpoints(): Checkpoints {
    return (this.#checkpoints ??= new Checkpoints(this.source.checkpoint, (saved) => {
      if (!this.transactional) return this.handle?.save(saved);
      // The request would wait for the row lock of the handler's own transaction.
      const field = saved.checkpoint ? "checkpoint" : "progress";
      throw v.invalid(field, "must be saved before completeInTransaction");
    }));
  }

  beginTransaction(): void {
    this.transactional = true;
    this.handle?.beginTransaction();
  }

  /**
   * Encodes the handler's output. It ignores the value after completeInTransaction. A result that
   * cannot be encoded is an error, unless `onBadResult` is `drop`.
   */
  async completion(value: unknown, onBadResult: "drop" | "throw"): Promise<Completion> {
    const { followUps } = this;
    try {
      for (const followUp of followUps) await followUp.validate();
    } catch (error) {
      throw invalidFollowUp(error);
    }

    try {
      const result = this.#encodeResult(this.transactional ? undefined : value);
      if (result) await this.results.validate("result", result);
      return { type: "complete", result, followUps };
    } catch (error) {
      if (onBadResult === "throw") throw error;
      return { type: "complete", resultError: errorText(error), followUps };
    }
  }

  /** Encodes a completion in a transaction. `verdict` stands for its asynchronous schemas, if any. */
  encodeNow(value: unknown): { completion: Completion; verdict?: Promise<unknown> } {
    const { followUps } = this;
    let verdicts: (Promise<unknown> | undefined)[];
    try {
      verdicts = followUps.map((followUp) => followUp.validateNow());
    } catch (error) {
      throw invalidFollowUp(error);
    }

    const result = this.#encodeResult(value);
    if (result) verdicts.push(this.results.validateNow("result", result));
    const completion: Completion = { type: "complete", result, followUps };

    const pending = verdicts.filter((verdict) => verdict !== undefined);
    if (pending.length === 0) return { completion };
    const verdict = Promise.all(pending).catch((error: QueueBoxError) => {
      throw error.field === "result" ? error : invalidFollowUp(error);
    });
    verdict.catch(() => {}); // The caller awaits it later, unless something else fails first.
    return { completion, verdict };
  }

  #encodeResult(value: unknown): Uint8Array | undefined {
    return value === undefined || value === null ? undefined : this.results.encode("result", value);
  }
}

/** @internal */
export class ActiveJob<Data> {
  readonly #state: JobState;

  private constructor(
    readonly data: Data,
    state: JobState,
  ) {
    this.#state = state;
  }

  static create<Data>(info: MessageInfo, data: Data, state: JobState): Job<Data> {
    const task = info.attributes[taskAttribute] ?? "";
    return Object.assign(new ActiveJob(data, state), info, { task });
  }

  get state(): JobState {
    return this.#state;
  }

  get signal(): AbortSignal {
    return this.#state.source.signal;
  }

  readonly loadCheckpoint: Job["loadCheckpoint"] = (schema) => this.#state.checkpoints.load(schema);

  readonly saveCheckpoint: Job["saveCheckpoint"] = (value, progress) =>
    this.#state.checkpoints.save(() => ({
      checkpoint: encodeCheckpoint(value),
      progress: progress === undefined ? undefined : checkProgress(progress),
    }));

  readonly clearCheckpoint: Job["clearCheckpoint"] = () =>
    this.#state.checkpoints.save(() => ({ checkpoint: new Uint8Array() }));

  readonly reportProgress: Job["reportProgress"] = (text) =>
    this.#state.checkpoints.save(() => ({ progress: checkProgress(text) }));

  readonly followUp: Job["followUp"] = (queue, data, options = {}) => {
    const { handle, followUps } = this.#state;
    v.check("queue", queue, v.queue);
    if (this.#state.transactional) {
      throw v.invalid(
        "followUps",
        "must be added before completeInTransaction; use enqueueInTransaction",
      );
    }
    handle?.checkUnsettled();

    try {
      followUps.push(queue.prepare(data, options, `followUps[${followUps.length}].`));
    } catch (error) {
      throw invalidFollowUp(error);
    }
  };
}

import type { Handle } from "./handle.js";
import type { Completion, Destination, EnqueueOptions, MessageInfo, Outgoing } from "./message.js";
import type { Encoding } from "./encoding.js";
import { invalidResult } from "./outcomes.js";
import * as v from "./validate.js";

/** A message that is being handled. */
export interface Job<Data = unknown> extends MessageInfo {
  /** The decoded payload. */
  readonly data: Data;
  /** Aborted when the handler should stop. Its `reason` is a Cancellation with the first cause. */
  readonly signal: AbortSignal;
  /** Adds a message that is enqueued atomically with the completion. The limit is 1,000. */
  readonly followUp: <Input>(
    queue: Destination<Input>,
    data: NoInfer<Input>,
    options?: EnqueueOptions,
  ) => void;
}

/** @internal The part of a job that handlers cannot change. Jobs in unit tests have no handle. */
export class JobState {
  readonly followUps: Outgoing[] = [];
  /** True once the handler has called completeInTransaction, even if the call failed. */
  transactional = false;
  /** What completeInTransaction would have written for a job in a unit test. */
  simulated: Completion | undefined;

  constructor(
    readonly results: Encoding<unknown>,
    readonly source: { signal: AbortSignal },
    readonly handle?: Handle,
  ) {}

  beginTransaction(): void {
    this.transactional = true;
    this.handle?.beginTransaction();
  }

  /** Encodes the handler's output. It ignores the value after completeInTransaction. */
  completion(value: unknown): Promise<Completion> {
    return this.encode(this.transactional ? undefined : value);
  }

  async encode(value: unknown): Promise<Completion> {
    try {
      const result =
        value === undefined || value === null ? undefined : this.results.encode("result", value);
      if (result) await this.results.validate("result", result);
      for (const followUp of this.followUps) await followUp.validate();
      return { type: "complete", result, followUps: this.followUps };
    } catch (error) {
      throw invalidResult(error);
    }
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
    return Object.assign(new ActiveJob(data, state), info);
  }

  get state(): JobState {
    return this.#state;
  }

  get signal(): AbortSignal {
    return this.#state.source.signal;
  }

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
      throw invalidResult(error);
    }
  };
}

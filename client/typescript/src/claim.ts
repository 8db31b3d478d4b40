import type { Encoding } from "./encoding.js";
import { errorReport } from "./errors.js";
import type { Handle } from "./handle.js";
import { ActiveJob, JobState, type Job } from "./job.js";
import type { LeaseThread } from "./lease-thread.js";
import type { SettleOutcome } from "./message.js";
import { deadLetter, decodeFailure } from "./outcomes.js";
import * as v from "./validate.js";

export interface ClaimOptions {
  /** The maximum number of messages, up to 1,000. The default is 1. */
  maxMessages?: number;
  /** How soon a message is redelivered if this process dies. Defaults to the queue's setting. */
  leaseMs?: number;
  /** How long to wait for the first message. The default is 0, and Infinity is allowed. */
  waitMs?: number;
  /** Makes the call release any claimed messages and reject with the signal's reason. */
  signal?: AbortSignal;
}

/**
 * A claimed message whose lease is renewed automatically. Settle it with one of the four methods.
 * They reject with the reason `CLAIM_LOST` if the claim is lost, or `CLAIM_SETTLED` on a second
 * settlement. If the server rejects a settlement as invalid, the claim is still held.
 *
 * After `completeInTransaction`, each method returns `COMPLETED` if the transaction committed. If it
 * did not, `complete` retries the message.
 */
export interface Claim<Data = unknown, Result = unknown> extends Job<Data> {
  /** Completes the message, stores the result and enqueues the follow-ups. */
  complete(result?: Result): Promise<SettleOutcome>;
  /** Records a failed attempt. The delay defaults to the queue's backoff. */
  retry(error: unknown, options?: { delayMs?: number }): Promise<SettleOutcome>;
  /** Marks the message as permanently failed. The code is truncated to 255 bytes. */
  deadLetter(code: string, error?: unknown): Promise<SettleOutcome>;
  /**
   * Returns the message to its queue without counting the attempt. Without a delay, the message keeps
   * its place, so the next claim is likely to return it. Pass a delay to let other messages go first.
   */
  release(options?: { delayMs?: number }): Promise<SettleOutcome>;
}

/** @internal */
export async function claim<Data, Result>(
  thread: LeaseThread,
  queue: { queueName: string; payloads: Encoding<Data>; results: Encoding<Result> },
  options: ClaimOptions,
): Promise<Claim<Data, Result>[]> {
  v.checkOptions(options, {
    maxMessages: v.integer(1, 1000),
    leaseMs: v.milliseconds(0),
    waitMs: v.milliseconds(0, Infinity),
    signal: v.signal,
  });

  const { maxMessages = 1, leaseMs = 0, waitMs = 0, signal } = options;
  const handles = await thread.claim(
    { queue: queue.queueName, maxMessages, leaseMs, waitMs, timeoutMs: Infinity },
    signal,
  );

  const claims = new Map<Handle, Claim<Data, Result>>();
  for (const handle of handles) {
    try {
      const data = await queue.payloads.decode("payload", handle.payload);
      claims.set(handle, toClaim(handle, data, new JobState(queue.results, handle, handle)));
    } catch (error) {
      handle.warn("the payload cannot be decoded; retrying the message");
      await handle.finish(decodeFailure(error));
    }
  }

  for (let uncertain; (uncertain = handles.filter((handle) => handle.uncertain)).length > 0;) {
    await Promise.all(uncertain.map((handle) => handle.confirm()));
  }

  const held = handles.filter((handle) => handle.held);
  for (const handle of held) handle.post({ type: "started", timeoutMs: Infinity });
  return held.map((handle) => claims.get(handle)!);
}

function toClaim<Data>(handle: Handle, data: Data, state: JobState): Claim<Data> {
  const delay = (options: { delayMs?: number } = {}) => {
    v.checkOptions(options, { delayMs: v.milliseconds(0) });
    return options.delayMs;
  };

  const methods: Omit<Claim, keyof Job> = {
    complete: async (result) => handle.settle(await state.completion(result, "throw")),
    retry: async (error, options) =>
      handle.settle({ type: "retry", error: errorReport(error), delayMs: delay(options) }),
    deadLetter: async (code, error = code) => handle.settle(deadLetter(code, errorReport(error))),
    release: async (options) => handle.settle({ type: "release", delayMs: delay(options) }),
  };
  return Object.assign(ActiveJob.create(handle.info, data, state), methods);
}

// A handler's own attempt limit and backoff (K21).

import type { Failure, MessageInfo } from "./message.js";
import * as v from "./validate.js";

/**
 * One handler's attempt limit and backoff. A field that is not set leaves the decision to the queue.
 *
 * The worker applies it when the handler throws, times out or does not commit its
 * `completeInTransaction`. It does not apply to a Snooze, a Reject, an undecodable payload or a
 * crash, nor once a cancellation or a shutdown has aborted `job.signal`.
 */
export interface RetryPolicy {
  /**
   * The attempt, at least 1, from which a failure or a RetryAfter dead-letters the message with the
   * code `attempts_exhausted`. Crashed attempts count, and so do those before a redrive. It cannot
   * raise the message's own limit.
   */
  maxAttempts?: number;
  /**
   * The delay after the first attempt, or 0 to retry at once. The delay doubles with each attempt,
   * and is randomly shortened by up to 20%. A RetryAfter overrides it.
   */
  minBackoffMs?: number;
  /**
   * Limits the delay, and requires `minBackoffMs`. It defaults to the longer of that and an hour.
   * Neither may exceed 10 years.
   */
  maxBackoffMs?: number;
}

/** @internal */
export const attemptsExhausted = "attempts_exhausted";

const defaultMaxBackoffMs = 3600_000;
const jitter = 0.2;
/** Keeps the factor finite, because 0 times Infinity is NaN. */
const maxDoublings = 64;

/** @internal Returns a validated copy, which can be sent to the lease thread. */
export function checkRetryPolicy(policy: RetryPolicy): RetryPolicy {
  const rules = {
    maxAttempts: v.integer(1),
    minBackoffMs: v.milliseconds(0),
    maxBackoffMs: v.milliseconds(0),
  };
  v.checkOptions(policy, rules, "retry.");

  const copy = { ...policy };
  const { minBackoffMs, maxBackoffMs } = copy;
  if (maxBackoffMs === undefined) return copy;
  if (minBackoffMs === undefined) throw v.invalid("retry.maxBackoffMs", "requires minBackoffMs");
  v.check("retry.maxBackoffMs", maxBackoffMs, v.milliseconds(minBackoffMs));
  return copy;
}

/** @internal Returns what the job shows. Crash isolation needs the original, with the server's limit. */
export function withLimit(info: MessageInfo, policy: RetryPolicy | undefined): MessageInfo {
  if (!policy?.maxAttempts) return info;
  return { ...info, maxAttempts: Math.min(info.maxAttempts || Infinity, policy.maxAttempts) };
}

/** @internal Returns the settlement of an attempt that no cancellation or shutdown has interrupted. */
export function applyPolicy(
  policy: RetryPolicy | undefined,
  attempt: number,
  failure: Failure,
): Failure {
  if (!policy || failure.type !== "retry" || failure.reasonCode === "decode_error") return failure;

  const { maxAttempts = Infinity, minBackoffMs } = policy;
  if (attempt >= maxAttempts) {
    return { type: "dead-letter", reasonCode: attemptsExhausted, error: failure.error };
  }
  if (failure.delayMs !== undefined || minBackoffMs === undefined) return failure;

  const { maxBackoffMs = Math.max(minBackoffMs, defaultMaxBackoffMs) } = policy;
  const fullMs = Math.min(minBackoffMs * 2 ** Math.min(attempt - 1, maxDoublings), maxBackoffMs);
  return { ...failure, delayMs: Math.ceil(fullMs * (1 - jitter * Math.random())) };
}

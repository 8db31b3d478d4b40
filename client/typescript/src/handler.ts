import { errorText, sanitize } from "./errors.js";
import { ActiveJob, type Completion, type Job, type JobState } from "./job.js";
import type { MessageInfo } from "./message.js";
import type { Queue } from "./queue.js";
import * as v from "./validate.js";

/**
 * Handles one message. Returning completes it and stores the value, unless that is null or
 * undefined. Throwing retries it. Throw Reject, RetryAfter or Snooze for other outcomes.
 */
export type Handler<Data = unknown, Result = unknown> = (
  job: Job<Data>,
) => Result | Promise<Result>;

/** Wraps a handler. It must return the result of `next`, or a replacement for that result. */
export type Middleware = (job: Job, next: () => Promise<unknown>) => unknown;

/** A settlement other than a completion. */
export type Failure =
  | { type: "retry"; error: string; delayMs?: number }
  | { type: "dead-letter"; error: string; reasonCode: string }
  | { type: "release"; delayMs?: number };

// Unlike instanceof, a registered symbol works if a program loads both the ESM and CommonJS builds.
const settlement = Symbol.for("queuebox.settlement");

function attach(error: Error, value: Failure): void {
  Object.defineProperty(error, settlement, { value });
}

/** Dead-letters the message. Operators can filter by `code`, which is truncated to 255 bytes. */
export class Reject extends Error {
  override name = "Reject";

  constructor(
    readonly code: string,
    message: string = code,
  ) {
    super(message);
    attach(this, deadLetter(code, message));
  }
}

/** Retries the message after `delayMs` instead of the queue's backoff. The attempt counts. */
export class RetryAfter extends Error {
  override name = "RetryAfter";

  constructor(
    readonly delayMs: number,
    message = `retry requested after ${delayMs} ms`,
  ) {
    super(message);
    v.check("delayMs", delayMs, v.milliseconds(0));
    attach(this, { type: "retry", error: errorText(message), delayMs });
  }
}

/** Returns the message to its queue for `delayMs`. The attempt does not count. */
export class Snooze extends Error {
  override name = "Snooze";

  constructor(readonly delayMs: number) {
    super(`snoozed for ${delayMs} ms`);
    v.check("delayMs", delayMs, v.milliseconds(0));
    attach(this, { type: "release", delayMs });
  }
}

export function deadLetter(code: string, error: unknown): Failure {
  return { type: "dead-letter", reasonCode: sanitize(String(code), 255), error: errorText(error) };
}

/** Returns the settlement that an error, or one of its causes, selects. */
function requestedBy(error: unknown): Failure | undefined {
  try {
    for (let depth = 0; error && depth < 16; depth++) {
      const { [settlement]: failure, cause } = error as { [settlement]?: Failure; cause?: unknown };
      if (failure) return failure;
      error = cause;
    }
  } catch {
    // Reading a property of a thrown value can throw too.
  }
  return undefined;
}

/** @internal */
export interface Execution {
  kind: "returned" | "requested" | "failed" | "undecodable";
  action: Completion | Failure;
  thrown?: unknown;
}

/** @internal Decodes a message, runs its handler and selects the settlement. It never rejects. */
export async function execute<Data>(
  {
    queue,
    handler,
    middleware,
  }: {
    queue: Queue<Data, unknown, never>;
    handler: Handler<Data>;
    middleware: readonly Middleware[];
  },
  { info, payload }: { info: MessageInfo; payload: Uint8Array },
  state: JobState,
): Promise<Execution> {
  let job: Job<Data>;
  try {
    job = ActiveJob.create(info, await queue.payloads.decode("payload", payload), state);
  } catch (thrown) {
    return { kind: "undecodable", action: deadLetter("decode_error", thrown), thrown };
  }
  const call = async (index: number): Promise<unknown> => {
    const layer = middleware[index];
    return await (layer ? runMiddleware(layer, job, () => call(index + 1)) : handler(job));
  };
  try {
    return { kind: "returned", action: await state.completion(await call(0)) };
  } catch (thrown) {
    const action = requestedBy(thrown);
    if (action) return { kind: "requested", action, thrown };
    return { kind: "failed", action: { type: "retry", error: errorText(thrown) }, thrown };
  }
}

/** If the middleware returns without awaiting `next`, the outcome of `next` applies instead. */
async function runMiddleware(
  layer: Middleware,
  job: Job,
  next: () => Promise<unknown>,
): Promise<unknown> {
  let pending: Promise<unknown> | undefined;
  const clear = () => (pending = undefined);
  const value = await layer(job, () => {
    // Starting in a microtask keeps even a synchronous failure pending until such middleware returns.
    pending = Promise.resolve().then(next);
    pending.then(clear, clear);
    return pending;
  });
  return pending ?? value;
}

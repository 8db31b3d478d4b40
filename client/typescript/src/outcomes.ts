import { errorReport, errorText, recognizeCopies, sanitize } from "./errors.js";
import type { Failure } from "./message.js";
import * as v from "./validate.js";

// A registered symbol works if a program loads both the ESM and CommonJS builds.
const settlement = Symbol.for("queuebox.settlement");

function attach(error: Error, value: Failure): void {
  Object.defineProperty(error, settlement, { value, configurable: true });
}

/** Dead-letters the message. Operators can filter by `code`, which is truncated to 255 bytes. */
export class Reject extends Error {
  static {
    recognizeCopies(this, "Reject");
  }

  override name = "Reject";

  constructor(
    readonly code: string,
    message: string = code,
    options?: { cause?: unknown },
  ) {
    super(message, options);
    attach(this, deadLetter(code, errorReport(this, this.message)));
  }
}

/** Retries the message after `delayMs` instead of any backoff. The attempt counts. */
export class RetryAfter extends Error {
  static {
    recognizeCopies(this, "RetryAfter");
  }

  override name = "RetryAfter";

  constructor(
    readonly delayMs: number,
    message = `retry requested after ${delayMs} ms`,
    options?: { cause?: unknown },
  ) {
    super(message, options);
    v.check("delayMs", delayMs, v.milliseconds(0));
    attach(this, { type: "retry", error: errorReport(this, this.message), delayMs });
  }
}

/**
 * Returns the message to its queue for `delayMs`, and for at least 1 ms, so that waiting messages go
 * first. The attempt does not count.
 */
export class Snooze extends Error {
  static {
    recognizeCopies(this, "Snooze");
  }

  override name = "Snooze";

  constructor(readonly delayMs: number) {
    super(`snoozed for ${delayMs} ms`);
    v.check("delayMs", delayMs, v.milliseconds(0));
    // Without a delay, the message would keep its place and run again before the others (S20).
    attach(this, { type: "release", delayMs: Math.max(delayMs, 1) });
  }
}

export function deadLetter(code: string, error: string): Failure {
  return { type: "dead-letter", reasonCode: sanitize(String(code), 255), error };
}

/** Retries a message whose payload cannot be decoded, so that a newer worker can take it. */
export function decodeFailure(error: unknown): Failure {
  return { type: "retry", reasonCode: "decode_error", error: errorText(error) };
}

/** Marks an error in a follow-up, which another attempt would only repeat. */
export function invalidFollowUp(error: unknown): unknown {
  attach(error as Error, deadLetter("invalid_follow_up", errorText(error)));
  return error;
}

/** Returns the settlement that an error, or one of its causes, selects. */
export function requestedBy(error: unknown): Failure | undefined {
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

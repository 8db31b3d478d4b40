/** The gRPC status names, indexed by status code. */
export const codes = [
  "OK",
  "CANCELLED",
  "UNKNOWN",
  "INVALID_ARGUMENT",
  "DEADLINE_EXCEEDED",
  "NOT_FOUND",
  "ALREADY_EXISTS",
  "PERMISSION_DENIED",
  "RESOURCE_EXHAUSTED",
  "FAILED_PRECONDITION",
  "ABORTED",
  "OUT_OF_RANGE",
  "UNIMPLEMENTED",
  "INTERNAL",
  "UNAVAILABLE",
  "DATA_LOSS",
  "UNAUTHENTICATED",
] as const;

/** The name of a gRPC status code. */
export type ErrorCode = (typeof codes)[number];

/** The fields of a QueueBoxError. Unlike the error, they can be sent to another thread. */
export interface Status {
  code: ErrorCode;
  message: string;
  reason?: string | undefined;
  metadata?: Record<string, string>;
  outcomeUnknown?: boolean;
  retryDelayMs?: number;
}

/**
 * @internal Makes `instanceof` match the instances of the same class in other copies of this
 * package, such as those in a framework's separate bundles. A bundler can change `type.name`.
 */
export function recognizeCopies(type: { prototype: object }, name: string): void {
  const mark = Symbol.for(`queuebox.${name}`);
  Object.defineProperty(type.prototype, mark, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      // An application's subclass inherits this method, but must not match its parent's instances.
      if (this !== type) return Function.prototype[Symbol.hasInstance].call(this, value);
      return mark in Object(value);
    },
  });
}

/** A failed operation. Branch on `code` or `reason`, because the message text can change. */
export class QueueBoxError extends Error {
  static {
    recognizeCopies(this, "QueueBoxError");
  }

  override name = "QueueBoxError";
  readonly code: ErrorCode;
  /** A reason from docs/reference/errors.md, such as `QUEUE_FULL`. Network errors have none. */
  readonly reason: string | undefined;
  /** The invalid field in snake case, such as `delay_ms` or `requests[3].payload`. */
  readonly field: string | undefined;
  /** Details that depend on the reason. */
  readonly metadata: Record<string, string>;
  /** True if the request may have been applied despite the error. */
  readonly outcomeUnknown: boolean;
  /** The minimum delay before a retry, or 0 if the server requested none. */
  readonly retryDelayMs: number;

  constructor(status: Status, options?: { cause?: unknown }) {
    super(status.message, options);
    this.code = status.code;
    this.reason = status.reason;
    this.metadata = status.metadata ?? {};
    this.field = this.metadata.field;
    this.outcomeUnknown = status.outcomeUnknown ?? false;
    this.retryDelayMs = status.retryDelayMs ?? 0;
  }
}

/** The awaited message has no result, because it is dead or cancelled. The code is `ABORTED`. */
export class MessageFailedError extends QueueBoxError {
  static {
    recognizeCopies(this, "MessageFailedError");
  }

  override name = "MessageFailedError";

  constructor(
    readonly id: string,
    readonly state: "DEAD" | "CANCELLED",
    /** Why the message is dead, such as `ATTEMPTS_EXHAUSTED`. Empty if it is cancelled. */
    readonly deadReason: string,
    /** The code that the handler passed to Reject, if any. */
    readonly reasonCode: string,
    /** The error text of a dead message's last attempt. */
    readonly lastError: string,
    /** The id of the message that cancelled this one with `replacePending`, if any. */
    readonly replacedBy = "",
  ) {
    const parts = [
      id ? `message ${id} is ${state.toLowerCase()}` : "the server did not store the message",
      deadReason,
      reasonCode,
      lastError,
    ];
    if (replacedBy) parts.push(`replaced by message ${replacedBy}`);
    super({ code: "ABORTED", message: parts.filter(Boolean).join(": ") });
  }
}

/** The awaited message was completed, but its result was dropped. The code is `FAILED_PRECONDITION`. */
export class ResultDroppedError extends QueueBoxError {
  static {
    recognizeCopies(this, "ResultDroppedError");
  }

  override name = "ResultDroppedError";

  constructor(
    readonly id: string,
    /** Why the result could not be stored. */
    readonly lastError: string,
  ) {
    super({
      code: "FAILED_PRECONDITION",
      message: `message ${id} completed, but its result was dropped: ${lastError}`,
    });
  }
}

const causes = {
  lost: "the claim was lost",
  cancelled: "the message was cancelled",
  timeout: "the handler timed out",
  shutdown: "the worker is shutting down",
};

/** Why a handler was asked to stop. */
export type CancellationCause = keyof typeof causes;

/** The `reason` of an aborted `job.signal`. */
export class Cancellation extends Error {
  static {
    recognizeCopies(this, "Cancellation");
  }

  override name = "AbortError";

  constructor(override readonly cause: CancellationCause) {
    super(causes[cause]);
  }
}

export const clientClosed: Status = {
  code: "CANCELLED",
  message: "the client is closed; create a new Client",
};

/** The settlement of a handler that returns after completeInTransaction without a commit. */
export const notCommitted = {
  type: "retry",
  error: "the transaction that was to complete the message failed or was rolled back",
} as const;

export function claimLost(why: string): Status {
  return { code: "FAILED_PRECONDITION", reason: "CLAIM_LOST", message: `claim lost: ${why}` };
}

export function tooLarge(field: string, detail: string): Status {
  const message = `${field} is too large (${detail}); store the data elsewhere and send a reference`;
  return { code: "INVALID_ARGUMENT", reason: "PAYLOAD_TOO_LARGE", metadata: { field }, message };
}

export function statusOf(error: unknown): Status {
  return error instanceof QueueBoxError
    ? { ...error, message: error.message }
    : { code: "INTERNAL", message: errorText(error) };
}

/** Returns the message of any thrown value. It never throws. */
export function errorText(error: unknown): string {
  try {
    return sanitize(String((error as Partial<Error> | undefined)?.message || error), 2000);
  } catch {
    return "the thrown value cannot be converted to a string";
  }
}

/** Lists a thrown value, its causes and the members of aggregates, each once and at most 10. */
function causesOf(error: unknown): unknown[] {
  const found = new Set([error]);
  try {
    for (const item of found as Set<Record<string, unknown> | undefined>) {
      const members = Array.isArray(item?.errors) ? (item.errors as unknown[]) : [];
      for (const next of [item?.cause, ...members, item?.error, item?.suppressed]) {
        if (next && found.size < 10) found.add(next);
      }
    }
  } catch {
    // Reading a property of a thrown value can throw too.
  }
  return [...found];
}

/**
 * Describes a thrown value, its causes and the top of its stack in 2,000 bytes. It never throws.
 * If `ownText` is set, it replaces the first line and the stack.
 */
export function errorReport(error: unknown, ownText?: string): string {
  try {
    const lines = causesOf(error).map((item, i) =>
      i > 0 ? `caused by: ${headline(item)}` : (ownText ?? headline(item)),
    );
    const stack = ownText === undefined && (error as Partial<Error> | undefined)?.stack;
    const frames =
      String(stack)
        .match(/^ +at .*/gm)
        ?.slice(0, 5) ?? [];
    // A long message must not displace its causes.
    const short = lines.map((line) => sanitize(line, Math.floor(2001 / lines.length) - 1));
    return sanitize([...short, ...frames].join("\n"), 2000);
  } catch {
    return errorText(error);
  }
}

function headline(value: unknown): string {
  const { name, message, constructor } = Object(value) as Partial<Error>;
  if (typeof message !== "string") return errorText(value);
  // Most subclasses of Error do not set a name.
  const type = name && name !== "Error" ? name : constructor?.name || "Error";
  return message ? `${type}: ${message}` : type;
}

/** Removes NUL, replaces lone surrogates and truncates at a character boundary. */
export function sanitize(text: string, maxBytes: number): string {
  const buffer = Buffer.allocUnsafe(maxBytes);
  return buffer.toString("utf8", 0, buffer.write(text.replaceAll("\0", "")));
}

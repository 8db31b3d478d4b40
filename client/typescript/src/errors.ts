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

/** A failed operation. Branch on `code` or `reason`, because the message text can change. */
export class QueueBoxError extends Error {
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
  ) {
    const parts = [`message ${id} is ${state.toLowerCase()}`, deadReason, reasonCode, lastError];
    super({ code: "ABORTED", message: parts.filter(Boolean).join(": ") });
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

/** Converts any thrown value to text that the server accepts. It never throws. */
export function errorText(error: unknown, property: "message" | "stack" = "message"): string {
  try {
    const text = (error as Partial<Error> | null | undefined)?.[property];
    return sanitize(String(text || error), 2000);
  } catch {
    return "the thrown value cannot be converted to a string";
  }
}

/** Removes NUL, replaces lone surrogates and truncates at a character boundary. */
export function sanitize(text: string, maxBytes: number): string {
  const buffer = Buffer.allocUnsafe(maxBytes);
  return buffer.toString("utf8", 0, buffer.write(text.replaceAll("\0", "")));
}

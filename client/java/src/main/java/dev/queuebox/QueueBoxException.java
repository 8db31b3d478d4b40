package dev.queuebox;

import io.grpc.Status;
import java.util.HashMap;
import java.util.Map;

/**
 * A failed operation. Branch on {@link #reason} or {@link #code}, because the text may change. The
 * server's reasons are listed in docs/reference/errors.md.
 */
public final class QueueBoxException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final Status.Code code;
  private final String reason;
  private final HashMap<String, String> metadata;
  boolean outcomeUnknown;
  long retryDelayMs;

  /** True if gRPC, a proxy or the token source produced the error instead of QueueBox. */
  boolean external;

  /** True if a job's follow-up can never be stored, so another attempt is useless. */
  boolean invalidFollowUp;

  QueueBoxException(
      Status.Code code,
      String reason,
      String message,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, cause);
    this.code = code;
    this.reason = reason;
    this.metadata = new HashMap<>(metadata);
    outcomeUnknown = code == Status.Code.INTERNAL || "unknown".equals(metadata.get("outcome"));
  }

  /** Returns the gRPC status code. */
  public Status.Code code() {
    return code;
  }

  /** Returns the reason, such as {@code QUEUE_FULL}. It is empty for a connection failure. */
  public String reason() {
    return reason;
  }

  /**
   * Returns the protobuf name of the invalid field, such as {@code delay_ms}, or an empty string.
   */
  public String field() {
    return metadata.getOrDefault("field", "");
  }

  /**
   * Returns details that depend on the reason. {@code MESSAGE_DEAD} has {@code dead_reason}, {@code
   * reason_code} and {@code last_error}. {@code MESSAGE_CANCELLED} has {@code replaced_by} if
   * another message replaced the awaited one.
   */
  public Map<String, String> metadata() {
    return Map.copyOf(metadata);
  }

  /** Returns whether the request may have been applied despite this error. */
  public boolean outcomeUnknown() {
    return outcomeUnknown;
  }

  @Override
  @SuppressWarnings("OverrideThrowableToString") // Shows the reason in stack traces.
  public String toString() {
    return getClass().getName() + ": " + (reason.isEmpty() ? code : reason) + ": " + getMessage();
  }

  /** Returns a copy with the stack trace of the calling thread. */
  QueueBoxException rethrown() {
    var copy = new QueueBoxException(code, reason, getMessage(), metadata, getCause());
    copy.outcomeUnknown = outcomeUnknown;
    return copy;
  }

  /** Returns a copy that names the batch whose request has failed. */
  QueueBoxException withBatchKey(String key) {
    String text = getMessage() + " (batch key " + key + ")";
    var copy = new QueueBoxException(code, reason, text, metadata, getCause());
    copy.metadata.put("batch_key", key);
    copy.outcomeUnknown = outcomeUnknown;
    return copy;
  }

  QueueBoxException asInvalidFollowUp() {
    invalidFollowUp = true;
    return this;
  }

  /** Returns whether the server refused the request itself, and not because of its load. */
  boolean permanent() {
    return switch (code) {
      case INVALID_ARGUMENT, ALREADY_EXISTS, PERMISSION_DENIED, NOT_FOUND -> true;
      default -> reason.equals("BATCH_CLOSED");
    };
  }

  boolean noRoom() {
    return reason.equals("QUEUE_FULL") || reason.equals("QUEUE_LIMIT");
  }

  boolean endsClaim() {
    return reason.equals("CLAIM_LOST")
        || reason.equals("CLAIM_SETTLED")
        || reason.equals("MESSAGE_NOT_FOUND");
  }

  /** Returns whether the same request may succeed soon. */
  boolean temporary() {
    return switch (code) {
      case UNAVAILABLE, DEADLINE_EXCEEDED, CANCELLED, INTERNAL, UNKNOWN -> true;
      default -> reason.equals("OVERLOADED") || reason.equals("PRINCIPAL_LIMIT");
    };
  }
}

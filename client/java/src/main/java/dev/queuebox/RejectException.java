package dev.queuebox;

/** Thrown by a handler to dead-letter its message without further attempts. */
public final class RejectException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final String reasonCode;

  /** Creates a rejection. Operators filter by the reason code, which is truncated to 255 bytes. */
  public RejectException(String reasonCode, String message) {
    super(message);
    this.reasonCode = reasonCode;
  }

  /** Creates a rejection whose stored error text also shows its cause. */
  public RejectException(String reasonCode, String message, Throwable cause) {
    this(reasonCode, message);
    initCause(cause);
  }

  /** Returns the reason code. */
  public String reasonCode() {
    return reasonCode;
  }
}

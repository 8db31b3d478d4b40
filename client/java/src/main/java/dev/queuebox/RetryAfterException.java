package dev.queuebox;

import java.time.Duration;

/** Thrown by a handler to fail the attempt and choose the delay before the next one. */
public final class RetryAfterException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final long delayMs;

  /** Creates a failure with a delay from zero to 10 years. */
  public RetryAfterException(Duration delay, String message) {
    super(message);
    delayMs = Arguments.millis("delay_ms", delay);
  }

  /** Creates a failure whose stored error text also shows its cause. */
  public RetryAfterException(Duration delay, String message, Throwable cause) {
    this(delay, message);
    initCause(cause);
  }

  /** Returns the delay before the next attempt. */
  public Duration delay() {
    return Duration.ofMillis(delayMs);
  }
}

package dev.queuebox;

import java.time.Duration;

/** Thrown by a handler to postpone its message without counting the attempt. */
public final class SnoozeException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final long delayMs;

  /** Postpones the message by zero to 10 years. Even zero lets waiting messages go first. */
  public SnoozeException(Duration delay) {
    super("snoozed for " + delay);
    delayMs = Arguments.millis("delay_ms", delay);
  }

  /** Returns the delay before the next delivery. */
  public Duration delay() {
    return Duration.ofMillis(delayMs);
  }
}

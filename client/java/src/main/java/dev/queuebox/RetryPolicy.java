package dev.queuebox;

import java.time.Duration;

/**
 * One handler's own attempt limit and backoff, for {@link Worker#retryPolicy}. Each setter modifies
 * and returns this object. The queue decides whatever is unset.
 *
 * <p>The worker applies the policy when the handler throws, times out or rolls back its completion.
 * It does not apply to a snooze, a rejection, an undecodable payload or a crash, nor once a
 * cancellation or a shutdown has interrupted the handler.
 */
public final class RetryPolicy {
  int maxAttempts;
  Long minBackoffMs;
  Long maxBackoffMs;

  /** Creates a policy with no values. */
  public RetryPolicy() {}

  /**
   * Sets the attempt, at least 1, from which a failure dead-letters the message with the reason
   * code {@code attempts_exhausted}. Crashed attempts count, and so do those before a redrive. It
   * cannot raise the message's own limit.
   */
  public RetryPolicy maxAttempts(int attempts) {
    maxAttempts = Arguments.positive("max_attempts", attempts);
    return this;
  }

  /**
   * Sets the delay after the first attempt, from zero to 10 years. It doubles with each attempt,
   * and is randomly shortened by up to 20%. {@link RetryAfterException} overrides it.
   */
  public RetryPolicy minBackoff(Duration delay) {
    minBackoffMs = Arguments.millis("min_backoff_ms", delay);
    return this;
  }

  /**
   * Limits the delay, to at most 10 years. It requires {@link #minBackoff}, must not be shorter,
   * and defaults to the longer of that and an hour.
   */
  public RetryPolicy maxBackoff(Duration delay) {
    maxBackoffMs = Arguments.millis("max_backoff_ms", delay);
    return this;
  }
}

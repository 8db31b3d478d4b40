package dev.queuebox;

import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicBoolean;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Applies a copy of one handler's retry policy (K21). */
final class Retries {
  static final Retries NONE = new Retries(new RetryPolicy());

  private static final long DEFAULT_MAX_BACKOFF_MS = 3_600_000;
  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  /** Zero if the policy has no limit. */
  private final int limit;

  private final Long minMs;
  private final Long maxMs;
  private final AtomicBoolean warned = new AtomicBoolean();

  Retries(RetryPolicy policy) {
    limit = Arguments.required("policy", policy).maxAttempts;
    minMs = policy.minBackoffMs;
    maxMs = policy.maxBackoffMs;
    if (maxMs != null && (minMs == null || maxMs < minMs)) {
      throw Errors.invalid("max_backoff_ms", "requires a min_backoff_ms of at most " + maxMs);
    }
  }

  /** Returns the limit that the handler sees. Crash isolation uses the message's own (K19). */
  int maxAttempts(Lease lease) {
    int stored = lease.message.getMaxAttempts();
    boolean raises = stored > 0 && limit > stored;
    if (raises && !warned.getAndSet(true)) {
      log.warn(
          "the retry policy cannot raise the attempt limit of {} from {} to {}; raise the queue's"
              + " or the message's",
          lease,
          stored,
          limit);
    }
    return (limit == 0 || raises) ? stored : limit;
  }

  /** Returns what to send for an attempt that would end in {@code chosen} without a policy. */
  Settlement apply(Lease lease, Settlement chosen) {
    CancelCause cause = lease.signal.cause();
    boolean interrupted = cause != null && cause != CancelCause.TIMEOUT;
    if (interrupted
        || !(chosen instanceof Settlement.Retry retry)
        || retry.reasonCode().equals(DecodeException.REASON_CODE)) {
      return chosen;
    }

    int attempt = lease.message.getAttempt();
    if (limit > 0 && attempt >= limit) {
      return new Settlement.DeadLetter(Settlement.ATTEMPTS_EXHAUSTED, retry.error());
    }
    boolean backsOff = minMs != null && retry.delayMs() == null;
    return backsOff ? new Settlement.Retry(retry.error(), backoffMs(attempt)) : retry;
  }

  long backoffMs(int attempt) {
    long longest = maxMs != null ? maxMs : Math.max(minMs, DEFAULT_MAX_BACKOFF_MS);
    // A double cannot overflow as a shifted long would.
    long delay = (long) Math.min(Math.scalb(minMs.doubleValue(), attempt - 1), (double) longest);
    return delay - ThreadLocalRandom.current().nextLong(delay / 5 + 1);
  }
}

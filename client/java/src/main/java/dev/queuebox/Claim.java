package dev.queuebox;

import java.time.Duration;
import java.util.concurrent.CompletionException;

/**
 * A job that the caller settles. Its lease is renewed until it is settled or lost. No thread is
 * interrupted when it is cancelled; use {@link #onCancel} or {@link #cancelCause}.
 *
 * <p>A settlement ignores interrupts and is retried until the lease expires. It throws {@link
 * QueueBoxException} with the reason {@code CLAIM_LOST} if the claim is lost, or {@code
 * CLAIM_SETTLED} if it was settled before. If the request is invalid, the claim is still held.
 *
 * @param <T> the payload type
 * @param <R> the result type
 */
public final class Claim<T, R> extends Job<T> {
  private final JobQueue<T, R> source;

  Claim(JobQueue<T, R> source, Lease lease, T data) {
    super(lease, data, Retries.NONE);
    this.source = source;
  }

  /** Completes the message without a result and enqueues its follow-ups. */
  public Outcome complete() {
    return complete(null);
  }

  /** Completes the message, stores the result unless it is null, and enqueues the follow-ups. */
  public Outcome complete(R result) {
    return settle(new Settlement.Complete(source.encodeResult(result), followUps));
  }

  /** Schedules another attempt after the queue's backoff. The text is truncated to 2,000 bytes. */
  public Outcome retry(String error) {
    return settle(new Settlement.Retry(error, null));
  }

  /** Schedules another attempt after the given delay. */
  public Outcome retry(String error, Duration delay) {
    return settle(new Settlement.Retry(error, Arguments.millis("delay_ms", delay)));
  }

  /** Fails the message permanently. The reason code is truncated to 255 bytes. */
  public Outcome deadLetter(String reasonCode, String error) {
    return settle(new Settlement.DeadLetter(reasonCode, error));
  }

  /**
   * Returns the message to the queue without counting the attempt. Without a delay, the message
   * keeps its place, so the next claim is likely to return it. To let other messages go first, pass
   * a delay to {@link #release(Duration)}.
   */
  public Outcome release() {
    return release(Duration.ZERO);
  }

  /**
   * Releases the message and delays its next delivery. Any delay above zero puts it behind the
   * waiting messages.
   */
  public Outcome release(Duration delay) {
    return settle(new Settlement.Release(Arguments.millis("delay_ms", delay)));
  }

  private Outcome settle(Settlement settlement) {
    try {
      return lease.settle(settlement).join();
    } catch (CompletionException e) {
      throw ((QueueBoxException) e.getCause()).rethrown();
    }
  }
}

package dev.queuebox;

import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.EnqueueResponse;
import java.time.Duration;

/**
 * A message that the server has stored.
 *
 * @param <R> the result type
 */
public final class Enqueued<R> {
  private final JobQueue<?, R> queue;
  private final EnqueueResponse response;
  private final boolean hasKey;
  private final String key;

  Enqueued(
      JobQueue<?, R> queue, EnqueueRequest request, EnqueueRequest sent, EnqueueResponse response) {
    if (response.getMessageId().isEmpty()) {
      throw Errors.badResponse("no message ID");
    }
    this.queue = queue;
    this.response = response;
    hasKey = !request.getIdempotencyKey().isEmpty();
    key = sent.getIdempotencyKey();
  }

  /** Returns the message ID. */
  public String id() {
    return response.getMessageId();
  }

  /** Returns the caller's or the generated idempotency key, or an empty string. */
  public String idempotencyKey() {
    return key;
  }

  /** Returns whether the caller's idempotency key matched an existing message. */
  public boolean duplicate() {
    return hasKey && response.getDuplicate();
  }

  /** Waits for the result. See {@link JobQueue#result}. */
  public R result(Duration timeout) {
    return queue.result(id(), timeout);
  }

  /** Returns the current state without waiting. See {@link JobQueue#state}. */
  public MessageSnapshot<R> state() {
    return queue.state(id());
  }

  /** Cancels the message. See {@link JobQueue#cancel}. */
  public MessageState cancel() {
    return queue.cancel(id());
  }

  @Override
  public String toString() {
    return "Enqueued[queue=" + queue.name() + ", id=" + id() + "]";
  }
}

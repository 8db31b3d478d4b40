package dev.queuebox;

import dev.queuebox.v1.EnqueueRequest;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;

/**
 * One delivery of a message. It is thread-safe. Text properties are empty if unset.
 *
 * @param <T> the payload type
 */
public sealed class Job<T> permits Claim {
  final Lease lease;
  final List<EnqueueRequest> followUps = new CopyOnWriteArrayList<>();
  private final T data;

  Job(Lease lease, T data) {
    this.lease = lease;
    this.data = data;
  }

  /** Returns the decoded payload. */
  public T data() {
    return data;
  }

  /** Returns the message ID, which is the same for every attempt. */
  public String id() {
    return lease.id();
  }

  /** Returns the name of the queue. */
  public String queue() {
    return lease.queue();
  }

  /** Returns the name of the message's task. See {@link JobQueue#task(String, Codec, Codec)}. */
  public String task() {
    return lease.task();
  }

  /** Returns the attempt number, starting at 1. */
  public int attempt() {
    return lease.message.getAttempt();
  }

  /** Returns the maximum number of attempts, or 0 if it is unlimited. */
  public int maxAttempts() {
    return lease.message.getMaxAttempts();
  }

  /** Returns the priority. */
  public int priority() {
    return lease.message.getPriority();
  }

  /** Returns the idempotency key. */
  public String idempotencyKey() {
    return lease.message.getIdempotencyKey();
  }

  /** Returns the ordering key. */
  public String orderingKey() {
    return lease.message.getOrderingKey();
  }

  /** Returns the media type of the payload. */
  public String contentType() {
    return lease.message.getContentType();
  }

  /** Returns the producer's headers as an unmodifiable map. */
  public Map<String, String> attributes() {
    return lease.message.getAttributesMap();
  }

  /** Returns the metadata, such as the trace context, as an unmodifiable map. */
  public Map<String, String> metadata() {
    return lease.message.getMetadataMap();
  }

  /** Returns when the message was enqueued, by the database clock. */
  public Instant createTime() {
    return Arguments.instant(lease.message.getCreateTime());
  }

  /** Returns the error text of the most recent failed attempt. */
  public String lastError() {
    return lease.message.getLastError();
  }

  /**
   * Returns why the job must stop, if it must. The worker sets the cause before it interrupts the
   * handler. Only the first cause is reported.
   */
  public Optional<CancelCause> cancelCause() {
    return Optional.ofNullable(lease.signal.cause());
  }

  /**
   * Returns a future that completes when the job must stop. Use it to abort work that ignores
   * interrupts, such as a JDBC statement. It never completes if the job is not cancelled.
   */
  public CompletableFuture<CancelCause> onCancel() {
    return lease.signal.future();
  }

  /** Adds a follow-up message with the default options. See {@link #followUpMessage}. */
  public <F> void followUp(JobQueue<F, ?> queue, F data) {
    followUpMessage(queue, NewMessage.<F>of(data));
  }

  /**
   * Adds a message that is enqueued atomically with this job's completion, and not otherwise. A job
   * can have up to 1,000. Add them before calling {@link JobQueue#completeIn}.
   */
  public <F> void followUpMessage(JobQueue<F, ?> queue, NewMessage<? extends F> message) {
    lease.requireHeld();
    if (lease.transactional) {
      throw Errors.invalid("follow_ups", "must be added before completeIn is called");
    }
    try {
      followUps.add(
          Arguments.required("queue", queue)
              .encode(message, "follow_ups[" + followUps.size() + "]."));
    } catch (QueueBoxException e) {
      throw e.asInvalidResult();
    }
  }

  /** Identifies the job without its payload or claim token. */
  @Override
  public String toString() {
    return lease.toString();
  }
}

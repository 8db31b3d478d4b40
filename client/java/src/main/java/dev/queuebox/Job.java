package dev.queuebox;

import com.fasterxml.jackson.core.type.TypeReference;
import com.google.protobuf.ByteString;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.RenewRequest;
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
  private final int maxAttempts;

  Job(Lease lease, T data, Retries retries) {
    this.lease = lease;
    this.data = data;
    maxAttempts = retries.maxAttempts(lease);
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

  /**
   * Returns the maximum number of attempts, or 0 if it is unlimited. In a handler with a {@link
   * RetryPolicy}, it is the smaller of the message's limit and the policy's.
   */
  public int maxAttempts() {
    return maxAttempts;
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

  /** Returns the group that the message belongs to. */
  public String groupKey() {
    return lease.message.getGroupKey();
  }

  /** Returns the batch of which the message is a member. */
  public String batchKey() {
    return lease.message.getBatchKey();
  }

  /** Returns the home queue of {@link #batchKey}. */
  public String batchQueue() {
    return lease.message.getBatchQueue();
  }

  /** Returns the batch that the message waited for. */
  public String afterBatch() {
    return lease.message.getAfterBatch();
  }

  /** Returns how the members of {@link #afterBatch} ended. Without one, the counts are 0. */
  public BatchOutcome batchOutcome() {
    var counts = lease.message.getBatchOutcome();
    return new BatchOutcome(
        counts.getCompletedCount(), counts.getDeadCount(), counts.getCancelledCount());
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

  /**
   * Returns the latest checkpoint of this or an earlier attempt, if there is one.
   *
   * @throws QueueBoxException with the code {@code INVALID_ARGUMENT} if it cannot be decoded
   */
  public <C> Optional<C> checkpoint(Class<C> type) {
    return lease.checkpoints.decode(Codec.json(type));
  }

  /** Like {@link #checkpoint(Class)}, for a generic type. */
  public <C> Optional<C> checkpoint(TypeReference<C> type) {
    return lease.checkpoints.decode(Codec.json(type));
  }

  /**
   * Saves up to 16 KiB of {@link Codec#json(Class) JSON}, from which a later attempt can resume. It
   * returns once the value is stored. It ignores interrupts and retries while the claim is held. It
   * cannot follow {@link JobQueue#completeIn}.
   *
   * @throws QueueBoxException with the reason {@code CLAIM_LOST} if the claim is lost; the job is
   *     then cancelled
   */
  public void saveCheckpoint(Object value) {
    lease.checkpoints.save(RenewRequest.newBuilder().setCheckpoint(Checkpoints.encode(value)));
  }

  /** Saves a checkpoint and {@link #reportProgress progress} together. */
  public void saveCheckpoint(Object value, String progress) {
    lease.checkpoints.save(
        RenewRequest.newBuilder()
            .setCheckpoint(Checkpoints.encode(value))
            .setProgress(Checkpoints.checkProgress(progress)));
  }

  /** Removes the checkpoint. It retries and fails like {@link #saveCheckpoint(Object)}. */
  public void clearCheckpoint() {
    lease.checkpoints.save(RenewRequest.newBuilder().setCheckpoint(ByteString.EMPTY));
  }

  /**
   * Stores up to 256 bytes of text for producers and operators. An empty string clears it. It
   * retries and fails like {@link #saveCheckpoint(Object)}.
   */
  public void reportProgress(String text) {
    lease.checkpoints.save(RenewRequest.newBuilder().setProgress(Checkpoints.checkProgress(text)));
  }

  /** Adds a follow-up message with the default options. See {@link #followUpMessage}. */
  public <F> void followUp(JobQueue<F, ?> queue, F data) {
    followUpMessage(queue, NewMessage.<F>of(data));
  }

  /**
   * Adds a message that is enqueued atomically with this job's completion, and not otherwise. A job
   * can have up to 1,000. Add them before calling {@link JobQueue#completeIn}. It joins this job's
   * group and batch, unless it names others or sets {@link NewMessage#leaveGroup} or {@link
   * NewMessage#leaveBatch}. A debounced message inherits no batch.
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
      throw e.asInvalidFollowUp();
    }
  }

  /** Reports whether a follow-up has an ordering key. See {@link NewMessage#isOrdered}. */
  public boolean hasOrderedFollowUp() {
    return followUps.stream().anyMatch(followUp -> !followUp.getOrderingKey().isEmpty());
  }

  /** Identifies the job without its payload or claim token. */
  @Override
  public String toString() {
    return lease.toString();
  }
}

package dev.queuebox;

import dev.queuebox.v1.EnqueueRequest;
import java.time.Duration;
import java.time.Instant;

/**
 * A payload with its enqueue options. Each setter modifies and returns this object. Keys and the
 * content type are limited to 255 bytes of UTF-8.
 *
 * @param <T> the payload type
 */
public final class NewMessage<T> {
  final T data;
  final EnqueueRequest.Builder options = EnqueueRequest.newBuilder();

  private NewMessage(T data) {
    this.data = data;
  }

  /** Returns a message. By default, the server limits the encoded payload to 1 MiB. */
  public static <T> NewMessage<T> of(T data) {
    return new NewMessage<>(data);
  }

  /** Returns the payload. */
  public T data() {
    return data;
  }

  /** Reports whether the message has an ordering key. Flush an ORM before you enqueue one. */
  public boolean isOrdered() {
    return !options.getOrderingKey().isEmpty();
  }

  /**
   * Sets a deduplication key, which makes the enqueue safe to retry. Reusing it with different
   * content fails with the reason {@code IDEMPOTENCY_KEY_REUSED}. The encoded payloads are
   * compared, so avoid collections without a stable order, such as {@code Set.of}.
   */
  public NewMessage<T> idempotencyKey(String key) {
    options.setIdempotencyKey(Arguments.text("idempotency_key", key));
    return this;
  }

  /** Sets the ordering key. Messages with the same key run one at a time, in enqueue order. */
  public NewMessage<T> orderingKey(String key) {
    options.setOrderingKey(Arguments.text("ordering_key", key));
    return this;
  }

  /**
   * Sets the group, such as a tenant. Groups take turns, and the queue's group limits apply to
   * each.
   */
  public NewMessage<T> groupKey(String key) {
    options.setGroupKey(Arguments.text("group_key", key));
    return this;
  }

  /** Makes the message a member of a batch. {@code startBatch} sets it for you. */
  public NewMessage<T> batchKey(String key) {
    options.setBatchKey(Arguments.text("batch_key", key));
    return this;
  }

  /** Sets the home queue of {@link #batchKey}. The default is the message's own queue. */
  public NewMessage<T> batchQueue(String queue) {
    options.setBatchQueue(Arguments.text("batch_queue", queue));
    return this;
  }

  /**
   * Holds the message until a batch of its queue has no unfinished member, so enqueue it after the
   * members or with the last of them. It cannot be combined with {@link #orderingKey}, {@link
   * #expireTime} or membership of the same batch.
   */
  public NewMessage<T> afterBatch(String key) {
    options.setAfterBatch(Arguments.text("after_batch", key));
    return this;
  }

  /**
   * Sets whether dead and cancelled members hold a callback. See {@link
   * JobQueue#acceptBatchFailures}.
   */
  public NewMessage<T> requireSuccess(boolean require) {
    options.setRequireSuccess(require);
    return this;
  }

  /** Sets whether a follow-up stays out of the completed message's group. */
  public NewMessage<T> leaveGroup(boolean leave) {
    options.setLeaveGroup(leave);
    return this;
  }

  /** Sets whether a follow-up stays out of the completed message's batch. */
  public NewMessage<T> leaveBatch(boolean leave) {
    options.setLeaveBatch(leave);
    return this;
  }

  /**
   * Sets whether the message supersedes the older ones with the same {@link #orderingKey}, unless
   * they are running. Add a {@link #delay} to debounce.
   */
  public NewMessage<T> replacePending(boolean replace) {
    options.setReplacePending(replace);
    return this;
  }

  /**
   * Limits how long {@link #replacePending} can postpone the work, from the first replaced message.
   * It must be at least the {@link #delay}. The default, zero, means unlimited.
   */
  public NewMessage<T> maxDelay(Duration delay) {
    options.setMaxDelayMs(Arguments.millis("max_delay_ms", delay));
    return this;
  }

  /** Sets the priority. Higher values are claimed first. The default is 0. */
  public NewMessage<T> priority(int priority) {
    options.setPriority(priority);
    return this;
  }

  /** Delays the first delivery by up to 10 years. */
  public NewMessage<T> delay(Duration delay) {
    options.setDelayMs(Arguments.millis("delay_ms", delay));
    return this;
  }

  /** Sets the earliest time of delivery. It cannot be combined with {@link #delay}. */
  public NewMessage<T> availableTime(Instant time) {
    options.setAvailableTime(Arguments.timestamp("available_time", time));
    return this;
  }

  /** Sets the time after which the message is dead-lettered instead of delivered. */
  public NewMessage<T> expireTime(Instant time) {
    options.setExpireTime(Arguments.timestamp("expire_time", time));
    return this;
  }

  /** Limits the number of attempts. The default, 0, uses the queue's setting. */
  public NewMessage<T> maxAttempts(int attempts) {
    options.setMaxAttempts(attempts == 0 ? 0 : Arguments.positive("max_attempts", attempts));
    return this;
  }

  /** Overrides the codec's media type. */
  public NewMessage<T> contentType(String type) {
    options.setContentType(Arguments.text("content_type", type));
    return this;
  }

  /** Adds a header. The limit is 64 entries and 64 KiB in total. */
  public NewMessage<T> attribute(String key, String value) {
    options.putAttributes(Arguments.text("attributes", key), Arguments.text("attributes", value));
    return this;
  }

  /** Adds a header that does not affect idempotency. The limit is 64 entries and 4 KiB in total. */
  public NewMessage<T> metadata(String key, String value) {
    options.putMetadata(Arguments.text("metadata", key), Arguments.text("metadata", value));
    return this;
  }

  /** Refuses the combinations that the server refuses, also where no server is involved. */
  static void checkCombination(EnqueueRequest.Builder options, String fieldPrefix) {
    boolean ordered = !options.getOrderingKey().isEmpty();
    boolean callback = !options.getAfterBatch().isEmpty();
    String home = options.getBatchQueue();
    boolean atHome = home.isEmpty() || home.equals(options.getQueue());
    long maxDelayMs = options.getMaxDelayMs();

    if (ordered && options.getOrderingKey().charAt(0) == 0x1D) {
      throw Errors.invalid(fieldPrefix + "ordering_key", "must not start with U+001D");
    } else if (!home.isEmpty() && options.getBatchKey().isEmpty()) {
      throw Errors.invalid(fieldPrefix + "batch_queue", "requires batch_key");
    } else if (callback && (ordered || options.hasExpireTime())) {
      throw Errors.invalid(
          fieldPrefix + "after_batch", "cannot be combined with ordering_key or expire_time");
    } else if (callback && atHome && options.getAfterBatch().equals(options.getBatchKey())) {
      throw Errors.invalid(
          fieldPrefix + "after_batch", "cannot be the batch of which the message is a member");
    } else if (options.getRequireSuccess() && !callback) {
      throw Errors.invalid(fieldPrefix + "require_success", "requires after_batch");
    } else if (options.getLeaveGroup() && !options.getGroupKey().isEmpty()) {
      throw Errors.invalid(fieldPrefix + "leave_group", "cannot be combined with group_key");
    } else if (options.getLeaveBatch() && !options.getBatchKey().isEmpty()) {
      throw Errors.invalid(fieldPrefix + "leave_batch", "cannot be combined with batch_key");
    } else if (options.getReplacePending() && !ordered) {
      throw Errors.invalid(fieldPrefix + "replace_pending", "requires ordering_key");
    } else if (options.getReplacePending() && !options.getBatchKey().isEmpty()) {
      throw Errors.invalid(fieldPrefix + "batch_key", "cannot be combined with replace_pending");
    } else if (maxDelayMs > 0 && !options.getReplacePending()) {
      throw Errors.invalid(fieldPrefix + "max_delay_ms", "requires replace_pending");
    } else if (maxDelayMs > 0 && maxDelayMs < options.getDelayMs()) {
      throw Errors.invalid(
          fieldPrefix + "max_delay_ms", "must be at least delay_ms, but is " + maxDelayMs);
    }
  }
}

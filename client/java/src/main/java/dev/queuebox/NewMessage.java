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
}

package dev.queuebox;

import com.google.common.base.Enums;
import dev.queuebox.v1.Message;
import java.time.Instant;
import java.util.Map;

/**
 * A message as it was when it was listed. Text properties are empty if unset.
 *
 * @param <T> the payload type
 */
public final class ListedMessage<T> {
  private final Message message;

  /** Null unless the payload was fetched. */
  private final Codec<T> codec;

  ListedMessage(Message message, Codec<T> codec) {
    this.message = message;
    this.codec = codec;
  }

  /**
   * Decodes the payload.
   *
   * @throws QueueBoxException with the code {@code INVALID_ARGUMENT} if it cannot be decoded, or
   *     the message was listed without {@link ListOptions#includeData}
   */
  public T data() {
    if (codec == null) {
      throw Errors.invalid("include_data", "is required to read a listed message's data");
    }
    try {
      return codec.decode(message.getPayload().toByteArray());
    } catch (Exception | StackOverflowError e) {
      // In a handler, a DecodeException would blame the payload of the handler's own job.
      throw Errors.invalid("payload", "of message " + id() + " cannot be decoded", e);
    }
  }

  /** Returns the message ID. */
  public String id() {
    return message.getMessageId();
  }

  /** Returns the name of the message's task. */
  public String task() {
    return message.getTask();
  }

  /** Returns what the message was doing. */
  public MessageStatus status() {
    String name = message.getStatus().name().replace("MESSAGE_STATUS_", "");
    return Enums.getIfPresent(MessageStatus.class, name).or(MessageStatus.UNKNOWN);
  }

  /** Returns the number of attempts so far, including one that is running. */
  public int attempt() {
    return message.getAttempt();
  }

  /** Returns why the message is dead, such as {@code REJECTED}. */
  public String deadReason() {
    return status() == MessageStatus.DEAD ? Producer.deadReason(message.getDeadReason()) : "";
  }

  /** Returns the code of the last error, such as {@code attempts_exhausted}. */
  public String reasonCode() {
    return message.getReasonCode();
  }

  /** Returns the error text of the most recent failed attempt. */
  public String lastError() {
    return message.getLastError();
  }

  /** Returns the latest text that a worker reported. */
  public String progress() {
    return message.getProgress();
  }

  /** Returns the idempotency key. */
  public String idempotencyKey() {
    return message.getIdempotencyKey();
  }

  /** Returns the ordering key. */
  public String orderingKey() {
    return message.getOrderingKey();
  }

  /** Returns the group that the message belongs to. */
  public String groupKey() {
    return message.getGroupKey();
  }

  /** Returns the producer's headers as an unmodifiable map. */
  public Map<String, String> attributes() {
    return message.getAttributesMap();
  }

  /** Returns when the message was enqueued. */
  public Instant createTime() {
    return Arguments.instant(message.getCreateTime());
  }

  /** Returns when the message became or becomes claimable. */
  public Instant availableTime() {
    return Arguments.instant(message.getAvailableTime());
  }

  /** Returns when the message was most recently claimed, or null. */
  public Instant claimTime() {
    return message.hasClaimTime() ? Arguments.instant(message.getClaimTime()) : null;
  }

  /** Returns when the message was finished, or null. */
  public Instant finishTime() {
    return message.hasFinishTime() ? Arguments.instant(message.getFinishTime()) : null;
  }
}

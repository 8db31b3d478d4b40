package dev.queuebox;

/**
 * The state of a message at one moment. The dead reason, the reason code and the last error are
 * empty unless the message is dead.
 *
 * @param <R> the result type
 * @param result the result of a completed message, or null
 * @param deadReason why the message is dead, such as {@code REJECTED}
 * @param progress the latest text that a worker reported, or an empty string
 * @param replacedBy the ID of the message that {@link NewMessage#replacePending replaced} this one,
 *     or an empty string
 */
public record MessageStatus<R>(
    String id,
    MessageState state,
    boolean finished,
    R result,
    String deadReason,
    String reasonCode,
    String lastError,
    String progress,
    String replacedBy) {}

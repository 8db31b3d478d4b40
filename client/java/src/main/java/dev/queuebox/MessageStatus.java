package dev.queuebox;

/**
 * The state of a message at one moment. The texts are empty unless the message is dead.
 *
 * @param <R> the result type
 * @param result the result of a completed message, or null
 * @param deadReason why the message is dead, such as {@code REJECTED}
 */
public record MessageStatus<R>(
    String id,
    MessageState state,
    boolean finished,
    R result,
    String deadReason,
    String reasonCode,
    String lastError) {}

package dev.queuebox;

import java.time.Instant;

/**
 * The state of a message at one moment.
 *
 * @param <R> the result type
 * @param id the message ID, or an empty string if the message was refused
 * @param result the result of a completed message, or null
 * @param deadReason why the message is dead, such as {@code REJECTED}
 * @param reasonCode the code of the last error; a completed message has {@code result_dropped} if
 *     its result could not be stored
 * @param lastError the most recent error in any state, or an empty string
 * @param progress the latest text that a worker reported, or an empty string
 * @param replacedBy the ID of the message that {@link NewMessage#replacePending replaced} this one,
 *     or an empty string
 * @param attempt the number of attempts so far, including one that is running
 * @param claimTime when the message was most recently claimed, or null
 * @param finishTime when the message was finished, or null
 * @param refused whether the server refused a message that was enqueued through SQL; it is then
 *     dead, and the last error has the reason
 */
public record MessageSnapshot<R>(
    String id,
    MessageState state,
    boolean finished,
    R result,
    String deadReason,
    String reasonCode,
    String lastError,
    String progress,
    String replacedBy,
    int attempt,
    Instant createTime,
    Instant claimTime,
    Instant finishTime,
    boolean refused) {}

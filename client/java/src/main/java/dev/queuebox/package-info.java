/**
 * The QueueBox client. Start with {@link dev.queuebox.QueueBox}.
 *
 * <p>Failed operations and invalid arguments throw {@link dev.queuebox.QueueBoxException}.
 * Durations are rounded up to milliseconds. The generated package {@code dev.queuebox.v1} is not
 * part of the API.
 */
package dev.queuebox;

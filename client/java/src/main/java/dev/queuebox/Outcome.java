package dev.queuebox;

/** The effect of a settlement on its message. */
public enum Outcome {
  /** The message was completed. */
  COMPLETED,
  /** The message is pending again, for another attempt. */
  RETRIED,
  /** The message was rejected or has no attempts left. */
  DEAD,
  /** The message is pending again, and the attempt was not counted. */
  RELEASED,
  /** The message was cancelled instead of requeued, because cancellation had been requested. */
  CANCELLED
}

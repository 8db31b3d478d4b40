package dev.queuebox;

/** The reason that a job must stop. */
public enum CancelCause {
  /** The lease expired or was revoked. The handler's outcome is discarded. */
  LOST,
  /** A producer or an operator cancelled the message. Returning still completes it. */
  CANCELLED,
  /** The handler timeout elapsed. The attempt fails, and the handler's outcome is discarded. */
  TIMEOUT,
  /** The worker is stopping. Throwing releases the message without counting the attempt. */
  SHUTDOWN
}

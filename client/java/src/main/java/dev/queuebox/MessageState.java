package dev.queuebox;

/** The stage of a message in its lifecycle. */
public enum MessageState {
  /** Waiting to be claimed. */
  PENDING,
  /** Claimed by a worker. */
  PROCESSING,
  /** Completed by a worker. */
  COMPLETED,
  /** Dead-lettered. */
  DEAD,
  /** Cancelled by a producer or an operator. */
  CANCELLED
}

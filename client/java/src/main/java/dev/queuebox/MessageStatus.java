package dev.queuebox;

/** What a message is doing, in more detail than its {@link MessageState}. */
public enum MessageStatus {
  /** Waiting only for a worker. */
  READY,
  /** Waiting for the time of its first attempt. */
  SCHEDULED,
  /** Waiting for the time of another attempt. */
  RETRYING,
  /** Waiting for its ordering key, its batch or a slot in its group. */
  BLOCKED,
  /** Claimed, with an active lease. */
  RUNNING,
  /** Not claimed again since its lease expired. */
  LEASE_EXPIRED,
  /** Completed by a worker. */
  COMPLETED,
  /** Dead-lettered. */
  DEAD,
  /** Cancelled by a producer or an operator. */
  CANCELLED,
  /** A status that is newer than this SDK. It cannot be selected. */
  UNKNOWN
}

package dev.queuebox;

/** Allows an action at most once per interval. It is thread-safe. */
final class Throttle {
  private final long intervalMs;
  private long next;

  Throttle(long intervalMs) {
    this.intervalMs = intervalMs;
  }

  synchronized boolean allow() {
    long now = Threads.now();
    if (now < next) {
      return false;
    }
    next = now + intervalMs;
    return true;
  }
}

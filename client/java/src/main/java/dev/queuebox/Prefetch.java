package dev.queuebox;

import java.util.ArrayDeque;
import java.util.Deque;

/** Decides how many messages of a queue a worker holds (K7, K20). Its Poller's lock guards it. */
final class Prefetch {
  /**
   * The period in which returned handlers earn the allowance. It also limits the wait of a claim
   * that uses the allowance.
   */
  static final long ALLOWANCE_WINDOW_MS = 250;

  /** How long a prefetched message waits for a handler before it is released. */
  static final long MAX_TURN_WAIT_MS = 1000;

  /** How many messages to claim now, and whether they are more than the idle handlers. */
  record Room(int count, boolean prefetching) {}

  final int concurrency;
  final int limit;
  private final Isolation isolation;

  /** When the latest handlers returned, oldest first. Its length limits the allowance. */
  private final Deque<Long> returns = new ArrayDeque<>();

  Prefetch(int concurrency, int limit, Isolation isolation) {
    this.concurrency = concurrency;
    this.limit = limit;
    this.isolation = isolation;
  }

  void recordReturn() {
    returns.add(Threads.now());
    if (returns.size() - concurrency > limit) {
      returns.remove();
    }
  }

  Room room(int held, int settling) {
    int allowance = allowance();

    // Claims overlap with settlements, but stop if the settlements fall behind.
    int capacity = concurrency + allowance;
    int free = capacity - held - Math.max(settling - capacity, 0);

    // While every handler is busy, wait for half of the allowance, so that claims are large.
    int idle = concurrency - held;
    if (free <= 0 || (idle <= 0 && 2 * free < allowance)) {
      return new Room(0, false);
    }
    int count = Math.min(free, Arguments.MAX_BATCH);
    return new Room(count, count > idle);
  }

  /** Returns how many messages beyond the concurrency the worker can expect to start soon. */
  private int allowance() {
    long windowStart = Threads.now() - ALLOWANCE_WINDOW_MS;
    while (!returns.isEmpty() && returns.element() <= windowStart) {
      returns.remove();
    }

    int allowance = Math.max(returns.size() - concurrency, 0);
    // A suspect's crash would cost every held message an attempt.
    return allowance > 0 && isolation.occupied() ? 0 : allowance;
  }
}

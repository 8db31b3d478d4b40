package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.util.concurrent.Semaphore;
import java.util.function.Supplier;

/**
 * Lets a claim wait for the slots of the previous one. If handlers are quicker than a claim, the
 * pool would otherwise split into parts that each wait for the claims of the others.
 */
final class Gather {
  private static final long MAX_NANOS = MILLISECONDS.toNanos(5);

  /** How long the latest handler ran. Only the poller's thread uses the other fields. */
  volatile long handlerNanos = Long.MAX_VALUE;

  private long limitNanos;
  private int expected;

  /** Records a claim, and how many slots will be free once its handlers return. */
  void recordClaim(boolean full, long claimNanos, int slots) {
    limitNanos = full ? Math.min(claimNanos, MAX_NANOS) : 0;
    expected = slots;
  }

  /** Waits until the expected slots are free or the time is up. A stop interrupts it. */
  void await(Semaphore freed, Supplier<Prefetch.Room> room) throws InterruptedException {
    long end = System.nanoTime() + limitNanos;
    boolean waiting = handlerNanos < limitNanos;
    while (waiting && !gathered(room.get())) {
      waiting = freed.tryAcquire(end - System.nanoTime(), NANOSECONDS);
    }
  }

  private boolean gathered(Prefetch.Room room) {
    return room.prefetching() || room.count() >= expected;
  }
}

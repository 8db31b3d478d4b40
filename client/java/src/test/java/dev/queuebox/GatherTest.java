package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** How long a claim waits for the slots of the previous one. */
class GatherTest {
  private final Gather gather = new Gather();

  /** The time limit of each wait, in nanoseconds. */
  private final List<Long> waits = new ArrayList<>();

  private int free = 1;

  @Test
  void waitsForTheSlotsOfAFullClaimOfQuickJobs() throws InterruptedException {
    claimed(8, true, 3, 1);
    await(100, false);
    assertEquals(8, free);
  }

  @ParameterizedTest
  @CsvSource({"3, 3", "1000, 5"})
  void waitsAtMostAsLongAsTheClaimAndNeverOverFiveMilliseconds(long claimMs, long limitMs)
      throws InterruptedException {
    claimed(8, true, claimMs, 1);
    long began = System.nanoTime();
    await(3, false);
    long elapsed = System.nanoTime() - began;

    long limit = MILLISECONDS.toNanos(limitMs);
    assertEquals(3, waits.size());
    assertTrue(waits.stream().allMatch(nanos -> nanos <= limit && nanos >= limit - elapsed));
  }

  @ParameterizedTest(name = "{0}")
  @CsvSource({
    "one handler,                    1, true,  3,    1, false",
    "an idle queue,                  8, false, 3,    1, false",
    "a handler as slow as the claim, 8, true,  3,    3, false",
    "a handler of 5 ms,              8, true,  1000, 5, false",
    "prefetching,                    8, true,  3,    1, true"
  })
  void doesNotWaitWith(
      String name, int slots, boolean full, long claimMs, long handlerMs, boolean prefetching)
      throws InterruptedException {
    claimed(slots, full, claimMs, handlerMs);
    await(100, prefetching);
    assertEquals(List.of(), waits, name);
  }

  @Test
  void stopEndsTheWait() {
    claimed(8, true, 3, 1);
    var stop = new Signal(Runnable::run);
    stop.attach();
    try {
      stop.raise(CancelCause.SHUTDOWN);
      assertThrows(
          InterruptedException.class,
          () -> gather.await(new Semaphore(0), () -> new Prefetch.Room(1, false)));
    } finally {
      stop.detach();
    }
  }

  private void claimed(int slots, boolean full, long claimMs, long handlerMs) {
    gather.recordClaim(full, MILLISECONDS.toNanos(claimMs), slots);
    gather.handlerNanos = MILLISECONDS.toNanos(handlerMs);
  }

  /** Each wait frees one slot. Once {@code atMost} are free, the next one times out. */
  private void await(int atMost, boolean prefetching) throws InterruptedException {
    var freed =
        new Semaphore(0) {
          private static final long serialVersionUID = 1L;

          @Override
          public boolean tryAcquire(long timeout, TimeUnit unit) {
            waits.add(unit.toNanos(timeout));
            if (free == atMost) {
              return false;
            }
            free++;
            return true;
          }
        };
    gather.await(freed, () -> new Prefetch.Room(free, prefetching));
  }
}

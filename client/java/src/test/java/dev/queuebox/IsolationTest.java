package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The limit on suspects (K19). The conformance scenarios cover its use in a worker. */
class IsolationTest {
  private long now;
  private Isolation isolation = new Isolation(() -> now);

  @Test
  void limitGrowsWithReturnsUntilAQuietMinute() {
    for (int i = 0; i < 16; i++) {
      assertEquals(List.of(1, 1), run(i >= 8));
    }
    assertEquals(List.of(2, 1), run(false));
    assertEquals(List.of(2, 0), run(false));

    now += 59_000;
    assertEquals(List.of(2, 1), run(false));
    now += 60_000;
    assertEquals(List.of(1, 1), run(false));
  }

  @Test
  void delayFollowsTheOldestSuspect() {
    Map.of(0, 5000, 20_000, 20_000, 240_000, 60_000)
        .forEach(
            (ageMs, spreadMs) -> {
              isolation = new Isolation(() -> now);
              fill();
              now += ageMs;

              var delays =
                  LongStream.generate(() -> isolation.admit(suspect(), 3, 5))
                      .limit(1000)
                      .summaryStatistics();
              assertTrue(delays.getMin() >= 1000 && delays.getMin() < 1000 + spreadMs / 10);
              assertTrue(delays.getMax() > spreadMs * 0.9 && delays.getMax() <= spreadMs);
            });
  }

  @Test
  void signalOrFiveMinutesFreeAPlace() {
    fill().get(0).raise(CancelCause.TIMEOUT);
    assertEquals(1, fill().size());

    now += 299_000;
    assertEquals(0, fill().size());
    now += 1000;
    assertEquals(1, fill().size());
  }

  @ParameterizedTest
  @CsvSource({
    "3, 4, false",
    "3, 0, false",
    "3, 3, true",
    "4, 4, true",
    "4, 5, true",
    "20, 20, true",
    "4, 0, true"
  })
  void longSuspectKeepsItsPlaceAfterTheThirdAttemptAndOnItsLast(
      int attempt, int maxAttempts, boolean keeps) {
    Signal running = suspect();
    assertEquals(0, isolation.admit(running, attempt, maxAttempts));

    now += 24 * 3_600_000;
    assertEquals(keeps, isolation.occupied());
    List<Signal> others = fill();
    assertEquals(keeps, others.isEmpty());

    running.raise(CancelCause.TIMEOUT);
    others.forEach(other -> other.raise(CancelCause.TIMEOUT));
    assertEquals(1, fill().size());
  }

  private static Signal suspect() {
    return new Signal(Runnable::run);
  }

  /** Admits suspects until one is refused. */
  private List<Signal> fill() {
    var admitted = new ArrayList<Signal>();
    for (Signal next = suspect(); isolation.admit(next, 3, 5) == 0; next = suspect()) {
      admitted.add(next);
    }
    return admitted;
  }

  /** Returns how many suspects ran at once, and how many of them were logged. */
  private List<Integer> run(boolean returned) {
    List<Signal> admitted = fill();
    int warnings = 0;
    for (Signal suspect : admitted) {
      warnings += isolation.shouldWarn() ? 1 : 0;
      isolation.leave(suspect, returned);
    }
    return List.of(admitted.size(), warnings);
  }
}

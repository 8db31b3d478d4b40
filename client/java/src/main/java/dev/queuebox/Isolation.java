package dev.queuebox;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.LongSupplier;

/**
 * Keeps a message that crashes its process from taking the same others with it again (K19), by
 * limiting how many suspects run at once. A suspect is identified by its job's signal.
 */
final class Isolation {
  /** The first attempt on which a message can be a suspect. */
  private static final int SUSPECT_ATTEMPT = 3;

  // One more suspect may run for every RETURNS_PER_PLACE whose handlers have returned. That count
  // starts again after RESET_AFTER_MS without a suspect.
  private static final int RETURNS_PER_PLACE = 8;
  private static final long RESET_AFTER_MS = 60_000;

  /** How long a suspect can hold up the others on SUSPECT_ATTEMPT, unless that is its last. */
  private static final long MAX_AGE_MS = 5 * 60_000;

  // A release has a random delay from MIN_DELAY_MS to the age of the oldest running suspect, which
  // is taken as at least MIN_SPREAD_MS and at most MAX_SPREAD_MS.
  private static final long MIN_DELAY_MS = 1000;
  private static final long MIN_SPREAD_MS = 5000;
  private static final long MAX_SPREAD_MS = 60_000;

  private static final long WARNING_INTERVAL_MS = 30_000;

  /** When a suspect was admitted, and whether its place lapses after MAX_AGE_MS. */
  private record Place(long since, boolean timed) {}

  private final LongSupplier clock;
  private final Map<Signal, Place> places = new HashMap<>();

  private long returned;

  /** When a suspect last arrived or left. */
  private long active;

  private long warnAfter;

  Isolation(LongSupplier clock) {
    this.clock = clock;
  }

  /** Returns whether a message's earlier attempts ended without a word, as after a crash. */
  static boolean isSuspect(Lease lease) {
    return lease.message.getAttempt() >= SUSPECT_ATTEMPT && lease.message.getLastError().isEmpty();
  }

  /**
   * Returns 0 if a suspect may run, and otherwise the delay of its release. {@code maxAttempts} is
   * 0 if attempts are unlimited.
   */
  synchronized long admit(Signal suspect, int attempt, int maxAttempts) {
    long now = clock.getAsLong();
    if (places.isEmpty() && now - active >= RESET_AFTER_MS) {
      returned = 0;
    }
    active = now;
    places.keySet().removeIf(this::lapsed);

    if (places.size() >= allowed()) {
      long age = now - places.values().stream().mapToLong(Place::since).min().orElseThrow();
      long spread = Threads.clamp(age, MIN_SPREAD_MS, MAX_SPREAD_MS);
      return ThreadLocalRandom.current().nextLong(MIN_DELAY_MS, spread);
    }

    // If every place lapsed, a culprit would join a long job on each attempt, and always kill it.
    boolean last = maxAttempts > 0 && attempt >= maxAttempts;
    places.put(suspect, new Place(now, attempt == SUSPECT_ATTEMPT && !last));
    return 0;
  }

  /** Returns whether to log a suspect. While only one may run, the log names the culprit. */
  synchronized boolean shouldWarn() {
    if (allowed() > 1) {
      if (clock.getAsLong() < warnAfter) {
        return false;
      }
      warnAfter = clock.getAsLong() + WARNING_INTERVAL_MS;
    }
    return true;
  }

  /** Frees a suspect's place, after its handler has returned or when it will never start. */
  synchronized void leave(Signal suspect, boolean handlerReturned) {
    places.remove(suspect);
    active = clock.getAsLong();
    if (handlerReturned) {
      returned++;
    }
  }

  /** Returns whether any suspect has a place. */
  synchronized boolean occupied() {
    return !places.keySet().stream().allMatch(this::lapsed);
  }

  private long allowed() {
    return 1 + returned / RETURNS_PER_PLACE;
  }

  /** Returns whether a suspect no longer counts, although its handler may still run. */
  private boolean lapsed(Signal suspect) {
    Place place = places.get(suspect);
    boolean expired = place.timed && clock.getAsLong() - place.since >= MAX_AGE_MS;
    return suspect.cause() != null || expired;
  }
}

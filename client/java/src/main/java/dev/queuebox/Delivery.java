package dev.queuebox;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.slf4j.event.Level;

/**
 * One job in a worker. The handler, the timeout and shutdown compete to settle it, and the first
 * one wins.
 */
final class Delivery implements Runnable {
  static final long REDELIVERY_DELAY_MS = 1000;

  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  private final QueueBox client;
  final Route<?, ?> route;
  final Lease lease;
  private final long timeoutMs;
  private final Retries retries;
  private final Poller poller;
  private final AtomicBoolean decided = new AtomicBoolean();
  final CompletableFuture<Void> settled = new CompletableFuture<>();
  final long createTime = Threads.now();
  private volatile long startTime = Long.MAX_VALUE;

  volatile boolean running;

  /** For a suspect that may run, the releases that must end before it starts (K19). Else null. */
  volatile CompletableFuture<Void> releases;

  /** The thread that the executor gave this job, or null. */
  volatile Thread thread;

  /** The route is null if the worker has no handler for the message. */
  Delivery(
      QueueBox client,
      Route<?, ?> route,
      Lease lease,
      long timeoutMs,
      Retries retries,
      Poller poller) {
    this.client = client;
    this.route = route;
    this.lease = lease;
    this.timeoutMs = timeoutMs;
    this.retries = retries;
    this.poller = poller;
  }

  @Override
  public void run() {
    thread = Thread.currentThread();
    if (releases != null) {
      CompletableFuture.anyOf(releases, lease.signal.future()).join();
      if (poller.stopping()) {
        skip(0); // Its crash would end the jobs that the stop is waiting for.
        return;
      }
    }

    if (!lease.confirm() || lease.signal.cause() != null) {
      skip(0); // The job was lost or cancelled while it waited. A lost one is not settled.
    } else if (!client.running.add(lease.id())) {
      log.debug("releasing {}: its previous handler is still running", lease);
      skip(REDELIVERY_DELAY_MS);
    } else {
      if (releases != null && client.isolation.shouldWarn()) {
        log.warn("starting {}, which may have crashed a worker", lease);
      }

      startTime = Threads.now();
      try (var span = client.tracing.startProcess(lease.message)) {
        running = true;
        long began = System.nanoTime();
        Route.Result result = route.invoke(lease, retries);
        poller.gather.handlerNanos = System.nanoTime() - began;
        running = false;
        client.running.remove(lease.id());
        leave(true);

        if (decide()) {
          logFailure(result);
          settle(result.settlement());
        }
        poller.overlap(this);
        settled
            .thenRun(() -> span.end(result.failure()))
            .whenComplete((unused, error) -> poller.finish(this));
      }
    }
  }

  /** Releases the message without running its handler. */
  void skip(long delayMs) {
    skip(new Settlement.Release(delayMs));
  }

  void skip(Settlement release) {
    leave(false);
    if (decide()) {
      settle(release);
    }
    settled.thenRun(() -> poller.finish(this));
  }

  void checkTimeout() {
    if (Threads.now() - startTime >= timeoutMs && decide()) {
      String text = "handler timed out after " + timeoutMs + " ms";
      lease.signal.raise(CancelCause.TIMEOUT);
      settle(retries.apply(lease, new Settlement.Retry(text, null)));
      log.warn("{} for {}; it keeps its slot until it returns", text, lease);
    }
  }

  void signalShutdown() {
    if (!decided.get()) {
      lease.signal.raise(CancelCause.SHUTDOWN);
    }
  }

  void releaseForShutdown() {
    if (decide()) {
      settle(new Settlement.Release(0));
    }
  }

  boolean stuck(long stopTimeoutMs) {
    return running && lease.signal.olderThan(stopTimeoutMs);
  }

  boolean awaitsThread(long atLeastMs) {
    return thread == null && !decided.get() && Threads.now() - createTime >= atLeastMs;
  }

  boolean unsettled() {
    return !settled.isDone();
  }

  boolean runsOnCurrentThread() {
    return lease.signal.attachedToCurrentThread();
  }

  private void leave(boolean handlerReturned) {
    if (releases != null) {
      client.isolation.leave(lease.signal, handlerReturned);
    }
  }

  private boolean decide() {
    return decided.compareAndSet(false, true);
  }

  private void settle(Settlement settlement) {
    // The message keeps its place, and so blocks a handler if every stop interrupts it (K7).
    boolean keepsPlace = settlement instanceof Settlement.Release release && release.delayMs() == 0;
    boolean interrupted = keepsPlace && startTime != Long.MAX_VALUE && lease.held();
    var sent = lease.settleOrLog(settlement);

    // A slow logger must not delay the release, and the process must not exit before the warning.
    if (interrupted) {
      long ranMs = Threads.now() - startTime;
      log.warn("releasing {}: interrupted by shutdown after {} ms", lease, ranMs);
    }
    sent.whenComplete((outcome, error) -> settled.complete(null));
  }

  private void logFailure(Route.Result result) {
    boolean exhausted = result.settlement().exhausted();
    if (result.settlement() instanceof Settlement.DeadLetter dead && !exhausted) {
      log.atLevel(Settlement.INVALID_FOLLOW_UP.equals(dead.reasonCode()) ? Level.ERROR : Level.WARN)
          .log(
              "dead-lettering {} with reason code {}; see its last error",
              lease,
              dead.reasonCode());
    } else if (result.failure() instanceof DecodeException) {
      log.warn("cannot decode {}; see its last error", lease);
    } else if (result.failure() != null
        && (exhausted || result.settlement() instanceof Settlement.Retry)
        && lease.signal.cause() == null) {
      String subject =
          exhausted ? lease + " with " + Settlement.ATTEMPTS_EXHAUSTED : lease.toString();
      try {
        log.warn("handler failed for {}", subject, result.failure());
      } catch (Throwable e) {
        // The logger calls the exception's own methods, which can fail.
        log.warn("handler failed for {}: {}", subject, result.failure().getClass().getName());
      }
    }
  }
}

package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.util.concurrent.RateLimiter;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.function.Consumer;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The thread that claims one queue's messages for a worker, one for each free slot (K7). */
final class Poller {
  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  final Set<Task> tasks = ConcurrentHashMap.newKeySet();
  private final QueueBox client;
  private final Route<?, ?> route;
  private final Claimer claimer;
  private final Executor executor;
  private final ThreadPoolExecutor defaultPool = Threads.cachedPool("handler");
  private final Consumer<Throwable> onFailure;
  private final Semaphore slots;
  private final Thread thread = Threads.daemons("poller").newThread(this::run);
  private final RateLimiter warnings = RateLimiter.create(0.1);

  /** Interrupts a claim, but not a handler that the executor runs on the poller's thread. */
  private final Signal stop = new Signal(Runnable::run);

  Poller(
      QueueBox client,
      Route<?, ?> route,
      long leaseMs,
      Executor executor,
      Consumer<Throwable> onFailure) {
    this.client = client;
    this.route = route;
    this.onFailure = onFailure;
    slots = new Semaphore(route.concurrency());
    claimer = new Claimer(client, route.queue().name(), leaseMs);
    this.executor = executor == null ? defaultPool : executor;
  }

  void start() {
    thread.start();
  }

  void stop() {
    stop.raise(CancelCause.SHUTDOWN);
  }

  boolean alive() {
    return thread.isAlive();
  }

  private void run() {
    try {
      // The first claim does not wait, so that a misspelled name is reported at once.
      dispatch(claim(0));
      if (claimer.queueUnknown) {
        log.warn(
            "queue {} does not exist; waiting until it is created; check the queue name",
            route.queue().name());
      }
      while (stop.cause() == null) {
        dispatch(claim(Arguments.MAX_DURATION.toMillis()));
      }
    } catch (Throwable e) {
      if (stop.cause() == null) {
        onFailure.accept(e);
      }
    } finally {
      Threads.exitWhenIdle(defaultPool);
    }
  }

  private List<Lease> claim(long waitMs) throws InterruptedException {
    stop.attach();
    try {
      // Slots become free in bursts. Wait briefly for half of them, to avoid many small claims.
      slots.acquire();
      int half = Math.min(route.concurrency(), Arguments.MAX_BATCH) / 2;
      int free = 1 + (slots.tryAcquire(half, 1, MILLISECONDS) ? half : 0) + slots.drainPermits();
      var leases = claimer.claim(Math.min(free, Arguments.MAX_BATCH), waitMs, Long.MAX_VALUE);
      slots.release(free - leases.size());
      return leases;
    } finally {
      stop.detach();
    }
  }

  private void dispatch(List<Lease> leases) {
    // Register every task first, so that a stop releases them even if the executor blocks.
    var batch = leases.stream().map(lease -> new Task(client, route, lease, this::finish)).toList();
    tasks.addAll(batch);
    batch.forEach(this::execute);
  }

  private void execute(Task task) {
    if (stop.cause() != null) {
      task.skip(0);
      return;
    }
    try {
      executor.execute(task);
    } catch (RuntimeException | OutOfMemoryError e) {
      if (warnings.tryAcquire()) {
        log.warn("the executor rejected {}; releasing it: {}", task.lease, Errors.describe(e));
      }
      task.skip(Task.REDELIVERY_DELAY_MS);
    }
  }

  private void finish(Task task) {
    if (tasks.remove(task)) {
      slots.release();
    }
  }
}

package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.util.concurrent.RateLimiter;
import dev.queuebox.v1.DeclareQueueRequest;
import dev.queuebox.v1.ProducerServiceGrpc;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadPoolExecutor;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The thread that claims one queue's messages for a worker, one for each free slot (K7). */
final class Poller {
  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  final Set<Delivery> deliveries = ConcurrentHashMap.newKeySet();
  final String queue;

  /** The handlers by task name. The queue's own handler has the empty name. */
  final Map<String, Route<?, ?>> routes = new LinkedHashMap<>();

  /** The timeouts that replace the worker's, by the same names. */
  final Map<String, Long> timeoutsMs = new HashMap<>();

  final Claimer claimer;

  /** What to declare before the first claim, or null. */
  DeclareQueueRequest settings;

  /** Zero until it is configured, which means 1. */
  int concurrency;

  private final QueueBox client;
  private final Worker worker;
  private final ThreadPoolExecutor defaultPool = Threads.cachedPool("handler");
  private final Semaphore slots = new Semaphore(0);
  private final Thread thread = Threads.daemons("poller").newThread(this::run);
  private final RateLimiter warnings = RateLimiter.create(0.1);

  /** Interrupts a claim, but not a handler that the executor runs on the poller's thread. */
  private final Signal stop = new Signal(Runnable::run);

  /** The deliveries whose handlers have returned. Guarded by this. */
  private final Set<Delivery> settling = new HashSet<>();

  /** Whether the executor rejected the latest job. */
  private volatile boolean rejected;

  /** When the latest job that had a thread ended. */
  private volatile long finishTime = Threads.now();

  Poller(QueueBox client, Worker worker, String queue) {
    this.client = client;
    this.worker = worker;
    this.queue = queue;
    claimer = new Claimer(client, queue);
  }

  void start() {
    slots.release(Math.max(concurrency, 1));
    thread.start();
  }

  void stop() {
    stop.raise(CancelCause.SHUTDOWN);
  }

  boolean stopping() {
    return stop.cause() != null;
  }

  boolean alive() {
    return thread.isAlive();
  }

  /** Returns whether stuck handlers occupy every slot, or the thread that claims. */
  boolean stuck(long stopTimeoutMs) {
    var stuck = deliveries.stream().filter(delivery -> delivery.stuck(stopTimeoutMs)).toList();
    return stuck.size() >= Math.max(concurrency, 1)
        || stuck.stream().anyMatch(delivery -> delivery.thread == thread);
  }

  /** Returns whether the executor denies a job its thread. */
  boolean starved(long stopTimeoutMs) {
    return rejected || deliveries.stream().anyMatch(job -> job.awaitsThread(stopTimeoutMs));
  }

  /** Returns whether a job that is not stuck has had a thread within the stop timeout. */
  boolean progressing(long stopTimeoutMs) {
    return deliveries.stream().anyMatch(job -> job.thread != null && !job.stuck(stopTimeoutMs))
        || Threads.now() - finishTime < stopTimeoutMs;
  }

  private void run() {
    try {
      declare();
      // The first claim does not wait, so that a misspelled name is reported at once.
      dispatch(claim(0));
      if (claimer.queueUnknown) {
        log.warn(
            "queue {} does not exist; waiting until it is created; check the queue name", queue);
      }
      while (stop.cause() == null) {
        dispatch(claim(Arguments.MAX_DURATION.toMillis()));
      }
    } catch (Throwable e) {
      if (stop.cause() == null) {
        worker.fail("queue " + queue, e);
      }
    } finally {
      Threads.exitWhenIdle(defaultPool);
    }
  }

  private void declare() {
    if (settings == null) {
      return;
    }
    stop.attach();
    try {
      var response =
          client.transport.longPoll(
              ProducerServiceGrpc.getDeclareQueueMethod(),
              waitMs -> settings,
              0,
              Long.MAX_VALUE,
              error -> claimer.outage = error);
      Producer.declared(queue, response);
    } finally {
      stop.detach();
    }
  }

  private List<Lease> claim(long waitMs) throws InterruptedException {
    stop.attach();
    try {
      // Slots become free in bursts. Wait briefly for half of them, to avoid many small claims.
      slots.acquire();
      int half = Math.min(concurrency, Arguments.MAX_BATCH) / 2;
      int free = 1 + (slots.tryAcquire(half, 1, MILLISECONDS) ? half : 0) + slots.drainPermits();
      var leases =
          claimer.claim(
              Math.min(free, Arguments.MAX_BATCH), worker.leaseMs, waitMs, Long.MAX_VALUE);
      slots.release(free - leases.size());
      return leases;
    } finally {
      stop.detach();
    }
  }

  private void dispatch(List<Lease> leases) {
    // Register every delivery first, so that a stop releases them even if the executor blocks.
    var batch = leases.stream().map(this::newDelivery).toList();
    deliveries.addAll(batch);
    isolate(batch).forEach(this::execute);
  }

  /** Releases the suspects that may not run (K19), and returns the other deliveries. */
  private List<Delivery> isolate(List<Delivery> batch) {
    var kept = new ArrayList<Delivery>();
    var admitted = new ArrayList<Delivery>();
    var releases = new ArrayList<CompletableFuture<Void>>();
    for (Delivery delivery : batch) {
      if (!Isolation.isSuspect(delivery.lease)) {
        kept.add(delivery);
        continue;
      }
      long delayMs = client.isolation.admit(delivery.lease.signal);
      if (delayMs == 0) {
        admitted.add(delivery);
      } else {
        delivery.skip(delayMs);
        releases.add(delivery.settled);
      }
    }

    // A suspect can kill the process at once, so the releases go first.
    for (Delivery suspect : admitted) {
      suspect.releases = CompletableFuture.allOf(releases.toArray(CompletableFuture[]::new));
      kept.add(suspect);
    }
    return kept;
  }

  private Delivery newDelivery(Lease lease) {
    String task = lease.task();
    String name = task.isEmpty() || routes.containsKey(task) ? task : JobQueue.ANY_TASK;
    long timeoutMs = timeoutsMs.getOrDefault(name, worker.timeoutMs);
    return new Delivery(client, routes.get(name), lease, timeoutMs, this);
  }

  private void execute(Delivery delivery) {
    if (stop.cause() != null) {
      delivery.skip(0);
      return;
    }
    if (delivery.route == null) {
      // During a rolling deployment, a newer worker may know the task.
      String task = delivery.lease.task();
      String error =
          task.isEmpty()
              ? "no handler for messages without a task"
              : "no handler for task \"" + task + "\"";
      if (warnings.tryAcquire()) {
        log.warn("releasing {}: {}", delivery.lease, error);
      }
      delivery.skip(new Settlement.Unhandled(error));
      return;
    }
    try {
      (worker.executor == null ? defaultPool : worker.executor).execute(delivery);
      rejected = false;
    } catch (RuntimeException | OutOfMemoryError e) {
      rejected = true;
      if (warnings.tryAcquire()) {
        log.warn("the executor rejected {}; releasing it: {}", delivery.lease, Errors.describe(e));
      }
      delivery.skip(Delivery.REDELIVERY_DELAY_MS);
    }
  }

  /**
   * Frees the slot of a handler that has returned, so that the next claim overlaps with its
   * settlement. Each unconfirmed settlement beyond the concurrency keeps a slot (K7).
   */
  synchronized void overlap(Delivery delivery) {
    settling.add(delivery);
    if (settling.size() <= Math.max(concurrency, 1)) {
      slots.release();
    }
  }

  synchronized void finish(Delivery delivery) {
    if (delivery.thread != null) {
      finishTime = Threads.now();
    }
    boolean freed = settling.remove(delivery) && settling.size() < Math.max(concurrency, 1);
    if (deliveries.remove(delivery) && !freed) {
      slots.release();
    }
  }

  @Override
  public String toString() {
    return "queue " + queue + " (concurrency " + Math.max(concurrency, 1) + ")";
  }
}

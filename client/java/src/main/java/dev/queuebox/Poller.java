package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.util.concurrent.RateLimiter;
import dev.queuebox.v1.DeclareQueueRequest;
import dev.queuebox.v1.ProducerServiceGrpc;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadPoolExecutor;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The thread that claims one queue's messages for a worker, as far as there is room (K7, K20). */
final class Poller {
  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  /**
   * How often a prefetched job is offered again, a millisecond apart, if the executor rejects it.
   * The thread of the handler that freed its slot may not be back in its pool yet.
   */
  private static final int START_RETRIES = 50;

  final Set<Delivery> deliveries = ConcurrentHashMap.newKeySet();
  final String queue;

  /** The handlers by task name. The queue's own handler has the empty name. */
  final Map<String, Route<?, ?>> routes = new LinkedHashMap<>();

  /** The timeouts that replace the worker's, by the same names. */
  final Map<String, Long> timeoutsMs = new HashMap<>();

  /** The retry policies, by the same names. */
  final Map<String, Retries> retries = new HashMap<>();

  final Claimer claimer;
  final Gather gather = new Gather();

  /** What to declare before the first claim, or null. */
  DeclareQueueRequest settings;

  /** Zero until it is configured, which means 1. */
  int concurrency;

  /** Null until it is configured, which means 0. */
  Integer prefetchLimit;

  private final QueueBox client;
  private final Worker worker;
  private final String name;
  private final ThreadPoolExecutor defaultPool = Threads.cachedPool("handler");
  private final Thread thread = Threads.daemons("poller").newThread(this::run);
  private final RateLimiter warnings = RateLimiter.create(0.1);

  /** Interrupts a claim, but not a handler that the executor runs on the poller's thread. */
  private final Signal stop = new Signal(Runnable::run);

  /**
   * Passes waiting jobs to the executor. A handler's own thread must not, because the executor may
   * block until that thread is free, or run the job on the caller's thread.
   */
  private final ScheduledThreadPoolExecutor starter = Threads.eventLoop("starter", this::fail);

  /** Tells the poller's thread that there may be room for more messages. */
  private final Semaphore freed = new Semaphore(0);

  // A prefetched delivery is first waiting, in the order of delivery, and then busy. Any delivery
  // is settling once its handler has returned. This guards the four fields.
  private final Deque<Delivery> waiting = new ArrayDeque<>();
  private final Set<Delivery> busy = new HashSet<>();
  private final Set<Delivery> settling = new HashSet<>();
  private Prefetch prefetch;

  /** The thread that calls the executor, which may run a handler on it. */
  private volatile Thread dispatcher;

  /** Whether the executor rejected the latest job. */
  private volatile boolean rejected;

  /** When the latest job that had a thread ended. */
  private volatile long finishTime = Threads.now();

  Poller(QueueBox client, Worker worker, String queue) {
    this.client = client;
    this.worker = worker;
    this.queue = queue;
    name = "queue " + queue;
    claimer = new Claimer(client, queue);
  }

  void start() {
    int limit = prefetchLimit == null ? 0 : prefetchLimit;
    prefetch = new Prefetch(Math.max(concurrency, 1), limit, client.isolation);
    thread.start();
  }

  void stop() {
    stop.raise(CancelCause.SHUTDOWN);
    releaseWaiting(Long.MAX_VALUE);
  }

  boolean stopping() {
    return stop.cause() != null;
  }

  boolean alive() {
    return thread.isAlive();
  }

  /** Returns whether stuck handlers occupy every slot, or the thread that starts the jobs. */
  boolean stuck(long stopTimeoutMs) {
    var stuck = deliveries.stream().filter(delivery -> delivery.stuck(stopTimeoutMs)).toList();
    return stuck.size() >= Math.max(concurrency, 1)
        || stuck.stream().anyMatch(delivery -> delivery.thread == dispatcher);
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
      fail(e);
    } finally {
      releaseWaiting(Long.MAX_VALUE);
      Threads.exitWhenIdle(starter);
      Threads.exitWhenIdle(defaultPool);
    }
  }

  /** Stops the worker. The heap may be full, so this method must not allocate. */
  private void fail(Throwable cause) {
    if (!stopping()) {
      worker.fail(name, cause);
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
      Prefetch.Room room = awaitRoom();
      long limitMs = room.prefetching() ? Prefetch.ALLOWANCE_WINDOW_MS : waitMs;

      long sent = System.nanoTime();
      List<Lease> leases = claimer.claim(room.count(), worker.leaseMs, limitMs, Long.MAX_VALUE);
      gather.recordClaim(leases.size() == room.count(), System.nanoTime() - sent, room().count());
      return leases;
    } finally {
      stop.detach();
    }
  }

  private Prefetch.Room awaitRoom() throws InterruptedException {
    freed.drainPermits();
    while (room().count() == 0) {
      freed.acquire();
    }
    gather.await(freed, this::room);

    // The allowance may have ended meanwhile.
    Prefetch.Room room = room();
    return room.count() > 0 ? room : awaitRoom();
  }

  private synchronized Prefetch.Room room() {
    return prefetch.room(deliveries.size() - settling.size(), settling.size());
  }

  private void dispatch(List<Lease> leases) {
    // Register every delivery first, so that a stop releases them even if the executor blocks.
    var batch = leases.stream().map(this::newDelivery).toList();
    deliveries.addAll(batch);

    List<Delivery> kept = isolate(batch);
    if (prefetch.limit == 0) {
      kept.forEach(delivery -> execute(delivery, 0));
    } else {
      lineUp(kept);
    }
  }

  /** Starts jobs as slots become free, and releases those that wait too long. */
  private synchronized void lineUp(List<Delivery> batch) {
    waiting.addAll(batch);
    startWaiting();

    if (!waiting.isEmpty()) {
      long now = Threads.now();
      Runnable release = Threads.watched(() -> releaseWaiting(now), this::fail);
      client.settler.pause(Prefetch.MAX_TURN_WAIT_MS).thenRun(release);
    }
  }

  private synchronized void startWaiting() {
    while (!waiting.isEmpty() && busy.size() < prefetch.concurrency) {
      Delivery next = waiting.remove();
      busy.add(next);
      starter.execute(() -> execute(next, START_RETRIES));
    }
  }

  private void releaseWaiting(long deliveredBy) {
    var overdue = new ArrayList<Delivery>();
    synchronized (this) {
      while (!waiting.isEmpty() && waiting.element().createTime <= deliveredBy) {
        overdue.add(waiting.remove());
      }
    }
    overdue.forEach(delivery -> delivery.skip(0));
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

      Lease lease = delivery.lease;
      long delayMs =
          client.isolation.admit(
              lease.signal, lease.message.getAttempt(), lease.message.getMaxAttempts());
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
    Retries policy = retries.getOrDefault(name, Retries.NONE);
    return new Delivery(client, routes.get(name), lease, timeoutMs, policy, this);
  }

  private void execute(Delivery delivery, int retries) {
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
      dispatcher = Thread.currentThread();
      // An error outside the handler would leave the job's slot occupied for good.
      Runnable job = Threads.watched(delivery, this::fail);
      (worker.executor == null ? defaultPool : worker.executor).execute(job);
      rejected = false;
    } catch (RuntimeException | OutOfMemoryError e) {
      if (retries > 0) {
        starter.schedule(() -> execute(delivery, retries - 1), 1, MILLISECONDS);
        return;
      }

      rejected = true;
      if (warnings.tryAcquire()) {
        log.warn("the executor rejected {}; releasing it: {}", delivery.lease, Errors.describe(e));
      }
      delivery.skip(Delivery.REDELIVERY_DELAY_MS);
    }
  }

  /**
   * Frees the slot of a handler that has returned, so that the next job and the next claim overlap
   * with its settlement (K7).
   */
  synchronized void overlap(Delivery delivery) {
    settling.add(delivery);
    prefetch.recordReturn();
    freeSlot(delivery);
  }

  synchronized void finish(Delivery delivery) {
    if (delivery.thread != null) {
      finishTime = Threads.now();
    }
    settling.remove(delivery);
    deliveries.remove(delivery);
    freeSlot(delivery);
  }

  private void freeSlot(Delivery delivery) {
    busy.remove(delivery);
    startWaiting();
    freed.release();
  }

  @Override
  public String toString() {
    return name + " (concurrency " + Math.max(concurrency, 1) + ")";
  }
}

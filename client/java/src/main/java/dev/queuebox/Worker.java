package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.util.concurrent.Uninterruptibles;
import dev.queuebox.WorkerStatus.State;
import io.grpc.Status;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Claims messages from one or more queues and runs their handlers. Configure it, then call {@link
 * #run} or {@link #start} once. Configuring a started worker throws {@link IllegalStateException}.
 *
 * <p>A worker outlives server outages and handler failures. It stops by itself only after a
 * permanent error, such as a denied permission or an {@link OutOfMemoryError} in the SDK's own
 * code.
 */
public final class Worker implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  private final QueueBox client;
  private final List<Middleware> middleware = new ArrayList<>();
  Executor executor;
  long leaseMs;
  private Consumer<QueueBoxException> onFailure = error -> {};
  private Consumer<Boolean> onStuck = stuck -> {};
  long timeoutMs = Duration.ofMinutes(30).toMillis();
  private long stopTimeoutMs = 30_000;

  private final List<Poller> pollers = new CopyOnWriteArrayList<>();
  private final CountDownLatch stopRequested = new CountDownLatch(1);
  private final CountDownLatch stopped = new CountDownLatch(1);
  private volatile QueueBoxException failure;
  private boolean started;

  // These exist in advance, because the heap may be full when the worker fails.
  private final Thread failureCallback =
      new Thread(() -> onFailure.accept(failure), "queuebox-failure");
  private final QueueBoxException outOfMemory =
      Errors.local(Status.Code.INTERNAL, "", "the worker ran out of memory; restart the process");

  // Only the supervisor's thread uses these fields.
  private boolean reportedStuck;
  private CompletableFuture<?> stuckCallback = CompletableFuture.completedFuture(null);

  Worker(QueueBox client) {
    this.client = client;
    failureCallback.setDaemon(false);
  }

  /**
   * Sets the one handler of a queue or task. A queue's handler receives only messages without a
   * task, and that of the task "*" receives every task that has no handler of its own. Any other
   * message is released with an error, for a worker that can handle it.
   */
  public <T, R> Worker handle(JobQueue<T, R> queue, Handler<T, ? extends R> handler) {
    var route = new Route<>(queue, handler, middleware);
    if (poller(queue).routes.putIfAbsent(queue.task, route) != null) {
      boolean plain = queue.task.isEmpty();
      throw Errors.invalid(
          plain ? "queue" : "task",
          (plain ? queue.name() : queue.task) + " already has a handler in this worker");
    }
    return this;
  }

  /** Sets a handler and the queue's {@link #concurrency}. */
  public <T, R> Worker handle(
      JobQueue<T, R> queue, int concurrency, Handler<T, ? extends R> handler) {
    return concurrency(queue, concurrency).handle(queue, handler);
  }

  /** Like {@link #handle(JobQueue, Handler)}, for a handler without a result. */
  public <T> Worker consume(JobQueue<T, ?> queue, Handler.NoResult<T> handler) {
    Arguments.required("handler", handler);
    return handle(
        queue,
        job -> {
          handler.handle(job);
          return null;
        });
  }

  /** Like {@link #handle(JobQueue, int, Handler)}, for a handler without a result. */
  public <T> Worker consume(JobQueue<T, ?> queue, int concurrency, Handler.NoResult<T> handler) {
    return concurrency(queue, concurrency).consume(queue, handler);
  }

  /**
   * Limits how many handlers of a queue and all its tasks run at once. The default is 1. Setting
   * two different limits for one queue is an error.
   */
  public Worker concurrency(JobQueue<?, ?> queue, int limit) {
    Poller poller = poller(queue);
    if (poller.concurrency != 0 && poller.concurrency != limit) {
      throw Errors.invalid(
          "concurrency", "is shared by all tasks, and is already set for " + poller);
    }
    poller.concurrency = Arguments.positive("concurrency", limit);
    return this;
  }

  /**
   * Sets the most messages of a queue and all its tasks that the worker holds beyond their {@link
   * #concurrency}, so that quick handlers need not wait for a claim. The default is 0. The worker
   * holds only as many as it has finished in the last 250 ms, and releases a message that has
   * waited for a second. A crash costs every held message an attempt. Setting a negative limit, or
   * two different limits for one queue, is an error.
   */
  public Worker prefetch(JobQueue<?, ?> queue, int limit) {
    Poller poller = poller(queue);
    if (limit < 0) {
      throw Errors.invalid("prefetch", "must not be negative, but is " + limit);
    }
    if (poller.prefetchLimit != null && poller.prefetchLimit != limit) {
      throw Errors.invalid("prefetch", "is shared by all tasks, and is already set for " + poller);
    }
    poller.prefetchLimit = limit;
    return this;
  }

  /**
   * Sets a callback for the permanent error that stops the worker. It is called at most once, on
   * its own thread, and may stop the worker or exit the JVM.
   */
  public Worker onFailure(Consumer<QueueBoxException> callback) {
    requireNotStarted();
    onFailure = Arguments.required("on_failure", callback);
    return this;
  }

  /**
   * Sets a callback that receives true when the worker becomes {@link State#STUCK stuck}, and false
   * when it recovers. It runs on another thread, and may stop the worker or exit the JVM.
   */
  public Worker onStuck(Consumer<Boolean> callback) {
    requireNotStarted();
    onStuck = Arguments.required("on_stuck", callback);
    return this;
  }

  /** Returns the worker's state, for health checks. It does not call the server. */
  public WorkerStatus status() {
    int running = (int) deliveries().filter(delivery -> delivery.running).count();
    if (failure != null) {
      return new WorkerStatus(State.FAILED, failure, running);
    } else if (stopRequested.getCount() == 0) {
      return new WorkerStatus(
          client.workers.contains(this) ? State.STOPPING : State.STOPPED, null, running);
    }

    QueueBoxException stuck = stuckError();
    if (stuck != null) {
      return new WorkerStatus(State.STUCK, stuck, running);
    }

    boolean answered = !pollers.isEmpty();
    for (Poller poller : pollers) {
      QueueBoxException outage = poller.claimer.outage;
      if (outage != null) {
        return new WorkerStatus(State.DISCONNECTED, outage, running);
      }
      answered &= poller.claimer.answered;
    }
    return new WorkerStatus(answered ? State.RUNNING : State.STARTING, null, running);
  }

  /** Adds middleware around every handler. The first one added is the outermost. */
  public Worker use(Middleware layer) {
    requireNotStarted();
    middleware.add(Arguments.required("middleware", layer));
    return this;
  }

  /**
   * Runs handlers on an executor, such as one with virtual threads. The default is a pool of daemon
   * threads. The worker never shuts the executor down. The executor must run or reject every task;
   * a rejected message is released for one second.
   */
  public Worker executor(Executor executor) {
    requireNotStarted();
    this.executor = Arguments.required("executor", executor);
    return this;
  }

  /**
   * Sets how soon a message is redelivered after this process dies. Leases are renewed, so this
   * does not limit a handler. The default, zero, uses each queue's setting.
   */
  public Worker lease(Duration lease) {
    requireNotStarted();
    leaseMs = Arguments.millis("lease_ms", lease);
    return this;
  }

  /**
   * Limits each handler call. The default is 30 minutes. After the timeout, the worker interrupts
   * the handler and fails the attempt. The handler keeps its slot until it returns.
   */
  public Worker handlerTimeout(Duration timeout) {
    requireNotStarted();
    timeoutMs = Arguments.positiveMillis("timeout", timeout);
    return this;
  }

  /** Sets the timeout of one handler, which is a task's or the queue's own. */
  public Worker handlerTimeout(JobQueue<?, ?> queue, Duration timeout) {
    long millis = Arguments.positiveMillis("timeout", timeout);
    poller(queue).timeoutsMs.put(queue.task, millis);
    return this;
  }

  /**
   * Gives one handler, which is a task's or the queue's own, its own attempt limit and backoff. The
   * worker copies the policy, and refuses to start if it does not have that handler.
   *
   * @throws QueueBoxException with the code {@code INVALID_ARGUMENT} if the policy has a maximum
   *     backoff without a minimum, or below it
   */
  public Worker retryPolicy(JobQueue<?, ?> queue, RetryPolicy policy) {
    var retries = new Retries(policy);
    poller(queue).retries.put(queue.task, retries);
    return this;
  }

  /**
   * Limits {@link #stop}. The default is 30 s. Handlers are interrupted after 80% of it, and their
   * messages are released after 90%. Keep it below the time that the platform allows after SIGTERM,
   * which is 10 s for {@code docker stop}.
   */
  public Worker stopTimeout(Duration timeout) {
    requireNotStarted();
    stopTimeoutMs = Arguments.positiveMillis("stop_timeout", timeout);
    return this;
  }

  /**
   * Runs the worker until it is stopped, the thread is interrupted or the JVM shuts down, as it
   * does on SIGTERM and SIGINT. In each case the worker stops gracefully. The JVM ignores a second
   * signal.
   *
   * <p>The JVM runs shutdown hooks concurrently and then exits, so code after this call may not
   * run. A hook that closes resources used by handlers must call {@link #stop} first.
   *
   * @throws QueueBoxException if a permanent error stopped the worker
   */
  public void run() {
    var hook = new Thread(this::stopAndWait, "queuebox-shutdown");
    Runtime.getRuntime().addShutdownHook(hook);
    try {
      start();
      try {
        stopped.await();
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      }

      if (failure != null) {
        Uninterruptibles.joinUninterruptibly(failureCallback);
      }
      stop();
    } finally {
      try {
        Runtime.getRuntime().removeShutdownHook(hook);
      } catch (IllegalStateException expected) {
        // The JVM is already shutting down.
      }
    }
  }

  /** Starts the worker in the background, without a shutdown hook. It keeps the JVM alive. */
  public synchronized Worker start() {
    requireNotStarted();
    if (pollers.isEmpty() || pollers.stream().anyMatch(poller -> poller.routes.isEmpty())) {
      throw Errors.invalid("handler", "is missing; call handle before starting the worker");
    }
    for (Poller poller : pollers) {
      if (!poller.routes.keySet().containsAll(poller.timeoutsMs.keySet())) {
        throw Errors.invalid("timeout", "is set for a handler that " + poller + " does not have");
      }
      if (!poller.routes.keySet().containsAll(poller.retries.keySet())) {
        throw Errors.invalid("policy", "is set for a handler that " + poller + " does not have");
      }
    }

    started = true;
    client.workers.add(this);
    log.info("worker {} started: {}", client.workerId, pollers);

    var supervisor = new Thread(this::supervise, "queuebox-worker");
    supervisor.setDaemon(false);
    supervisor.start();
    return this;
  }

  /**
   * Stops claiming and waits for running handlers, for at most the {@link #stopTimeout stop
   * timeout}. Any thread can call it, more than once. In one of the worker's handlers it does not
   * wait.
   *
   * @throws QueueBoxException if a permanent error stopped the worker
   */
  public void stop() {
    stopAndWait();
    if (failure != null) {
      throw failure.rethrown();
    }
  }

  /** Calls {@link #stop}. */
  @Override
  public void close() {
    stop();
  }

  /** Stops claiming and returns whether the worker was started. */
  synchronized boolean requestStop() {
    try {
      pollers.forEach(Poller::stop);
    } finally {
      stopRequested.countDown();
    }
    return started;
  }

  /** Returns whether one of this worker's handlers is the caller. */
  boolean inHandler() {
    return deliveries().anyMatch(Delivery::runsOnCurrentThread);
  }

  void stopAndWait() {
    if (requestStop() && !inHandler()) {
      Uninterruptibles.awaitUninterruptibly(stopped);
    }
  }

  private synchronized void requireNotStarted() {
    if (started) {
      throw new IllegalStateException("the worker was already started; create a new one");
    }
  }

  private Poller poller(JobQueue<?, ?> queue) {
    requireNotStarted();
    Poller poller = poller(Arguments.required("queue", queue).name());
    if (queue.settings != null) {
      if (poller.settings != null && !poller.settings.equals(queue.settings)) {
        throw Errors.invalid(
            "settings", "are shared by all tasks, and others are already set for " + poller);
      }
      poller.settings = queue.settings;
    }
    return poller;
  }

  private Poller poller(String name) {
    for (Poller poller : pollers) {
      if (poller.queue.equals(name)) {
        return poller;
      }
    }
    var poller = new Poller(client, this, name);
    pollers.add(poller);
    return poller;
  }

  /** Records the failure and stops the worker, even if describing or logging the cause throws. */
  synchronized void fail(String source, Throwable cause) {
    if (failure != null) {
      return;
    }

    QueueBoxException error = outOfMemory;
    try {
      error = describe(source, cause);
      log.error(
          "worker {} is stopping after a permanent error: {}", client.workerId, error.toString());
    } finally {
      failure = error;
      try {
        failureCallback.start();
      } finally {
        requestStop();
      }
    }
  }

  private static QueueBoxException describe(String source, Throwable cause) {
    return cause instanceof QueueBoxException e
        ? new QueueBoxException(
            e.code(), e.reason(), source + ": " + e.getMessage(), e.metadata(), e)
        : new QueueBoxException(
            Status.Code.INTERNAL, "", source + ": " + Errors.describe(cause), Map.of(), cause);
  }

  private Stream<Delivery> deliveries() {
    return pollers.stream().flatMap(poller -> poller.deliveries.stream());
  }

  /**
   * Enforces handler timeouts and then stops the worker (K7). One scan replaces a timer per job.
   */
  private void supervise() {
    String source = "supervisor"; // The first use of a literal allocates, so a full heap fails it.
    try {
      if (stopRequested.getCount() > 0 && client.broken == null) {
        pollers.forEach(Poller::start);
      }

      long intervalMs = scanIntervalMs();
      while (!Uninterruptibles.awaitUninterruptibly(stopRequested, intervalMs, MILLISECONDS)) {
        deliveries().forEach(Delivery::checkTimeout);
        reportStuck();
        if (client.broken != null) {
          fail("renewal or settlement", client.broken);
        }
      }

      long start = Threads.now();
      log.info(
          "worker {} stopping; waiting up to {} ms for {} jobs",
          client.workerId,
          stopTimeoutMs,
          deliveries().count());

      awaitDeliveries(start + stopTimeoutMs * 8 / 10, delivery -> true);
      deliveries().forEach(Delivery::signalShutdown);
      awaitDeliveries(start + stopTimeoutMs * 9 / 10, delivery -> true);
      deliveries().forEach(Delivery::releaseForShutdown);
      awaitDeliveries(start + stopTimeoutMs, Delivery::unsettled);
      log.info("worker {} stopped", client.workerId);
    } catch (RuntimeException | Error e) {
      fail(source, e);
    } finally {
      client.workers.remove(this);
      stopped.countDown();
    }
  }

  private long scanIntervalMs() {
    long shortest =
        pollers.stream()
            .flatMap(poller -> poller.timeoutsMs.values().stream())
            .reduce(Math.min(timeoutMs, stopTimeoutMs), Math::min);
    return Threads.clamp(shortest / 20, 5, 1000);
  }

  /** Returns null unless stuck handlers hold all of a queue's slots or the executor's threads. */
  private QueueBoxException stuckError() {
    boolean noThreads =
        pollers.stream().anyMatch(poller -> poller.starved(stopTimeoutMs))
            && pollers.stream().noneMatch(poller -> poller.progressing(stopTimeoutMs));

    for (Poller poller : pollers) {
      List<Lease> leases =
          poller.deliveries.stream()
              .filter(delivery -> delivery.stuck(stopTimeoutMs))
              .map(delivery -> delivery.lease)
              .toList();
      if (!leases.isEmpty() && (noThreads || poller.stuck(stopTimeoutMs))) {
        return Errors.local(
            Status.Code.FAILED_PRECONDITION,
            "",
            "every handler of "
                + poller
                + " still runs after its cancellation: "
                + leases
                + "; restart the process, and give blocking calls a timeout");
      }
    }
    return null;
  }

  private void reportStuck() {
    QueueBoxException error = stuckError();
    boolean stuck = error != null;
    if (stuck == reportedStuck) {
      return;
    }

    reportedStuck = stuck;
    if (stuck) {
      log.error("worker {} is stuck: {}", client.workerId, error.getMessage());
    } else {
      log.info("worker {} is no longer stuck", client.workerId);
    }

    // The chain keeps the calls in order.
    stuckCallback =
        stuckCallback
            .thenRunAsync(() -> onStuck.accept(stuck), client.transport.callbacks)
            .exceptionally(
                e -> {
                  log.error("the onStuck callback failed", e);
                  return null;
                });
  }

  private void awaitDeliveries(long end, Predicate<Delivery> pending) {
    while (Threads.now() < end
        && (pollers.stream().anyMatch(Poller::alive) || deliveries().anyMatch(pending))) {
      deliveries().forEach(Delivery::checkTimeout);
      Uninterruptibles.sleepUninterruptibly(Math.min(10, end - Threads.now()), MILLISECONDS);
    }
  }
}

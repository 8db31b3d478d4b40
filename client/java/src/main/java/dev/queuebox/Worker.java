package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.util.concurrent.Uninterruptibles;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Claims messages from one or more queues and runs their handlers. Configure it, then call {@link
 * #run} or {@link #start} once. Configuring a started worker throws {@link IllegalStateException}.
 *
 * <p>A worker outlives server outages and handler failures. It stops by itself only after a
 * permanent error, such as a denied permission.
 */
public final class Worker implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  private final QueueBox client;
  private final Map<String, Route<?, ?>> routes = new LinkedHashMap<>();
  private final List<Middleware> middleware = new ArrayList<>();
  private Executor executor;
  private long leaseMs;
  private long timeoutMs = Duration.ofMinutes(30).toMillis();
  private long stopTimeoutMs = 30_000;

  private final List<Poller> pollers = new CopyOnWriteArrayList<>();
  private final CountDownLatch stopRequested = new CountDownLatch(1);
  private final CountDownLatch stopped = new CountDownLatch(1);
  private volatile Throwable failure;
  private boolean started;

  Worker(QueueBox client) {
    this.client = client;
  }

  /** Handles a queue's messages one at a time. */
  public <T, R> Worker handle(JobQueue<T, R> queue, Handler<T, ? extends R> handler) {
    return handle(queue, 1, handler);
  }

  /** Handles up to {@code concurrency} of a queue's messages at once. A queue has one handler. */
  public <T, R> Worker handle(
      JobQueue<T, R> queue, int concurrency, Handler<T, ? extends R> handler) {
    requireNotStarted();
    var route = new Route<>(queue, concurrency, handler, middleware);
    if (routes.putIfAbsent(queue.name(), route) != null) {
      throw Errors.invalid("queue", queue.name() + " already has a handler in this worker");
    }
    return this;
  }

  /** Like {@link #handle(JobQueue, Handler)}, for a handler without a result. */
  public <T> Worker consume(JobQueue<T, ?> queue, Handler.NoResult<T> handler) {
    return consume(queue, 1, handler);
  }

  /** Like {@link #handle(JobQueue, int, Handler)}, for a handler without a result. */
  public <T> Worker consume(JobQueue<T, ?> queue, int concurrency, Handler.NoResult<T> handler) {
    Arguments.required("handler", handler);
    return handle(
        queue,
        concurrency,
        job -> {
          handler.handle(job);
          return null;
        });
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
   * the handler and retries the message. The handler keeps its slot until it returns.
   */
  public Worker handlerTimeout(Duration timeout) {
    requireNotStarted();
    timeoutMs = Arguments.positiveMillis("timeout", timeout);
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
    if (routes.isEmpty()) {
      throw Errors.invalid("handler", "is missing; call handle before starting the worker");
    }
    started = true;
    client.workers.add(this);
    log.info("worker {} started: {}", client.workerId, routes.values());
    routes
        .values()
        .forEach(route -> pollers.add(new Poller(client, route, leaseMs, executor, this::fail)));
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
      throw failure instanceof QueueBoxException e
          ? e.rethrown()
          : new IllegalStateException("the worker failed", failure);
    }
  }

  /** Calls {@link #stop}. */
  @Override
  public void close() {
    stop();
  }

  /** Stops claiming and returns whether the worker was started. */
  synchronized boolean requestStop() {
    pollers.forEach(Poller::stop);
    stopRequested.countDown();
    return started;
  }

  /** Returns whether one of this worker's handlers is the caller. */
  boolean inHandler() {
    return tasks().anyMatch(Task::runsOnCurrentThread);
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

  private void fail(Throwable error) {
    log.error(
        "worker {} is stopping after a permanent error: {}",
        client.workerId,
        Errors.describe(error));
    failure = error;
    requestStop();
  }

  private Stream<Task> tasks() {
    return pollers.stream().flatMap(poller -> poller.tasks.stream());
  }

  /**
   * Enforces handler timeouts and then stops the worker (K7). One scan replaces a timer per job.
   */
  private void supervise() {
    try {
      if (stopRequested.getCount() > 0) {
        pollers.forEach(Poller::start);
      }
      while (!Uninterruptibles.awaitUninterruptibly(
          stopRequested, Threads.clamp(timeoutMs / 20, 5, 1000), MILLISECONDS)) {
        tasks().forEach(task -> task.checkTimeout(timeoutMs));
      }
      long start = Threads.now();
      log.info(
          "worker {} stopping; waiting up to {} ms for {} jobs",
          client.workerId,
          stopTimeoutMs,
          tasks().count());
      awaitTasks(start + stopTimeoutMs * 8 / 10, task -> true);
      tasks().forEach(Task::signalShutdown);
      awaitTasks(start + stopTimeoutMs * 9 / 10, task -> true);
      tasks().forEach(Task::releaseForShutdown);
      awaitTasks(start + stopTimeoutMs, Task::unsettled);
      log.info("worker {} stopped", client.workerId);
    } catch (RuntimeException | Error e) {
      fail(e);
    } finally {
      client.workers.remove(this);
      stopped.countDown();
    }
  }

  private void awaitTasks(long end, Predicate<Task> pending) {
    while (Threads.now() < end
        && (pollers.stream().anyMatch(Poller::alive) || tasks().anyMatch(pending))) {
      tasks().forEach(task -> task.checkTimeout(timeoutMs));
      Uninterruptibles.sleepUninterruptibly(Math.min(10, end - Threads.now()), MILLISECONDS);
    }
  }
}

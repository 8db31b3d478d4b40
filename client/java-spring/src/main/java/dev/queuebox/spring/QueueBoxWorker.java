package dev.queuebox.spring;

import dev.queuebox.Codec;
import dev.queuebox.Middleware;
import dev.queuebox.QueueBox;
import dev.queuebox.QueueBoxException;
import dev.queuebox.QueueSettings;
import dev.queuebox.Worker;
import dev.queuebox.WorkerStatus;
import io.grpc.Status;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.ExitCodeGenerator;
import org.springframework.boot.availability.ApplicationAvailability;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.LivenessState;
import org.springframework.boot.context.event.ApplicationReadyEvent;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.ApplicationListener;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;

/**
 * Runs the {@link QueueBoxHandler} methods from the time the application is ready until it stops.
 * It keeps the JVM alive. A permanent error sets the application's liveness to {@code BROKEN} and
 * its exit code to 1. Liveness is also {@code BROKEN} while the worker is stuck.
 */
public final class QueueBoxWorker
    implements ExitCodeGenerator,
        SmartInitializingSingleton,
        SmartLifecycle,
        ApplicationListener<ApplicationReadyEvent> {
  private static final Logger log = LoggerFactory.getLogger(QueueBoxWorker.class);
  private static final String EXIT_THREAD = "queuebox-exit";

  private final ConfigurableApplicationContext context;
  private final QueueBox client;
  private final Codecs codecs;
  private final QueueBoxProperties properties;
  private final List<Thread> background = new ArrayList<>();
  private List<HandlerMethod> handlers = List.of();
  private volatile Worker worker;
  private boolean running;
  private boolean ready;

  QueueBoxWorker(
      ConfigurableApplicationContext context,
      QueueBox client,
      Codecs codecs,
      QueueBoxProperties properties) {
    this.context = context;
    this.client = client;
    this.codecs = codecs;
    this.properties = properties;
  }

  /** Returns the worker's status, or nothing if it is disabled or there are no handlers. */
  public Optional<WorkerStatus> status() {
    return Optional.ofNullable(worker).map(Worker::status);
  }

  @Override
  public int getExitCode() {
    return status().filter(status -> status.state() == WorkerStatus.State.FAILED).isEmpty() ? 0 : 1;
  }

  @Override
  public synchronized void afterSingletonsInstantiated() {
    var found = HandlerMethod.findAll(context.getBeanFactory());
    handlers = properties.worker().enabled() && !properties.testing() ? found : List.of();
  }

  /** Prepares a new worker, because a stopped context can be started again. */
  @Override
  public synchronized void start() {
    if (!running) {
      worker = handlers.isEmpty() ? null : newWorker();
      running = true;
      launchIfReady();
    }
  }

  @Override
  public synchronized void onApplicationEvent(ApplicationReadyEvent event) {
    if (!ready && event.getApplicationContext() == context) {
      ready = true;
      launchIfReady();
    }
  }

  @Override
  public synchronized boolean isRunning() {
    return running;
  }

  /** Returns the phase of the web server's graceful shutdown, so that both drain at once. */
  @Override
  public int getPhase() {
    return DEFAULT_PHASE - 1024;
  }

  @Override
  public void stop() {
    Worker stopping;
    synchronized (this) {
      running = false;
      background.forEach(Thread::interrupt);
      background.clear();
      stopping = worker;
    }

    try {
      if (stopping != null) {
        stopping.stop();
      }
    } catch (QueueBoxException reported) {
      // The worker logged its permanent error when it failed.
    }
  }

  @Override
  public void stop(Runnable callback) {
    Runnable stop =
        () -> {
          try {
            stop();
          } finally {
            callback.run();
          }
        };
    new Thread(stop, "queuebox-stop").start();
  }

  private Worker newWorker() {
    Duration phase =
        Binder.get(context.getEnvironment())
            .bind("spring.lifecycle.timeout-per-shutdown-phase", Duration.class)
            .orElse(Duration.ofSeconds(30));

    Worker created =
        client
            .worker()
            .lease(properties.worker().lease())
            .handlerTimeout(properties.worker().handlerTimeout())
            // Spring closes the connection pool after the phase, even if the worker has not
            // stopped.
            .stopTimeout(Duration.ofMillis(Math.max(1, phase.toMillis() * 95 / 100)))
            .onFailure(this::onFailure)
            .onStuck(this::onStuck)
            .use(new ContextHolders(context))
            .use((job, next) -> SpringTransactions.isolate(next));
    context.getBeanProvider(Middleware.class).orderedStream().forEach(created::use);

    for (HandlerMethod handler : handlers) {
      Codec<Object> payloads = codecs.of(handler.payloadType);
      Codec<Object> results = codecs.of(handler.resultType);
      var queue = properties.withSettings(client.queue(handler.queue, payloads, results));
      var options = properties.queues().get(handler.queue);
      if (options != null) {
        created.concurrency(queue, options.concurrency()).prefetch(queue, options.prefetch());
      }

      var target = handler.task.isEmpty() ? queue : queue.task(handler.task, payloads, results);
      created.handle(target, handler).retryPolicy(target, handler.retryPolicy);
      if (handler.timeout != null) {
        created.handlerTimeout(target, handler.timeout);
      }
    }
    return created;
  }

  private void onStuck(boolean stuck) {
    if (stuck) {
      AvailabilityChangeEvent.publish(context, this, LivenessState.BROKEN);
      return;
    }
    var availability = context.getBeanProvider(ApplicationAvailability.class).getIfAvailable();
    var last = availability == null ? null : availability.getLastChangeEvent(LivenessState.class);
    // Something else may have broken the application in the meantime.
    if (last != null && equals(last.getSource())) {
      AvailabilityChangeEvent.publish(context, this, LivenessState.CORRECT);
    }
  }

  private void onFailure(QueueBoxException error) {
    synchronized (this) {
      if (running) {
        var thread = new Thread(QueueBoxWorker::exitLast, EXIT_THREAD);
        thread.setDaemon(false);
        background.add(thread);
        thread.start();
      }
    }
    AvailabilityChangeEvent.publish(context, error, LivenessState.BROKEN);
  }

  /**
   * Exits with 1 at the moment when the JVM would exit with 0, which a supervisor takes for
   * success. A web server or a test runner has a thread that keeps the JVM alive.
   */
  private static void exitLast() {
    // The launcher waits for the other threads in DestroyJavaVM.
    var waiting = Set.of("DestroyJavaVM", EXIT_THREAD);
    try {
      while (true) {
        Optional<Thread> other =
            Thread.getAllStackTraces().keySet().stream()
                .filter(thread -> !thread.isDaemon() && !waiting.contains(thread.getName()))
                .findAny();
        if (other.isEmpty()) {
          System.exit(1);
        }
        other.orElseThrow().join();
      }
    } catch (InterruptedException stopped) {
      // The application is being stopped, so its caller chooses the exit code.
    }
  }

  private void launchIfReady() {
    if (!running || !ready) {
      return;
    }

    if (worker != null) {
      worker.start();
    }

    // The worker declares only the queues that it handles.
    properties
        .queues()
        .forEach(
            (queue, options) -> {
              if (handlers.stream().noneMatch(handler -> handler.queue.equals(queue))) {
                options
                    .settings()
                    .ifPresent(
                        settings -> {
                          var thread =
                              new Thread(() -> declare(queue, settings), "queuebox-declare");
                          thread.setDaemon(true);
                          background.add(thread);
                          thread.start();
                        });
              }
            });
  }

  private void declare(String queue, QueueSettings settings) {
    while (!Thread.currentThread().isInterrupted()) {
      try {
        client.queue(queue, Object.class).declare(settings);
        return;
      } catch (QueueBoxException e) {
        // Each call backs off and retries until the client's deadline.
        if (e.code() != Status.Code.UNAVAILABLE && e.code() != Status.Code.CANCELLED) {
          log.error("cannot declare queue {}: {}", queue, e.toString());
          return;
        }
      }
    }
  }
}

package dev.queuebox;

import static dev.queuebox.TestServer.WAIT;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.common.util.concurrent.Uninterruptibles;
import dev.queuebox.v1.ClaimedMessage;
import io.grpc.Context;
import io.grpc.Status;
import io.opentelemetry.sdk.OpenTelemetrySdk;
import io.opentelemetry.sdk.trace.ReadWriteSpan;
import io.opentelemetry.sdk.trace.ReadableSpan;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.SpanProcessor;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

class WorkerTest {
  @AutoClose static TestServer server;

  private final JobQueue<String, String> queue = server.newQueue();
  @AutoClose private final Worker worker = server.client.worker();

  @BeforeAll
  static void startServer(@TempDir Path directory) throws Exception {
    server = TestServer.sqlite(directory);
  }

  @Test
  void interruptDoesNotReachTheNextJob() {
    var first = queue.enqueue("first");
    var second = queue.enqueue("second");
    var started = new CompletableFuture<Void>();
    // Unlike ThreadPoolExecutor, this executor does not clear interrupts between tasks.
    worker
        .executor(Runnable::run)
        .handle(
            queue,
            2,
            job -> {
              if (job.data().equals("first")) {
                started.complete(null);
                job.onCancel().join();
              }
              return job.cancelCause() + " " + Thread.currentThread().isInterrupted();
            })
        .start();
    started.join();
    first.cancel();
    assertEquals("Optional[CANCELLED] true", first.result(WAIT));
    assertEquals("Optional.empty false", second.result(WAIT));
  }

  @Test
  void applicationCodeHasTheApplicationsClassLoader() {
    ClassLoader original = Thread.currentThread().getContextClassLoader();
    ClassLoader application = new ClassLoader("application", original) {};
    Supplier<String> loaderName = () -> Thread.currentThread().getContextClassLoader().getName();
    var inTokenSource = new CompletableFuture<String>();
    Supplier<String> tokenSource =
        () -> {
          inTokenSource.complete(loaderName.get());
          return "";
        };
    Thread.currentThread().setContextClassLoader(application);
    try (var client = QueueBox.builder().address(server.address).token(tokenSource).connect()) {
      var jobs = client.queue(queue.name(), String.class, String.class);
      var own = client.worker().handle(jobs, job -> loaderName.get());
      // The first call can come from any thread, such as one of the common pool.
      Thread.currentThread().setContextClassLoader(original);
      var sent = jobs.enqueue("a");
      own.start();
      assertEquals("application", sent.result(WAIT));
      assertEquals("application", inTokenSource.join());
    } finally {
      Thread.currentThread().setContextClassLoader(original);
    }
  }

  @Test
  void lateSignalDoesNotInterruptTheThread() {
    var signal = new Signal(Runnable::run);
    signal.attach();
    signal.detach();
    signal.raise(CancelCause.LOST);
    assertFalse(Thread.interrupted());
  }

  @Test
  void blockedCancellationCallbackDoesNotStopRenewals() {
    queue.enqueueBatch(List.of(NewMessage.of("a"), NewMessage.of("b")));
    var claims = queue.claim(2, WAIT);
    var blocked = new CompletableFuture<Void>();
    claims
        .get(0)
        .onCancel()
        .thenRun(
            () -> {
              blocked.complete(null);
              claims.get(1).onCancel().join();
            });
    queue.cancel(claims.get(0).id());
    blocked.join();
    queue.cancel(claims.get(1).id());
    assertEquals(CancelCause.CANCELLED, claims.get(1).onCancel().join());
  }

  @Test
  void settlementIgnoresInterruptAndCancelledContext() throws Exception {
    var sent = queue.enqueue("a");
    var claim = queue.claim(1, WAIT).get(0);
    var context = Context.current().withCancellation();
    context.close();
    Thread.currentThread().interrupt();
    assertEquals(Outcome.COMPLETED, context.call(() -> claim.complete("done")));
    assertTrue(Thread.interrupted());
    assertEquals("done", sent.result(WAIT));
  }

  @Test
  void interruptEndsAWait() {
    var sent = queue.enqueue("a");
    Thread.currentThread().interrupt();
    assertEquals(
        Status.Code.CANCELLED,
        assertThrows(QueueBoxException.class, () -> sent.result(WAIT)).code());
    assertTrue(Thread.interrupted());
  }

  @Test
  void rejectedTaskDoesNotCountAsAnAttempt() {
    var sent = queue.enqueue("a");
    var full = new AtomicBoolean(true);
    worker.executor(
        task -> {
          if (full.getAndSet(false)) {
            throw new RejectedExecutionException();
          }
          new Thread(task, "custom").start();
        });
    worker.handle(queue, job -> Thread.currentThread().getName() + job.attempt()).start();
    assertEquals("custom1", sent.result(WAIT));
  }

  @Test
  void middlewareRunsOutermostFirst() {
    var sent = queue.enqueue("c");
    worker
        .use((job, next) -> "a" + next.call())
        .handle(queue, Job::data)
        .use((job, next) -> "b" + next.call())
        .start();
    assertEquals("abc", sent.result(WAIT));
  }

  @Test
  void middlewareCatchesTheOutcomeOfAFuture() {
    var any = server.client.queue(queue.name(), String.class, Object.class);
    var sent = any.enqueue(NewMessage.of("a").maxAttempts(1));
    worker
        .use(
            (job, next) -> {
              try {
                return next.call();
              } catch (RejectException e) {
                return e.reasonCode();
              }
            })
        .handle(any, job -> CompletableFuture.failedFuture(new RejectException("bounced", "")))
        .start();
    assertEquals("bounced", sent.result(WAIT));
  }

  @Test
  void exceptionWithFailingMethodsFailsOnlyItsMessage() {
    class Broken extends Error {
      private static final long serialVersionUID = 1;

      @Override
      public String getMessage() {
        throw new AssertionError();
      }
    }
    var sent = queue.enqueue(NewMessage.of("a").maxAttempts(1));
    worker
        .consume(
            queue,
            job -> {
              throw new Broken();
            })
        .start();
    var error = assertThrows(QueueBoxException.class, () -> sent.result(WAIT));
    assertEquals(
        Broken.class.getName(),
        error.metadata().get("last_error").lines().findFirst().orElseThrow());
  }

  @Test
  void handlerCanStopItsWorker() {
    var sent = queue.enqueue("a");
    worker
        .handle(
            queue,
            job -> {
              worker.stop();
              return job.cancelCause().toString();
            })
        .run();
    assertEquals("Optional.empty", sent.result(Duration.ZERO));
    assertThrows(IllegalStateException.class, worker::start);
  }

  @Test
  void interruptStopsRunGracefully() {
    var sent = queue.enqueue("a");
    var runner = Thread.currentThread();
    worker
        .handle(
            queue,
            job -> {
              runner.interrupt();
              return "done";
            })
        .run();
    assertTrue(Thread.interrupted());
    assertEquals("done", sent.result(Duration.ZERO));
  }

  @Test
  void closeEndsClaimsAndThreads() throws Exception {
    var before = Thread.getAllStackTraces().keySet();
    var client = server.builder().token(() -> "").connect();
    var own = client.queue(queue.name(), String.class);
    own.enqueue("held");
    var claim = own.claim(1, WAIT).get(0);
    client.worker().handle(own, Job::data).start();
    assertEquals("a", own.enqueue("a").result(WAIT));
    client.close();
    assertEquals(CancelCause.LOST, claim.onCancel().join());
    assertEquals(
        Status.Code.FAILED_PRECONDITION,
        assertThrows(QueueBoxException.class, () -> own.enqueue("b")).code());
    for (Thread thread : Thread.getAllStackTraces().keySet()) {
      if (thread.getName().matches("queuebox-(?!callback).*") && !before.contains(thread)) {
        thread.join(WAIT.toMillis());
        assertFalse(thread.isAlive(), thread.getName());
      }
    }
  }

  @Test
  void tokenSourceIsCalledForEachRequest() {
    var token = new AtomicReference<>("valid");
    try (var client = server.builder().token(token::get).connect()) {
      var own = client.queue(queue.name(), String.class);
      own.enqueue("a");
      token.set("secret\nvalue");
      var error = assertThrows(QueueBoxException.class, () -> own.enqueue("b"));
      assertEquals(Status.Code.UNAUTHENTICATED, error.code());
      assertFalse(error.getMessage().contains("secret"));
    }
  }

  @Test
  void metadataAndKeyReachTheServer() {
    queue.enqueue(NewMessage.of("private").metadata("k", "v").idempotencyKey("key"));
    var claim = queue.claim(1, WAIT).get(0);
    assertEquals(Map.of("k", "v"), claim.metadata());
    assertEquals(
        "message %s (queue %s, attempt 1)".formatted(claim.id(), queue.name()), claim.toString());
    assertEquals(MessageState.PROCESSING, queue.cancelByKey("key"));
    assertEquals(Outcome.CANCELLED, claim.release());
  }

  @Test
  void handlerCanCloseItsClient() {
    var sent = queue.enqueue("a");
    var client = server.builder().connect();
    client.worker().consume(client.queue(queue.name(), String.class), job -> client.close()).run();
    assertEquals(MessageState.COMPLETED, sent.cancel());
    while (!client.transport.closed()) {
      Threads.sleep(10);
    }
  }

  @Test
  void stopReleasesJobsThatABlockedExecutorHasNotAccepted() {
    queue.enqueueBatch(List.of(NewMessage.of("a"), NewMessage.of("b")));
    var finish = new CompletableFuture<Void>();
    worker.executor(Runnable::run).stopTimeout(Duration.ofMillis(1));
    worker
        .consume(
            queue,
            2,
            job -> {
              worker.stop();
              finish.join();
            })
        .run();
    assertEquals(1, queue.claim(1, WAIT).get(0).attempt());
    assertEquals(1, queue.claim(1, WAIT).get(0).attempt());
    finish.complete(null);
  }

  @Test
  void returnedFutureDecidesTheOutcome() {
    var untyped = server.client.queue(queue.name(), String.class);
    worker
        .handle(
            untyped,
            job ->
                CompletableFuture.supplyAsync(
                    () -> {
                      if (job.data().isEmpty()) {
                        throw new RejectException("empty", "");
                      }
                      return job.data();
                    }))
        .start();
    var error = assertThrows(QueueBoxException.class, () -> untyped.enqueue("").result(WAIT));
    assertEquals("empty", error.metadata().get("reason_code"));
    assertEquals("a", untyped.enqueue("a").result(WAIT));
  }

  @Test
  void codecErrorFailsOnlyItsClaim() {
    var codec =
        new Codec<byte[]>() {
          @Override
          public byte[] encode(byte[] value) {
            return value;
          }

          @Override
          public byte[] decode(byte[] bytes) {
            if (bytes.length == 0) {
              throw new NoClassDefFoundError();
            }
            return bytes;
          }
        };
    var raw = server.client.queue(queue.name(), codec, codec);
    var bad = raw.enqueue(NewMessage.of(new byte[0]).maxAttempts(1));
    raw.enqueue(new byte[1]);
    assertEquals(1, raw.claim(2, WAIT).size());
    assertEquals(MessageState.DEAD, bad.cancel());
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void failingSpanProcessorDoesNotAffectMessages(boolean atStart) {
    var processor =
        new SpanProcessor() {
          @Override
          public boolean isStartRequired() {
            return atStart;
          }

          @Override
          public void onStart(io.opentelemetry.context.Context parent, ReadWriteSpan span) {
            throw new IllegalStateException();
          }

          @Override
          public boolean isEndRequired() {
            return true;
          }

          @Override
          public void onEnd(ReadableSpan span) {
            throw new IllegalStateException();
          }
        };
    var provider = SdkTracerProvider.builder().addSpanProcessor(processor).build();
    try (var sdk = OpenTelemetrySdk.builder().setTracerProvider(provider).build();
        var client = server.builder().openTelemetry(sdk).connect()) {
      var traced = client.queue(queue.name(), String.class);
      client.worker().handle(traced, Job::data).start();
      assertEquals("a", traced.enqueue("a").result(WAIT));
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void delayedClaimStartsOnlyIfTheServerRenewsIt(boolean stillHeld) {
    queue.enqueue("a");
    var claim = queue.claim(1, WAIT).get(0);
    server.client.renewer.remove(claim.lease);
    if (!stillHeld) {
      claim.complete();
    }
    var claimed =
        ClaimedMessage.newBuilder()
            .setMessage(claim.lease.message)
            .setClaimToken(claim.lease.token)
            .setLeaseRemainingMs(30_000);
    var delayed = new Lease(server.client, claimed.build(), Threads.now() - 60_000);
    server.client.renewer.add(List.of(delayed));
    assertEquals(stillHeld, delayed.confirm());
    assertEquals(stillHeld, delayed.held());
  }

  @Test
  void taskCannotBeCountedOrPaused() {
    var task = queue.task("welcome", String.class);
    ArgumentsTest.assertInvalid("task", task::stats);
    ArgumentsTest.assertInvalid("task", task::pause);
    ArgumentsTest.assertInvalid("task", task::resume);
  }

  @Test
  void tasksHaveTheirOwnTypesAndTheWildcardHandlesTheRest() {
    var square = queue.task("square", Integer.class, Integer.class);
    worker.handle(square, 2, job -> job.data() * job.data()).handle(queue, job -> "plain");
    var any = queue.task("*", String.class);
    worker.handle(any, Job::task);
    ArgumentsTest.assertInvalid("task", () -> any.enqueue("a"));
    ArgumentsTest.assertInvalid("task", () -> worker.handle(square, Job::data));
    ArgumentsTest.assertInvalid("concurrency", () -> worker.concurrency(queue, 3));
    ArgumentsTest.assertInvalid("prefetch", () -> worker.prefetch(queue, -1));
    worker.prefetch(square, 0);
    ArgumentsTest.assertInvalid("prefetch", () -> worker.prefetch(queue, 1));
    worker.start();
    assertEquals(9, square.enqueue(3).result(WAIT));
    assertEquals("other", queue.task("other", String.class).enqueue("a").result(WAIT));
  }

  @Test
  void unknownTaskIsKeptForAnotherWorker() {
    var unknown = queue.task("new", String.class).enqueue(NewMessage.of("a").maxAttempts(1));
    var known = queue.task("old", Integer.class);
    worker.handle(known, Job::data).handle(queue, Job::data).start();
    assertEquals(1, known.enqueue(1).result(WAIT));
    worker.stop();
    assertEquals(MessageState.PENDING, unknown.state().state());
    assertTrue(unknown.state().lastError().contains("no handler for task \"new\""));
  }

  @Test
  void workerDeclaresItsQueueAndReportsItsStatus() {
    assertEquals(WorkerStatus.State.STARTING, worker.status().state());
    var declared = queue.withSettings(new QueueSettings().maxAttempts(3));
    worker.handle(declared, job -> job.maxAttempts() + " " + worker.status().running()).start();
    while (!worker.status().healthy()) {
      Threads.sleep(10);
    }
    var sent = queue.enqueue("a");
    assertEquals("3 1", sent.result(WAIT));
    assertEquals(
        new Declaration(false, List.of(new Declaration.Difference("max_attempts", "4", "3"))),
        queue.declare(new QueueSettings().maxAttempts(4)));
    worker.stop();
    assertEquals(WorkerStatus.State.STOPPED, worker.status().state());
  }

  @Test
  void invalidDeclarationFailsTheWorker() {
    var reported = new ArrayList<QueueBoxException>();
    var failing = server.client.worker().onFailure(reported::add);
    failing.handle(queue.withSettings(new QueueSettings().jitter(2)), Job::data);
    var error = assertThrows(QueueBoxException.class, failing::run);
    assertTrue(error.getMessage().contains(queue.name()), error.getMessage());
    assertEquals(WorkerStatus.State.FAILED, failing.status().state());
    assertEquals(List.of(failing.status().error()), reported);
  }

  @Test
  void workerWithoutAServerIsDisconnected() {
    try (var client = QueueBox.connect("127.0.0.1:1")) {
      var offline = client.worker().handle(client.queue("q", String.class), Job::data).start();
      while (offline.status().state() == WorkerStatus.State.STARTING) {
        Threads.sleep(10);
      }
      assertEquals(WorkerStatus.State.DISCONNECTED, offline.status().state());
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"unencodable", "large"})
  void resultThatCannotBeStoredIsDropped(String kind) {
    var untyped = server.client.queue(queue.name(), Object.class);
    var next = server.newQueue();
    var sent = untyped.enqueue(kind);
    worker
        .handle(
            untyped,
            job -> {
              job.followUp(next, "kept");
              return kind.equals("large") ? "x".repeat(1 << 20) : new Object();
            })
        .start();
    assertEquals(
        "RESULT_DROPPED", assertThrows(QueueBoxException.class, () -> sent.result(WAIT)).reason());
    assertEquals(MessageState.COMPLETED, sent.state().state());
    assertEquals("kept", next.claim(1, WAIT).get(0).data());
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void followUpThatCannotBeStoredDeadLettersTheMessage(boolean large) {
    var untyped = server.client.queue(queue.name(), Object.class);
    var sent = untyped.enqueue("a");
    Object data = large ? "x".repeat(1 << 20) : Double.NaN;
    worker.consume(untyped, job -> job.followUp(untyped, data)).start();
    assertThrows(QueueBoxException.class, () -> sent.result(WAIT));
    assertEquals("invalid_follow_up", sent.state().reasonCode());
  }

  @Test
  void taskTimesOutAndItsWorkerIsStuckUntilItReturns() throws InterruptedException {
    var task = queue.task("hang", String.class);
    var sent = task.enqueue(NewMessage.of("a").maxAttempts(1));
    var finish = new CompletableFuture<Void>();
    var changes = new LinkedBlockingQueue<Boolean>();
    worker
        .consume(task, job -> finish.join())
        .handlerTimeout(task, Duration.ofMillis(1))
        .stopTimeout(Duration.ofMillis(1))
        .onStuck(changes::add)
        .start();
    assertTrue(changes.take());
    assertEquals(WorkerStatus.State.STUCK, worker.status().state());
    assertTrue(worker.status().error().getMessage().contains(sent.id()));
    finish.complete(null);
    assertFalse(changes.take());
    assertTrue(worker.status().healthy());
  }

  @Test
  void workerIsStuckIfItsExecutorHasNoOtherThread() throws InterruptedException {
    var pool = Executors.newSingleThreadExecutor();
    try {
      assertStuckWithFreeSlots(pool, 2);
    } finally {
      pool.shutdown();
    }
  }

  @Test
  void workerIsStuckIfItsExecutorRejectsOtherJobs() throws InterruptedException {
    var pool = new ThreadPoolExecutor(0, 1, 1, TimeUnit.SECONDS, new SynchronousQueue<>());
    assertStuckWithFreeSlots(pool, 2);
  }

  @Test
  void workerIsStuckIfAHandlerHoldsTheThreadThatClaims() throws InterruptedException {
    assertStuckWithFreeSlots(Runnable::run, 1);
  }

  private void assertStuckWithFreeSlots(Executor executor, int messages)
      throws InterruptedException {
    for (int i = 0; i < messages; i++) {
      queue.enqueue(NewMessage.of("a").maxAttempts(1));
    }
    var finish = new CompletableFuture<String>();
    var changes = new LinkedBlockingQueue<Boolean>();
    worker
        .consume(queue, job -> finish.join())
        .concurrency(queue, 4)
        .executor(executor)
        .handlerTimeout(Duration.ofMillis(1))
        .stopTimeout(Duration.ofMillis(1))
        .onStuck(changes::add)
        .start();
    try {
      assertEquals(true, changes.poll(WAIT.toMillis(), TimeUnit.MILLISECONDS));
    } finally {
      finish.complete("");
    }
    assertFalse(changes.take());
  }

  /** Each executor has no room for a job while the handler that freed its slot is returning. */
  @ParameterizedTest
  @ValueSource(strings = {"rejects", "blocks", "runs on the caller"})
  void prefetchesWithAnExecutorThatHasNoSpareThread(String whenFull) {
    var pool = new ThreadPoolExecutor(2, 2, 0, TimeUnit.SECONDS, new SynchronousQueue<>());
    if (whenFull.equals("blocks")) {
      pool.setRejectedExecutionHandler(
          (job, full) -> Uninterruptibles.putUninterruptibly(full.getQueue(), job));
    } else if (whenFull.equals("runs on the caller")) {
      pool.setRejectedExecutionHandler(new ThreadPoolExecutor.CallerRunsPolicy());
    }
    var sent = queue.enqueueBatch(Collections.nCopies(300, NewMessage.of("a")));
    var running = new AtomicInteger();

    worker
        .executor(pool)
        .prefetch(queue, 50)
        .handle(
            queue,
            2,
            job -> {
              int together = running.incrementAndGet();
              Thread.sleep(1);
              running.decrementAndGet();
              return "attempt " + job.attempt() + (together > 2 ? ", beyond the limit" : "");
            })
        .start();
    try {
      sent.forEach(message -> assertEquals("attempt 1", message.result(WAIT)));
    } finally {
      worker.stop();
      pool.shutdown();
    }
  }

  @Test
  void tasksCannotHaveDifferentSettings() {
    var first = queue.withSettings(new QueueSettings().maxAttempts(1)).task("a", String.class);
    var second = queue.withSettings(new QueueSettings().maxAttempts(2)).task("b", String.class);
    worker.handle(first, Job::data);
    ArgumentsTest.assertInvalid("settings", () -> worker.handle(second, Job::data));
  }

  @Test
  void producerDeclaresItsSettings() {
    try (var client = server.builder().connect()) {
      var settings = new QueueSettings().maxAttempts(3);
      client.queue(queue.name(), String.class).withSettings(settings).enqueue("a");
    }
    assertEquals(3, queue.claim(1, WAIT).get(0).maxAttempts());
  }

  @ParameterizedTest
  @CsvSource({"0, 1", "1, 1", "999999, 1", "2000000, 2"})
  void snoozeAlwaysHasADelay(long nanos, long delayMs) {
    var snooze = new SnoozeException(Duration.ofNanos(nanos));
    assertEquals(new Settlement.Release(delayMs), Settlement.forFailure(snooze));
  }

  @Test
  void errorTextHasEachCauseOnceAndTheRootFrames() {
    var root = new IllegalStateException("root");
    var outer = new RuntimeException("outer", root);
    root.initCause(outer);
    outer.addSuppressed(new Error("other"));
    var lines = ((Settlement.Retry) Settlement.forFailure(outer)).error().lines().toList();
    assertEquals(
        List.of(
            outer.toString(),
            "caused by: " + root,
            "caused by: java.lang.Error: other",
            "  at " + root.getStackTrace()[0]),
        lines.subList(0, 4));
  }
}

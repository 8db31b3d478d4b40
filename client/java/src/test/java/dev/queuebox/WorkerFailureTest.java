package dev.queuebox;

import static dev.queuebox.TestServer.WAIT;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.MethodDescriptor;
import java.io.PrintStream;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** An error in any thread that a worker needs fails the worker, even if it cannot be logged. */
class WorkerFailureTest implements ClientInterceptor {
  @AutoClose static TestServer server;

  private final Error fault = new OutOfMemoryError("simulated");
  private final PrintStream stderr = System.err;
  private volatile String failingMethod = "";

  @AutoClose private QueueBox client;
  private JobQueue<String, String> queue;
  private Worker worker;

  @BeforeAll
  static void startServer(@TempDir Path directory) throws Exception {
    server = TestServer.sqlite(directory);
  }

  @BeforeEach
  void connect() {
    var builder = server.builder();
    builder.interceptors = List.of(this);
    client = builder.connect();
    queue = client.queue(server.newQueue().name(), String.class, String.class);
    queue.enqueue("a");
    worker = client.worker().stopTimeout(Duration.ofMillis(100));
  }

  @AfterEach
  void restoreLog() {
    System.setErr(stderr);
  }

  @Test
  void errorWhileClaiming() throws Exception {
    worker.consume(queue, job -> failingMethod = "Claim");
    assertFails();
  }

  @Test
  void errorWhileRenewing() throws Exception {
    failingMethod = "Heartbeat";
    worker.consume(queue, job -> job.onCancel().join());
    assertFails();
  }

  @Test
  void errorWhileSettling() throws Exception {
    failingMethod = "BatchSettle";
    worker.handle(queue, Job::data);
    assertFails();
  }

  @Test
  void errorWhileStartingAPrefetchedJob() throws Exception {
    worker.prefetch(queue, 1).handle(queue, Job::data);
    worker.executor(
        job -> {
          throw fault;
        });
    assertFails("the executor rejected");
  }

  @Test
  void errorAfterTheHandlerHasReturned() throws Exception {
    worker.consume(
        queue,
        job -> {
          throw new RejectException("code", "text");
        });
    assertFails("dead-lettering");
  }

  @Test
  void errorWhileEnforcingATimeout() throws Exception {
    worker.handlerTimeout(Duration.ofMillis(1)).consume(queue, job -> job.onCancel().join());
    assertFails("handler timed out");
  }

  /** Runs the worker with a log that throws for the given texts, and for the failure itself. */
  private void assertFails(String... texts) throws Exception {
    System.setErr(
        new PrintStream(stderr) {
          @Override
          public void println(String line) {
            if (line.contains("permanent error") || Stream.of(texts).anyMatch(line::contains)) {
              throw fault;
            }
            super.println(line);
          }
        });
    var reported = new CompletableFuture<QueueBoxException>();
    worker.onFailure(reported::complete);

    var error =
        assertTimeoutPreemptively(WAIT, () -> assertThrows(QueueBoxException.class, worker::run));

    assertSame(fault, error.getCause());
    assertEquals(WorkerStatus.State.FAILED, worker.status().state());
    assertSame(worker.status().error(), reported.get(WAIT.toMillis(), MILLISECONDS));
  }

  @Override
  public <Q, A> ClientCall<Q, A> interceptCall(
      MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
    if (failingMethod.equals(method.getBareMethodName())) {
      throw fault;
    }
    return next.newCall(method, options);
  }
}

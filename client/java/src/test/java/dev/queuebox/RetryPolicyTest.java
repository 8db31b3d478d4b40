package dev.queuebox;

import static dev.queuebox.ArgumentsTest.assertInvalid;
import static dev.queuebox.TestServer.WAIT;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.queuebox.v1.ClaimResponse;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongSupplier;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

// Rules: K21
class RetryPolicyTest {
  @AutoClose static TestServer server;

  private final JobQueue<String, String> queue = server.newQueue();
  @AutoClose private final Worker worker = server.client.worker();
  @AutoClose private final QueueBoxTester tester = new QueueBoxTester();

  @BeforeAll
  static void startServer(@TempDir Path directory) throws Exception {
    server = TestServer.sqlite(directory);
  }

  @Test
  void refusesInvalidValues() {
    Duration second = Duration.ofSeconds(1);
    assertInvalid("max_attempts", () -> new RetryPolicy().maxAttempts(0));
    assertInvalid("min_backoff_ms", () -> new RetryPolicy().minBackoff(second.negated()));
    assertInvalid("max_backoff_ms", () -> new RetryPolicy().maxBackoff(Duration.ofDays(3651)));
    assertInvalid("policy", () -> worker.retryPolicy(queue, null));

    var policy = new RetryPolicy().maxBackoff(second);
    assertInvalid("max_backoff_ms", () -> worker.retryPolicy(queue, policy));
    assertInvalid("max_backoff_ms", () -> tester.retryPolicy(policy));
    policy.minBackoff(second.plusMillis(1));
    assertInvalid("max_backoff_ms", () -> worker.retryPolicy(queue, policy));
  }

  @Test
  void refusesAPolicyWithoutItsHandler() {
    worker
        .handle(queue, Job::data)
        .retryPolicy(queue.task("typo", String.class), new RetryPolicy());
    assertInvalid("policy", worker::start);
  }

  @ParameterizedTest
  @CsvSource({
    "1000, , 3, 4000",
    "1000, , 65, 3600000",
    "1000, , 2147483647, 3600000",
    "1, 315360000000, 2147483647, 315360000000",
    "0, , 2147483647, 0",
    "0, 0, 1, 0"
  })
  void backoffStaysWithinItsBounds(long minMs, Long maxMs, int attempt, long expected) {
    var policy = new RetryPolicy().minBackoff(Duration.ofMillis(minMs));
    var retries = new Retries(maxMs == null ? policy : policy.maxBackoff(Duration.ofMillis(maxMs)));

    var delays =
        LongStream.generate(() -> retries.backoffMs(attempt)).limit(1000).summaryStatistics();
    assertTrue(
        delays.getMin() >= expected * 8 / 10 && delays.getMin() <= expected * 9 / 10,
        delays.toString());
    assertTrue(delays.getMax() <= expected, delays.toString());
  }

  @Test
  void workerCopiesThePolicyAndRetriesAtOnceWithoutABackoff() {
    queue.declare(
        new QueueSettings().minBackoff(Duration.ofHours(1)).maxBackoff(Duration.ofHours(1)));
    var policy = new RetryPolicy().maxAttempts(2).minBackoff(Duration.ZERO);
    worker.retryPolicy(queue, policy).handle(queue, RetryPolicyTest::fail);
    policy.maxAttempts(1).minBackoff(Duration.ofHours(1));
    worker.start();

    var sent = queue.enqueue("a");
    assertEquals(
        "MESSAGE_DEAD", assertThrows(QueueBoxException.class, () -> sent.result(WAIT)).reason());
    assertEquals(2, sent.state().attempt());
    assertEquals("attempts_exhausted", sent.state().reasonCode());
  }

  @Test
  void testerAppliesThePolicy() {
    tester.retryPolicy(new RetryPolicy().maxAttempts(2));
    assertEquals("2", tester.run(queue, "a", job -> "" + job.maxAttempts()).result());
    assertEquals(Outcome.RETRIED, tester.run(queue, "a", RetryPolicyTest::fail).outcome());
    assertEquals(Outcome.DEAD, tester.attempt(2).run(queue, "a", RetryPolicyTest::fail).outcome());
    assertEquals(
        Outcome.RETRIED, tester.retryPolicy(null).run(queue, "a", RetryPolicyTest::fail).outcome());
  }

  @ParameterizedTest
  @CsvSource({"TIMEOUT, DEAD", "CANCELLED, RETRIED", "SHUTDOWN, RELEASED"})
  void onlyATimeoutLeavesThePolicyInForce(CancelCause cause, Outcome expected) {
    tester.retryPolicy(new RetryPolicy().maxAttempts(1)).cancel(cause);
    assertEquals(expected, tester.run(queue, "a", RetryPolicyTest::fail).outcome());
  }

  // Rules: K19
  @Test
  void crashIsolationUsesTheLimitOfTheMessage() throws Exception {
    var builder = server.builder();
    builder.interceptors = List.of(new ThirdAttempt());
    try (var client = builder.connect()) {
      var now = new AtomicLong();
      var clock = Isolation.class.getDeclaredField("clock");
      clock.setAccessible(true);
      clock.set(client.isolation, (LongSupplier) now::get);

      // On its last attempt, a suspect would keep its place for as long as it runs.
      Handler<String, String> handler =
          job -> {
            boolean before = client.isolation.occupied();
            now.addAndGet(Duration.ofHours(1).toMillis());
            return job.maxAttempts() + " " + before + " " + client.isolation.occupied();
          };
      client
          .worker()
          .handle(queue, handler)
          .retryPolicy(queue, new RetryPolicy().maxAttempts(3))
          .start();
      assertEquals("3 true false", queue.enqueue("a").result(WAIT));
    }
  }

  private static String fail(Job<String> job) throws IOException {
    throw new IOException("failed");
  }

  /** Makes every claimed message look as if it had crashed two workers. */
  private static final class ThirdAttempt implements ClientInterceptor {
    @Override
    public <Q, A> ClientCall<Q, A> interceptCall(
        MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
      return new SimpleForwardingClientCall<>(next.newCall(method, options)) {
        @Override
        public void start(Listener<A> listener, Metadata headers) {
          super.start(
              new SimpleForwardingClientCallListener<>(listener) {
                @Override
                @SuppressWarnings("unchecked")
                public void onMessage(A response) {
                  super.onMessage(response instanceof ClaimResponse c ? (A) rewrite(c) : response);
                }
              },
              headers);
        }
      };
    }

    private static ClaimResponse rewrite(ClaimResponse response) {
      var changed = response.toBuilder();
      changed.getMessagesBuilderList().forEach(m -> m.getMessageBuilder().setAttempt(3));
      return changed.build();
    }
  }
}

package dev.queuebox;

import static dev.queuebox.TestServer.WAIT;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.queuebox.v1.BatchEnqueueResponse;
import dev.queuebox.v1.BatchSettleResponse;
import dev.queuebox.v1.CancelResponse;
import dev.queuebox.v1.ClaimResponse;
import dev.queuebox.v1.ClaimedMessage;
import dev.queuebox.v1.EnqueueResponse;
import dev.queuebox.v1.SettleResult;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Replaces responses of a real server with those of a proxy or a faulty server. */
class FaultsTest implements ClientInterceptor {
  @AutoClose static TestServer server;

  /** The status or message that replaces the next response, by method name. */
  private final Map<String, Object> faults = new ConcurrentHashMap<>();

  @AutoClose private QueueBox client;
  private JobQueue<String, String> queue;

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
  }

  @ParameterizedTest
  @EnumSource(names = {"UNIMPLEMENTED", "RESOURCE_EXHAUSTED"})
  void workerOutlivesAProxyError(Status.Code code) {
    faults.put("Claim", code.toStatus());
    var sent = queue.enqueue("a");
    var worker = client.worker();
    worker.consume(queue, job -> worker.stop()).run();
    assertEquals(MessageState.COMPLETED, sent.cancel());
  }

  @ParameterizedTest
  @EnumSource(names = {"UNIMPLEMENTED", "RESOURCE_EXHAUSTED", "OK"})
  void settlementIsRepeatedAfterAStatusWithoutAResponse(Status.Code code) {
    faults.put("BatchSettle", code.toStatus());
    assertEquals(Outcome.COMPLETED, claim().complete());
  }

  @Test
  void settlementIsRepeatedAfterAResultWithoutAnOutcome() {
    faults.put(
        "BatchSettle",
        BatchSettleResponse.newBuilder().addResults(SettleResult.getDefaultInstance()).build());
    assertEquals(Outcome.COMPLETED, claim().complete());
  }

  @Test
  void rejectionAfterATimeoutKeepsTheClaim() {
    faults.put("BatchSettle", Status.DEADLINE_EXCEEDED);
    var claim = claim();
    ArgumentsTest.assertInvalid("result", () -> claim.complete("x".repeat(1 << 20)));
    assertEquals(Outcome.RELEASED, claim.release());
  }

  @Test
  void shortBatchResponseIsAnError() {
    faults.put("BatchEnqueue", BatchEnqueueResponse.getDefaultInstance());
    var batch = List.of(NewMessage.of("a"));
    assertTrue(
        assertThrows(QueueBoxException.class, () -> queue.enqueueBatch(batch)).outcomeUnknown());
  }

  @Test
  void unknownStateIsAnError() {
    faults.put("Cancel", CancelResponse.getDefaultInstance());
    assertThrows(QueueBoxException.class, queue.enqueue("a")::cancel);
  }

  @Test
  void missingMessageIdIsAnError() {
    faults.put("Enqueue", EnqueueResponse.getDefaultInstance());
    assertThrows(QueueBoxException.class, () -> queue.enqueue("a"));
  }

  @Test
  void surplusClaimIsAnError() {
    var message = ClaimedMessage.getDefaultInstance();
    faults.put(
        "Claim", ClaimResponse.newBuilder().addMessages(message).addMessages(message).build());
    assertThrows(QueueBoxException.class, this::claim);
  }

  @Test
  void requestOverTheGrpcLimitNamesItsField() {
    String large = "x".repeat(18 << 20);
    ArgumentsTest.assertInvalid(
        "requests", () -> queue.enqueueBatch(List.of(NewMessage.of(large))));
    var claim = claim();
    ArgumentsTest.assertInvalid("result", () -> claim.complete(large));
    claim.followUp(queue, large);
    ArgumentsTest.assertInvalid("follow_ups", claim::complete);
  }

  @Test
  void timeoutOfARetryDoesNotHideTheEarlierError() {
    var next = new AtomicReference<>(Status.UNAVAILABLE.withDescription("first error"));
    var builder = server.builder().deadline(Duration.ofSeconds(2));
    builder.interceptors =
        List.of(
            new ClientInterceptor() {
              @Override
              public <Q, A> ClientCall<Q, A> interceptCall(
                  MethodDescriptor<Q, A> method, CallOptions options, Channel channel) {
                throw next.getAndSet(Status.DEADLINE_EXCEEDED).asRuntimeException();
              }
            });
    try (var failing = builder.connect()) {
      var target = failing.queue("q", String.class, String.class);
      String message =
          assertThrows(QueueBoxException.class, () -> target.enqueue("a")).getMessage();
      assertTrue(message.endsWith("first error"), message);
    }
  }

  @Test
  void enqueueWithoutAKeyIsRepeatedAndStoredOnce() {
    faults.put("Enqueue", Status.UNAVAILABLE);
    assertFalse(queue.enqueue("a").duplicate());
    var claims = queue.claim(10, WAIT);
    assertEquals(1, claims.size());
    assertTrue(claims.get(0).idempotencyKey().matches("auto-[0-9a-f]{30}"));
  }

  private Claim<String, String> claim() {
    queue.enqueue("a");
    return queue.claim(1, WAIT).get(0);
  }

  @Override
  public <Q, A> ClientCall<Q, A> interceptCall(
      MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
    var call = next.newCall(method, options);
    Object fault = faults.remove(method.getBareMethodName());
    if (fault == null) {
      return call;
    }
    return new SimpleForwardingClientCall<>(call) {
      @Override
      public void start(Listener<A> listener, Metadata headers) {
        super.start(
            new Listener<>() {
              @Override
              @SuppressWarnings("unchecked")
              public void onClose(Status original, Metadata trailers) {
                if (fault instanceof Status status) {
                  listener.onClose(status, new Metadata());
                } else {
                  listener.onMessage((A) fault);
                  listener.onClose(Status.OK, new Metadata());
                }
              }
            },
            headers);
      }
    };
  }
}

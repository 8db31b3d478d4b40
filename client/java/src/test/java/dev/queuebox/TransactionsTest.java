package dev.queuebox;

import static dev.queuebox.TestServer.WAIT;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.common.base.Throwables;
import com.google.common.net.InetAddresses;
import dev.queuebox.v1.AdminServiceGrpc;
import dev.queuebox.v1.ClaimedMessage;
import dev.queuebox.v1.GetMessageRequest;
import dev.queuebox.v1.Message;
import io.grpc.Status;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.sdk.testing.junit5.OpenTelemetryExtension;
import java.net.InetSocketAddress;
import java.nio.channels.ServerSocketChannel;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.AfterParameterizedClassInvocation;
import org.junit.jupiter.params.BeforeParameterizedClassInvocation;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;

@ParameterizedClass
@EnumSource(TestDatabase.Driver.class)
class TransactionsTest {
  private static TestDatabase database;
  private static TestServer server;

  private final TestDatabase.Driver driver;
  private final JobQueue<String, String> queue = server.newQueue();
  @AutoClose private Connection connection;
  private Claim<String, String> claim;

  TransactionsTest(TestDatabase.Driver driver) {
    this.driver = driver;
  }

  @BeforeParameterizedClassInvocation
  static void startServer(TestDatabase.Driver driver, @TempDir Path directory) throws Exception {
    database = new TestDatabase(driver);
    server = new TestServer(directory, database.storage());
    try (var connection = database.begin()) {
      execute(connection, "CREATE TABLE orders (name varchar(100))");
      connection.commit();
    }
  }

  @AfterParameterizedClassInvocation
  static void stopServer() throws SQLException {
    // This also runs if the engine is missing and nothing was started.
    if (server != null) {
      server.close();
      server = null;
      database.close();
    }
  }

  @BeforeEach
  void begin() throws SQLException {
    queue.enqueue("a");
    claim = queue.claim(1, WAIT).get(0);
    connection = database.begin();
  }

  private static void execute(Connection connection, String sql) throws SQLException {
    try (var statement = connection.createStatement()) {
      statement.execute(sql);
    }
  }

  private static Message read(JobQueue<?, ?> queue, String reference) {
    var request = GetMessageRequest.newBuilder().setQueue(queue.name());
    request.setIdempotencyKey(reference).setIncludePayload(true);
    return server
        .client
        .transport
        .callWithRetries(AdminServiceGrpc.getGetMessageMethod(), request.build(), true)
        .getMessage();
  }

  @Test
  void commitsToANewQueueInAnotherSchemaWithoutAServer(@TempDir Path directory) throws Exception {
    try (var other = new TestDatabase(driver);
        var listener = ServerSocketChannel.open()) {
      listener.bind(new InetSocketAddress(InetAddresses.forString("127.0.0.1"), 0));
      listener.configureBlocking(false);
      // On MySQL, the connection stays in the application's database.
      boolean postgres = driver == TestDatabase.Driver.POSTGRESQL;
      String storage = postgres ? database.storage() + "&schema=" + other.name : other.storage();
      TestServer.migrate(directory, storage);
      String address = "127.0.0.1:" + listener.socket().getLocalPort();
      String reference;
      try (var client = QueueBox.builder().address(address).schema(other.name).connect()) {
        reference = client.queue("new", String.class).enqueueIn(connection, "b");
        connection.commit();
      }
      assertNull(listener.accept(), "the client connected to the server");
      try (var late = new TestServer(directory, storage)) {
        var claims = late.client.queue("new", String.class).claim(10, WAIT);
        assertEquals(List.of("b"), claims.stream().map(Job::data).toList());
        assertEquals(reference, claims.get(0).idempotencyKey());
      }
    }
  }

  @Test
  void anUnmigratedDatabaseNamesTheRemedy() throws Exception {
    try (var empty = new TestDatabase(driver);
        var other = empty.begin()) {
      var error = assertThrows(SQLException.class, () -> queue.enqueueIn(other, "b"));
      assertTrue(error.getMessage().contains("queuebox-server migrate"), error.getMessage());
    }
  }

  @Test
  void referenceFindsOnlyACommittedMessage() throws SQLException {
    String rolledBack = queue.enqueueIn(connection, "rolled back");
    connection.rollback();
    String cancelled = queue.enqueueIn(connection, "cancelled");
    String awaited = queue.enqueueIn(connection, "awaited");
    connection.commit();
    assertTrue(awaited.matches("tx-[0-9a-f]{30}"), awaited);
    assertEquals(MessageState.CANCELLED, queue.cancelByKey(cancelled));
    var next = queue.claim(1, WAIT).get(0);
    next.complete(next.data());
    assertEquals("awaited", queue.resultByKey(awaited, WAIT));
    assertEquals(
        "MESSAGE_NOT_FOUND",
        assertThrows(QueueBoxException.class, () -> queue.cancelByKey(rolledBack)).reason());
  }

  @Test
  void referenceOfADuplicateFindsTheOriginal() throws SQLException {
    var message = NewMessage.of("b").idempotencyKey("key").attribute("k", "v");
    var original = queue.enqueue(message);
    String reference = queue.enqueueIn(connection, message);
    connection.commit();
    assertEquals(original.id(), read(queue, reference).getMessageId());
  }

  @Test
  void bytesAreStoredUnchanged() throws SQLException {
    var bytes = server.client.queue(queue.name(), Codec.bytes(), Codec.bytes());
    for (byte[] payload : List.of(new byte[0], new byte[] {0, -1, '\'', '\\', -61, '?'})) {
      String reference = bytes.enqueueIn(connection, payload);
      connection.commit();
      assertArrayEquals(payload, read(queue, reference).getPayload().toByteArray());
    }
  }

  @Test
  void invalidInputNamesTheField() throws SQLException {
    String tooLong = "é".repeat(128);
    var messages =
        Map.of(
            "ordering_key", NewMessage.of("secret").orderingKey(tooLong),
            "idempotency_key", NewMessage.of("secret").idempotencyKey(tooLong),
            "content_type", NewMessage.of("secret").contentType(tooLong),
            "delay_ms", NewMessage.of("secret").delay(WAIT).availableTime(Instant.now()),
            "attributes", NewMessage.of("secret").attribute("k", "v".repeat(70_000)),
            "metadata", NewMessage.of("secret").metadata("k", "v".repeat(5000)));
    for (var entry : messages.entrySet()) {
      var error =
          assertThrows(
              QueueBoxException.class, () -> queue.enqueueIn(connection, entry.getValue()));
      assertEquals(Status.Code.INVALID_ARGUMENT, error.code());
      assertEquals(entry.getKey(), error.field());
      assertFalse(Throwables.getStackTraceAsString(error).contains("secret"));
      connection.rollback();
    }
  }

  @Test
  void lostClaimCommitsNothing() throws SQLException {
    // The SDK has never seen this claim end, so only the database can refuse it.
    var claimed =
        ClaimedMessage.newBuilder()
            .setMessage(claim.lease.message)
            .setClaimToken(claim.lease.token)
            .setLeaseRemainingMs(Arguments.MAX_DURATION.toMillis());
    var stale =
        new Job<>(new Lease(server.client, claimed.build(), Threads.now()), "a", Retries.NONE);
    claim.release();
    execute(connection, "INSERT INTO orders VALUES ('lost')");
    var error =
        assertThrows(QueueBoxException.class, () -> queue.completeIn(connection, stale, null));
    assertEquals("CLAIM_LOST", error.reason());
    assertEquals(Optional.of(CancelCause.LOST), stale.cancelCause());
    assertThrows(
        SQLException.class, () -> execute(connection, "INSERT INTO orders VALUES ('lost')"));
    commitIfAble();
    assertEquals(0, countOrders("lost"));
    // The next transaction can write again.
    execute(connection, "INSERT INTO orders VALUES ('next')");
  }

  @Test
  void refusedEnqueueCommitsAllRowsOrNone() throws SQLException {
    String insert = "INSERT INTO orders VALUES ('half')";
    var message = NewMessage.of("b").orderingKey("k".repeat(300));
    boolean aborts = driver == TestDatabase.Driver.POSTGRESQL;
    execute(connection, insert);
    ArgumentsTest.assertInvalid("ordering_key", () -> queue.enqueueIn(connection, message));
    if (aborts) {
      assertThrows(SQLException.class, () -> execute(connection, insert));
    } else {
      execute(connection, insert);
    }
    commitIfAble();
    assertEquals(aborts ? 0 : 2, countOrders("half"));
  }

  /** Some versions of pgJDBC throw if PostgreSQL turns the commit into a rollback. */
  private void commitIfAble() throws SQLException {
    try {
      connection.commit();
    } catch (SQLException e) {
      connection.rollback();
    }
  }

  private int countOrders(String name) throws SQLException {
    try (var statement = connection.createStatement();
        var rows =
            statement.executeQuery("SELECT count(*) FROM orders WHERE name = '" + name + "'")) {
      rows.next();
      return rows.getInt(1);
    }
  }

  @Test
  @SuppressWarnings("try") // The scope only makes the span current.
  void messagesCarryTheTraceContext() throws SQLException {
    var telemetry = OpenTelemetryExtension.create();
    var parent = telemetry.getOpenTelemetry().getTracer("test").spanBuilder("parent").startSpan();
    try (var client = server.builder().openTelemetry(telemetry.getOpenTelemetry()).connect();
        var scope = parent.makeCurrent()) {
      var traced = client.queue(queue.name(), String.class, String.class);
      claim.followUpMessage(traced, NewMessage.of("next").idempotencyKey("next"));
      traced.completeIn(connection, claim, null);
      String reference = traced.enqueueIn(connection, NewMessage.of("b").metadata("k", "v"));
      connection.commit();
      var send = telemetry.getSpans().get(0);
      assertEquals(parent.getSpanContext(), send.getParentSpanContext());
      assertEquals(
          Map.of("k", "v", "traceparent", traceparent(send.getSpanContext())),
          read(queue, reference).getMetadataMap());
      assertEquals(
          Map.of("traceparent", traceparent(parent.getSpanContext())),
          read(queue, "next").getMetadataMap());
    }
  }

  private static String traceparent(SpanContext span) {
    return String.join(
        "-", "00", span.getTraceId(), span.getSpanId(), span.getTraceFlags().asHex());
  }

  @Test
  void autoCommitEnqueuesButCannotComplete() throws SQLException {
    connection.setAutoCommit(true);
    assertEquals(MessageState.PENDING, queue.stateByKey(queue.enqueueIn(connection, "b")).state());
    ArgumentsTest.assertInvalid("transaction", () -> queue.completeIn(connection, claim, null));
    assertEquals(Outcome.RELEASED, claim.release());
  }

  @Test
  void transactionCanBeRepeatedAfterRollback() throws SQLException {
    claim.followUp(queue, "next");
    queue.completeIn(connection, claim, "first");
    connection.rollback();
    queue.completeIn(connection, claim, "second");
    ArgumentsTest.assertInvalid("follow_ups", () -> claim.followUp(queue, "late"));
    connection.commit();
    assertEquals("second", queue.result(claim.id(), WAIT));
    assertEquals(List.of("next"), queue.claim(10, WAIT).stream().map(Job::data).toList());
  }

  @Test
  void failedFollowUpRollsBackTheCompletion() throws SQLException {
    claim.followUpMessage(queue, NewMessage.of("next").orderingKey("k".repeat(256)));
    ArgumentsTest.assertInvalid("ordering_key", () -> queue.completeIn(connection, claim, null));
    connection.commit();
    assertEquals(Outcome.RELEASED, claim.release());
  }

  @Test
  void returningAfterRollbackFailsTheAttempt() {
    var sent = queue.enqueue(NewMessage.of("b").maxAttempts(1));
    try (var worker = server.client.worker()) {
      worker
          .consume(
              queue,
              job -> {
                queue.completeIn(connection, job, null);
                connection.rollback();
              })
          .start();
      var error = assertThrows(QueueBoxException.class, () -> sent.result(WAIT));
      assertTrue(error.getMessage().contains("rolled back"), error.getMessage());
    }
  }

  @Test
  void enqueueBindsEveryOption() throws SQLException {
    var available = Instant.parse("2100-01-01T00:00:00.123Z");
    var expiry = available.plusSeconds(60);
    queue.enqueueIn(
        connection,
        NewMessage.of("b")
            .idempotencyKey("key")
            .orderingKey("é😀")
            .priority(3)
            .maxAttempts(4)
            .contentType("text/x")
            .attribute("k", "\"é\\😀")
            .availableTime(available)
            .expireTime(expiry));
    connection.commit();
    var m = read(queue, "key");
    assertEquals(
        List.of("é😀", 3, 4, "text/x", Map.of("k", "\"é\\😀"), available, expiry),
        List.of(
            m.getOrderingKey(),
            m.getPriority(),
            m.getMaxAttempts(),
            m.getContentType(),
            m.getAttributesMap(),
            Arguments.instant(m.getAvailableTime()),
            Arguments.instant(m.getExpireTime())));
  }

  @Test
  void committedTransactionRecordsNoFailedSpan() {
    var sent = queue.enqueue("b");
    var telemetry = OpenTelemetryExtension.create();
    try (var client = server.builder().openTelemetry(telemetry.getOpenTelemetry()).connect()) {
      var traced = client.queue(queue.name(), String.class);
      client
          .worker()
          .consume(
              traced,
              job -> {
                traced.completeIn(connection, job, "done");
                connection.commit();
              })
          .start();
      assertEquals("done", sent.result(WAIT));
    }
    assertEquals(
        List.of(StatusCode.UNSET),
        telemetry.getSpans().stream().map(span -> span.getStatus().getStatusCode()).toList());
  }

  @Test
  void rollbackByTheSdkFailsTheAttemptEvenIfTheHandlerReturns() {
    // The database refuses the tester's message ID, so completeIn rolls back.
    try (var tester = new QueueBoxTester()) {
      var offline = tester.client().queue("q", String.class);
      var run =
          tester.run(
              offline,
              "a",
              job ->
                  assertThrows(
                          QueueBoxException.class, () -> offline.completeIn(connection, job, null))
                      .reason());
      assertEquals(Outcome.RETRIED, run.outcome());
    }
  }
}

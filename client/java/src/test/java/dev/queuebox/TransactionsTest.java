package dev.queuebox;

import static dev.queuebox.TestServer.WAIT;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.queuebox.v1.AdminServiceGrpc;
import dev.queuebox.v1.GetMessageRequest;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.sdk.testing.junit5.OpenTelemetryExtension;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class TransactionsTest {
  @AutoClose static TestServer server;

  private final JobQueue<String, String> queue = server.newQueue();
  @AutoClose private Connection connection;
  private Claim<String, String> claim;

  @BeforeAll
  static void startServer(@TempDir Path directory) throws Exception {
    server = TestServer.postgres(directory);
  }

  @BeforeEach
  void begin() throws SQLException {
    queue.enqueue("a");
    claim = queue.claim(1, WAIT).get(0);
    connection = DriverManager.getConnection(server.jdbcUrl());
    connection.setAutoCommit(false);
  }

  @Test
  void autoCommitIsRefused() throws SQLException {
    connection.setAutoCommit(true);
    ArgumentsTest.assertInvalid("transaction", () -> queue.enqueueIn(connection, "b"));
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
    claim.followUpMessage(queue, NewMessage.of("next").metadata("k", "v"));
    ArgumentsTest.assertInvalid("metadata", () -> queue.completeIn(connection, claim, null));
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
    var available = Instant.parse("2100-01-01T00:00:00Z");
    var expiry = available.plusSeconds(60);
    queue.enqueueIn(
        connection,
        NewMessage.of("b")
            .idempotencyKey("key")
            .orderingKey("group")
            .priority(3)
            .maxAttempts(4)
            .contentType("text/x")
            .attribute("k", "\"é")
            .availableTime(available)
            .expireTime(expiry));
    connection.commit();
    // Wait until the server has ingested the message.
    while (assertThrows(QueueBoxException.class, () -> queue.resultByKey("key", Duration.ZERO))
        .reason()
        .equals("MESSAGE_NOT_FOUND")) {
      Threads.sleep(20);
    }
    var request =
        GetMessageRequest.newBuilder()
            .setQueue(queue.name())
            .setIdempotencyKey("key")
            .setIncludePayload(true)
            .build();
    var m =
        server
            .client
            .transport
            .callWithRetries(AdminServiceGrpc.getGetMessageMethod(), request, true)
            .getMessage();
    assertEquals(
        List.of("group", 3, 4, "text/x", Map.of("k", "\"é"), available, expiry),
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
    // The tester cannot fetch the statements, so completeIn rolls back before it runs any SQL.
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

package dev.queuebox;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.queuebox.v1.ClaimedMessage;
import dev.queuebox.v1.Message;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;

/** Checks the calls to SQL Server without one. Each call first reports an update count. */
class SqlServerTest {
  @AutoClose private final QueueBox client = QueueBox.connect("127.0.0.1:1");
  private final JobQueue<String, String> queue = client.queue("q", String.class, String.class);
  private final Connection connection = fake(Connection.class);

  private String product = "Microsoft SQL Server";
  private boolean returnsRow;
  private SQLException failure;

  private String sql;
  private final Map<String, Object> arguments = new HashMap<>();
  private int position;
  private boolean rolledBack;

  private <T> T fake(Class<T> type) {
    return type.cast(
        Proxy.newProxyInstance(
            getClass().getClassLoader(),
            new Class<?>[] {type},
            (proxy, method, args) -> answer(method, args)));
  }

  private Object answer(Method method, Object[] args) throws SQLException {
    switch (method.getName()) {
      case "prepareStatement" -> {
        sql = (String) args[0];
        position = 0;
      }
      case "setNString" -> arguments.put(parameter(args[0]), "N'" + args[1] + "'");
      case "setObject" -> {
        if (args[1] != null) {
          arguments.put(
              parameter(args[0]), args[1] instanceof byte[] b ? new String(b, UTF_8) : args[1]);
        }
      }
      case "getMoreResults" -> {
        position++;
        if (failure != null) {
          throw failure;
        }
      }
      case "rollback" -> rolledBack = true;
      default -> {}
    }
    return switch (method.getName()) {
      case "getMetaData" -> fake(DatabaseMetaData.class);
      case "prepareStatement" -> fake(PreparedStatement.class);
      case "getResultSet" -> fake(ResultSet.class);
      case "getDatabaseProductName" -> product;
      case "getAutoCommit", "execute" -> false;
      case "getUpdateCount" -> position == 0 ? 1 : -1;
      case "getMoreResults" -> position == 1 && sql.contains("settle");
      case "next" -> returnsRow;
      default -> null;
    };
  }

  private String parameter(Object index) {
    var placeholders = Pattern.compile("@(\\w+) = \\?").matcher(sql).results().toList();
    return placeholders.get((Integer) index - 1).group(1);
  }

  private Job<String> job() {
    var message = Message.newBuilder().setMessageId("test").setQueue("q");
    var claimed = ClaimedMessage.newBuilder().setMessage(message).setLeaseRemainingMs(600_000);
    return new Job<>(new Lease(client, claimed.build(), Threads.now()), "a", Retries.NONE);
  }

  @Test
  void enqueueBindsEachOptionToItsParameter() throws SQLException {
    queue.enqueueIn(
        connection,
        NewMessage.of("a")
            .attribute("a", "1")
            .metadata("m", "2")
            .idempotencyKey("key")
            .orderingKey("group")
            .priority(3)
            .availableTime(Instant.ofEpochMilli(4))
            .maxAttempts(5)
            .expireTime(Instant.ofEpochMilli(6)));
    assertTrue(sql.startsWith("EXEC [queuebox].enqueue "), sql);
    assertEquals(
        Map.ofEntries(
            Map.entry("queue", "N'q'"),
            Map.entry("payload", "\"a\""),
            Map.entry("content_type", "N'application/json'"),
            Map.entry("attributes", "N'{\"a\":\"1\"}'"),
            Map.entry("metadata", "N'{\"m\":\"2\"}'"),
            Map.entry("idempotency_key", "N'key'"),
            Map.entry("ordering_key", "N'group'"),
            Map.entry("priority", 3),
            Map.entry("available_time", 4L),
            Map.entry("max_attempts", 5),
            Map.entry("expire_time", 6L)),
        arguments);
  }

  @Test
  void enqueueBindsTheOptionsOfGroupsBatchesAndDebounce() throws SQLException {
    queue.enqueueIn(connection, NewMessage.of("a").groupKey("g").batchKey("b").batchQueue("r"));
    assertEquals("N'g'", arguments.get("group_key"));
    assertEquals("N'b'", arguments.get("batch_key"));
    assertEquals("N'r'", arguments.get("batch_queue"));
    queue.enqueueIn(connection, NewMessage.of("a").afterBatch("h").requireSuccess(true));
    assertEquals("N'h'", arguments.get("after_batch"));
    assertEquals(true, arguments.get("require_success"));
    queue.enqueueIn(
        connection,
        NewMessage.of("a").orderingKey("k").replacePending(true).maxDelay(Duration.ofMillis(7)));
    assertEquals(true, arguments.get("replace_pending"));
    assertEquals(7L, arguments.get("max_delay_ms"));
  }

  @Test
  void errorsAreClassifiedByNumber() {
    String text = "queuebox: ordering_key_too_long: at most 255 bytes are allowed";
    failure = new SQLException(text, "S0001", 51002);
    ArgumentsTest.assertInvalid("ordering_key", () -> queue.enqueueIn(connection, "a"));
    assertFalse(rolledBack);
    failure = new SQLException(text, "S0001", 50000);
    assertSame(failure, assertThrows(SQLException.class, () -> queue.enqueueIn(connection, "a")));
  }

  @Test
  void settlementWithoutARowIsALostClaim() throws SQLException {
    returnsRow = true;
    queue.completeIn(connection, job(), "done");
    assertEquals(
        List.of("N'test'", "\"done\"", false),
        List.of(arguments.get("message_id"), arguments.get("result"), rolledBack));
    returnsRow = false;
    var error =
        assertThrows(QueueBoxException.class, () -> queue.completeIn(connection, job(), null));
    assertEquals("CLAIM_LOST", error.reason());
    assertTrue(rolledBack);
  }

  @Test
  void unknownProductNeedsAnExplicitDialect() throws SQLException {
    product = "Other";
    ArgumentsTest.assertInvalid("transaction", () -> queue.enqueueIn(connection, "a"));
    try (var client = QueueBox.builder().dialect(Dialect.SQL_SERVER).schema("jobs").connect()) {
      client.queue("q", String.class).enqueueIn(connection, "a");
    }
    assertTrue(sql.startsWith("EXEC [jobs].enqueue "), sql);
  }
}

package dev.queuebox;

import com.google.protobuf.ByteString;
import com.google.protobuf.Timestamp;
import dev.queuebox.v1.AdminServiceGrpc;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.GetTransactionSqlRequest;
import dev.queuebox.v1.GetTransactionSqlResponse;
import dev.queuebox.v1.TransactionSql;
import io.grpc.Status;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.OffsetDateTime;
import java.time.ZoneOffset;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;

/** Runs the statements from GetTransactionSql on an application's JDBC connection (E12). */
final class Transactions {
  private static final int CONTRACT_VERSION = 1;

  /** A server upgrade can change the statements. */
  private static final long CACHE_MS = 60_000;

  private record Cached(Map<String, String> statements, long expiry) {}

  private final Transport transport;
  private final Map<String, Cached> byQueue = new ConcurrentHashMap<>();

  Transactions(Transport transport) {
    this.transport = transport;
  }

  void enqueue(Connection connection, EnqueueRequest message) throws SQLException {
    requireTransaction(connection);
    insert(connection, message);
    execute(connection, statements(message.getQueue()).get("notify"));
  }

  void complete(
      Connection connection, Lease lease, ByteString result, List<EnqueueRequest> followUps)
      throws SQLException {
    requireTransaction(connection);
    try {
      lease.beginTransaction();
      var sql = statements(lease.queue());
      if (!execute(
          connection,
          sql.get("complete"),
          lease.id(),
          lease.token,
          result.isEmpty() ? null : result.toByteArray())) {
        var error = Errors.lost("it expired, was revoked or is already settled");
        lease.lose(error);
        throw error;
      }
      for (EnqueueRequest followUp : followUps) {
        insert(connection, followUp);
      }
      execute(connection, sql.get("notify"));
    } catch (QueueBoxException e) {
      // The database saw no error, so it would let the caller commit an incomplete transaction.
      try {
        connection.rollback();
      } catch (SQLException rollback) {
        e.addSuppressed(rollback);
      }
      throw e;
    }
  }

  private static void requireTransaction(Connection connection) throws SQLException {
    if (Arguments.required("transaction", connection).getAutoCommit()) {
      throw Errors.invalid(
          "transaction", "is in auto-commit mode; call setAutoCommit(false) first");
    }
  }

  private void insert(Connection connection, EnqueueRequest message) throws SQLException {
    if (message.getMetadataCount() > 0) {
      throw Errors.invalid("metadata", "is not supported in a transaction; use attributes");
    }
    execute(
        connection,
        statements(message.getQueue()).get("enqueue"),
        message.getPayload().toByteArray(),
        message.getContentType(),
        message.getAttributesCount() == 0
            ? null
            : JsonCodec.MAPPER.valueToTree(message.getAttributesMap()).toString(),
        message.getIdempotencyKey(),
        message.getOrderingKey(),
        message.getPriority(),
        message.getDelayMs() == 0 ? null : message.getDelayMs(),
        message.hasAvailableTime() ? time(message.getAvailableTime()) : null,
        message.getMaxAttempts(),
        message.hasExpireTime() ? time(message.getExpireTime()) : null);
  }

  private static OffsetDateTime time(Timestamp time) {
    return Arguments.instant(time).atOffset(ZoneOffset.UTC);
  }

  /** Runs a statement and returns whether it produced a row. */
  private static boolean execute(Connection connection, String sql, Object... parameters)
      throws SQLException {
    try (var statement = connection.prepareStatement(sql)) {
      for (int i = 0; i < parameters.length; i++) {
        statement.setObject(i + 1, parameters[i]);
      }
      return statement.execute() && statement.getResultSet().next();
    }
  }

  private Map<String, String> statements(String queue) {
    Cached cached = byQueue.get(queue);
    if (cached != null && Threads.now() < cached.expiry) {
      return cached.statements;
    }
    var method = AdminServiceGrpc.getGetTransactionSqlMethod();
    var request = GetTransactionSqlRequest.newBuilder().setQueue(queue).build();
    Map<String, String> statements;
    try {
      statements =
          toJdbc(
              cached == null
                  ? transport.callWithRetries(method, request, true)
                  : transport.call(method, request, 1000));
    } catch (QueueBoxException e) {
      if (cached == null || !e.temporary()) {
        throw e;
      }
      statements = cached.statements; // The database may be available although the server is not.
    }
    byQueue.put(queue, new Cached(statements, Threads.now() + CACHE_MS));
    return statements;
  }

  private static Map<String, String> toJdbc(GetTransactionSqlResponse response) {
    if (response.getContractVersion() != CONTRACT_VERSION
        || !response.getDialect().equals("postgres")) {
      throw Errors.local(
          Status.Code.UNIMPLEMENTED,
          "UNIMPLEMENTED",
          "JDBC transactions require postgres with SQL version %d, but the server uses %s with version %d"
              .formatted(CONTRACT_VERSION, response.getDialect(), response.getContractVersion()));
    }
    // Each placeholder appears once and in order.
    return response.getStatementsList().stream()
        .collect(
            Collectors.toMap(TransactionSql::getName, s -> s.getSql().replaceAll("\\$\\d+", "?")));
  }
}

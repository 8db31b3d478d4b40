package dev.queuebox;

import com.google.protobuf.ByteString;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.Message;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** Enqueues and completes in an application's JDBC transaction, without the server (E12). */
final class Transactions {
  private final Tracing tracing;
  private final Dialect dialect;
  private final String schema;
  private final TransactionRecorder recorder;

  /**
   * A null dialect is detected from each connection. A null schema selects the default. The
   * recorder is null except in a tester, where it replaces the statements.
   */
  Transactions(Tracing tracing, Dialect dialect, String schema, TransactionRecorder recorder) {
    this.tracing = tracing;
    this.dialect = dialect;
    this.schema = schema;
    this.recorder = recorder;
  }

  boolean recorded() {
    return recorder != null;
  }

  /** Returns the message's idempotency key. */
  String enqueue(Connection connection, EnqueueRequest message) throws SQLException {
    Arguments.required("transaction", connection);
    if (recorded()) {
      return recorder.enqueue(connection, withKey(message));
    }

    Routines routines = routines(connection);
    Throwable failure = null;
    var span = tracing.startEnqueue(message.getQueue(), 1);
    try (span) {
      return enqueue(routines, tracing.inject(List.of(message)).get(0), Map.of());
    } catch (SQLException | RuntimeException e) {
      failure = e;
      throw e;
    } finally {
      span.end(failure);
    }
  }

  private String enqueue(Routines routines, EnqueueRequest message, Map<String, Object> inherited)
      throws SQLException {
    EnqueueRequest request = withKey(message);
    routines.enqueue(request, inherited);
    return request.getIdempotencyKey();
  }

  private static EnqueueRequest withKey(EnqueueRequest message) {
    return message.getIdempotencyKey().isEmpty()
        ? message.toBuilder().setIdempotencyKey(Producer.newKey("tx-")).build()
        : message;
  }

  void complete(
      Connection connection, Lease lease, ByteString result, List<EnqueueRequest> followUps)
      throws SQLException {
    if (Arguments.required("transaction", connection).getAutoCommit()) {
      throw Errors.invalid(
          "transaction", "is in auto-commit mode; call setAutoCommit(false) first");
    }
    if (recorded()) {
      lease.beginTransaction();
      recorder.complete(connection, lease, new Settlement.Complete(result, followUps));
      return;
    }

    Routines routines = routines(connection);
    try {
      lease.beginTransaction();
      if (!routines.complete(lease, result)) {
        var error = Errors.lost("it expired, was revoked or is already settled");
        lease.lose(error);
        throw error;
      }
      for (EnqueueRequest followUp : tracing.inject(followUps)) {
        enqueue(routines, followUp, inherited(followUp, lease.message));
      }
    } catch (SQLException | RuntimeException e) {
      // Otherwise the caller could commit its writes without the completion or a follow-up. Even
      // PostgreSQL allows that if the driver's autosave option is on.
      try {
        routines.abort();
      } catch (SQLException rollback) {
        e.addSuppressed(rollback);
      }
      throw e;
    }
  }

  /** Returns the arguments that a follow-up inherits. The server cannot find its parent. */
  private static Map<String, Object> inherited(EnqueueRequest followUp, Message parent) {
    var arguments = new HashMap<String, Object>();
    boolean ownGroup = !followUp.getGroupKey().isEmpty() || followUp.getLeaveGroup();
    if (!parent.getGroupKey().isEmpty() && !ownGroup) {
      arguments.put("group_key", parent.getGroupKey());
      arguments.put("group_inherited", true);
    }

    boolean ownBatch = !followUp.getBatchKey().isEmpty() || followUp.getLeaveBatch();
    // As a member, a callback of the parent's batch would wait for itself.
    boolean awaits =
        followUp.getAfterBatch().equals(parent.getBatchKey())
            && followUp.getQueue().equals(parent.getBatchQueue());
    if (!parent.getBatchKey().isEmpty() && !ownBatch && !awaits && !followUp.getReplacePending()) {
      arguments.put("batch_key", parent.getBatchKey());
      arguments.put("batch_queue", parent.getBatchQueue());
      arguments.put("batch_inherited", true);
    }
    return arguments;
  }

  private Routines routines(Connection connection) throws SQLException {
    return new Routines(connection, dialect == null ? detect(connection) : dialect, schema);
  }

  private static Dialect detect(Connection connection) throws SQLException {
    String product = connection.getMetaData().getDatabaseProductName();
    return switch (product) {
      case "PostgreSQL" -> Dialect.POSTGRES;
      case "MySQL", "MariaDB" -> Dialect.MYSQL;
      case "Microsoft SQL Server" -> Dialect.SQL_SERVER;
      default ->
          throw Errors.invalid(
              "transaction",
              "is on "
                  + product
                  + "; use PostgreSQL, MySQL, MariaDB or SQL Server, or set the client's dialect");
    };
  }
}

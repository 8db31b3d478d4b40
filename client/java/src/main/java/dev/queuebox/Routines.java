package dev.queuebox;

import com.google.protobuf.ByteString;
import com.google.protobuf.Timestamp;
import dev.queuebox.v1.EnqueueRequest;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.ZoneOffset;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Pattern;

/**
 * Calls the routines of docs/reference/sql.md on one connection.
 *
 * @param schema a valid identifier, or null for the dialect's default
 */
record Routines(Connection connection, Dialect dialect, String schema) {
  private static final String POSTGRES_ENQUEUE =
      """
      SELECT %senqueue(queue => ?::text, payload => ?::bytea, content_type => ?::text,
        attributes => ?::text::jsonb, metadata => ?::text::jsonb, idempotency_key => ?::text,
        ordering_key => ?::text, priority => ?::bigint, delay_ms => ?::bigint,
        available_time => ?::timestamptz, max_attempts => ?::bigint, expire_time => ?::timestamptz,
        group_key => ?::text, options => ?::text::jsonb)
      """;
  private static final String POSTGRES_COMPLETE =
      "SELECT * FROM %scomplete(?::text, ?::text, ?::text, ?::bytea)";

  private static final String MYSQL_ENQUEUE =
      "CALL %squeuebox_enqueue(?, ?, ?, @queuebox_reference)";
  private static final String MYSQL_COMPLETE =
      "CALL %squeuebox_settle(?, 'complete', ?, ?, NULL, NULL, NULL, ?)";

  private static final String SQL_SERVER_ENQUEUE =
      """
      EXEC %senqueue @queue = ?, @payload = ?, @content_type = ?,
        @attributes = ?, @metadata = ?, @idempotency_key = ?,
        @ordering_key = ?, @priority = ?, @delay_ms = ?,
        @available_time = ?, @max_attempts = ?, @expire_time = ?,
        @group_key = ?, @batch_key = ?, @batch_queue = ?, @after_batch = ?,
        @require_success = ?, @replace_pending = ?, @max_delay_ms = ?,
        @group_inherited = ?, @batch_inherited = ?
      """;
  private static final String SQL_SERVER_COMPLETE =
      """
      EXEC %ssettle @queue = ?, @action = N'complete', @message_id = ?, @claim_token = ?,
        @result = ?
      """;

  /** Finds the argument in the text of an error whose code says that the input is invalid. */
  private static final Pattern INVALID_ARGUMENT =
      Pattern.compile(
          "queuebox: ((queue|payload|content_type|attributes|metadata|idempotency_key|ordering_key"
              + "|priority|delay|available_time|max_attempts|expire_time|message_id|claim_token"
              + "|result|group_key|batch_key|batch_queue|after_batch|require_success"
              + "|replace_pending|max_delay)_.*)");

  /** Enqueues a message. The inherited arguments replace its own. */
  void enqueue(EnqueueRequest message, Map<String, Object> inherited) throws SQLException {
    var arguments = new ArrayList<Object>();
    arguments.add(message.getQueue());
    arguments.add(message.getPayload().toByteArray());

    Map<String, Object> options = options(message);
    Map<String, Object> flow = flow(message);
    options.replaceAll(inherited::getOrDefault);
    flow.replaceAll(inherited::getOrDefault);
    if (dialect == Dialect.POSTGRES) {
      flow.values().removeIf(Objects::isNull);
      options.put("options", flow.isEmpty() ? null : flow);
    } else {
      options.putAll(flow);
    }

    if (dialect == Dialect.MYSQL) {
      options.values().removeIf(Objects::isNull);
      arguments.add(json(options));
    } else {
      options.values().forEach(v -> arguments.add(v instanceof Map<?, ?> map ? json(map) : v));
    }

    execute(
        switch (dialect) {
          case POSTGRES -> POSTGRES_ENQUEUE;
          case MYSQL -> MYSQL_ENQUEUE;
          case SQL_SERVER -> SQL_SERVER_ENQUEUE;
        },
        arguments);
  }

  /** Returns false if the claim is lost. */
  boolean complete(Lease lease, ByteString result) throws SQLException {
    try {
      return execute(
          switch (dialect) {
            case POSTGRES -> POSTGRES_COMPLETE;
            case MYSQL -> MYSQL_COMPLETE;
            case SQL_SERVER -> SQL_SERVER_COMPLETE;
          },
          List.of(lease.queue(), lease.id(), lease.token, result.toByteArray()));
    } catch (SQLException e) {
      if ("QB001".equals(e.getSQLState())) {
        return false;
      }
      throw e;
    }
  }

  /**
   * Rolls back, and makes the next transaction read-only, because the caller's later writes would
   * commit without its earlier ones. SQL Server has no read-only transactions.
   */
  void abort() throws SQLException {
    connection.rollback();
    if (dialect == Dialect.SQL_SERVER) {
      return;
    }
    try (var statement = connection.createStatement()) {
      // On PostgreSQL, the driver begins the transaction.
      statement.execute(
          dialect == Dialect.MYSQL ? "START TRANSACTION READ ONLY" : "SET TRANSACTION READ ONLY");
    }
  }

  /** Returns the optional arguments in the order of the statements. A null value is unset. */
  private Map<String, Object> options(EnqueueRequest m) {
    var options = new LinkedHashMap<String, Object>();
    options.put("content_type", m.getContentType());
    options.put("attributes", m.getAttributesCount() == 0 ? null : m.getAttributesMap());
    options.put("metadata", m.getMetadataCount() == 0 ? null : m.getMetadataMap());
    options.put("idempotency_key", m.getIdempotencyKey());
    options.put("ordering_key", m.getOrderingKey());
    options.put("priority", m.getPriority());
    options.put("delay_ms", m.getDelayMs() == 0 ? null : m.getDelayMs());
    options.put("available_time", m.hasAvailableTime() ? time(m.getAvailableTime()) : null);
    options.put("max_attempts", m.getMaxAttempts() == 0 ? null : m.getMaxAttempts());
    options.put("expire_time", m.hasExpireTime() ? time(m.getExpireTime()) : null);
    options.put("group_key", m.getGroupKey().isEmpty() ? null : m.getGroupKey());
    return options;
  }

  /** Returns the remaining arguments, which PostgreSQL takes as one JSON object. */
  private static Map<String, Object> flow(EnqueueRequest m) {
    var options = new LinkedHashMap<String, Object>();
    options.put("batch_key", m.getBatchKey().isEmpty() ? null : m.getBatchKey());
    options.put("batch_queue", m.getBatchQueue().isEmpty() ? null : m.getBatchQueue());
    options.put("after_batch", m.getAfterBatch().isEmpty() ? null : m.getAfterBatch());
    options.put("require_success", m.getRequireSuccess() ? true : null);
    options.put("replace_pending", m.getReplacePending() ? true : null);
    options.put("max_delay_ms", m.getMaxDelayMs() == 0 ? null : m.getMaxDelayMs());
    options.put("group_inherited", null);
    options.put("batch_inherited", null);
    return options;
  }

  private Object time(Timestamp time) {
    var instant = Arguments.instant(time);
    return dialect == Dialect.POSTGRES ? instant.atOffset(ZoneOffset.UTC) : instant.toEpochMilli();
  }

  private static String json(Map<?, ?> map) {
    return JsonCodec.MAPPER.valueToTree(map).toString();
  }

  private String qualifier() {
    return switch (dialect) {
      case POSTGRES -> '"' + Objects.toString(schema, "queuebox") + "\".";
      case MYSQL -> schema == null ? "" : '`' + schema + "`.";
      case SQL_SERVER -> '[' + Objects.toString(schema, "queuebox") + "].";
    };
  }

  /** Runs a statement and returns whether it produced a row. */
  private boolean execute(String sql, List<Object> arguments) throws SQLException {
    try (var statement = connection.prepareStatement(sql.formatted(qualifier()))) {
      for (int i = 0; i < arguments.size(); i++) {
        if (dialect == Dialect.SQL_SERVER && arguments.get(i) instanceof String text) {
          // With sendStringParametersAsUnicode=false, other setters would lose characters.
          statement.setNString(i + 1, text);
        } else {
          statement.setObject(i + 1, arguments.get(i));
        }
      }

      // Read every result, because mssql-jdbc throws an error only when it reaches it.
      boolean found = false;
      for (boolean rows = statement.execute();
          rows || statement.getUpdateCount() != -1;
          rows = statement.getMoreResults()) {
        found |= rows && statement.getResultSet().next();
      }
      return found;
    } catch (SQLException e) {
      if (dialect == Dialect.MYSQL ? e.getErrorCode() == 1305 : "3F000".equals(e.getSQLState())) {
        String remedy =
            "cannot find QueueBox's routines; run queuebox-server migrate, or set the client's"
                + " schema to their location: ";
        throw new SQLException(remedy + e.getMessage(), e.getSQLState(), e.getErrorCode(), e);
      }

      boolean invalid =
          switch (dialect) {
            case POSTGRES -> "22023".equals(e.getSQLState());
            case MYSQL -> e.getErrorCode() == 31002; // Connector/J changes the SQLSTATE to 22001.
            case SQL_SERVER -> e.getErrorCode() == 51002;
          };
      var text = INVALID_ARGUMENT.matcher(String.valueOf(e.getMessage()));
      if (!invalid || !text.find()) {
        throw e;
      }

      String field = text.group(2).replace("delay", "delay_ms");
      // The driver's exception is not the cause, because its text can quote the arguments.
      throw Errors.invalid(field, "is invalid (" + text.group(1) + ")");
    }
  }
}

package dev.queuebox;

import dev.queuebox.v1.EnqueueRequest;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;

/**
 * Records the transactional calls of a {@link QueueBoxTester} instead of running SQL. A call is
 * visible at once, because a test may itself run in a transaction, and is undone by a rollback.
 */
final class TransactionRecorder {
  final Map<Lease, Settlement.Complete> completions = new ConcurrentHashMap<>();
  volatile Consumer<Runnable> rollbackHook = undo -> {};
  private final EnqueueRecorder messages;

  TransactionRecorder(EnqueueRecorder messages) {
    this.messages = messages;
  }

  /** Returns the message's idempotency key. */
  String enqueue(Connection connection, EnqueueRequest message) throws SQLException {
    onRollback(connection, () -> messages.remove(message));
    messages.add(message);
    return message.getIdempotencyKey();
  }

  void complete(Connection connection, Lease lease, Settlement.Complete completion)
      throws SQLException {
    if (completions.putIfAbsent(lease, completion) != null) {
      throw Errors.lost("it is already settled");
    }
    onRollback(connection, () -> completions.remove(lease));
  }

  private void onRollback(Connection connection, Runnable undo) throws SQLException {
    if (connection.getAutoCommit()) {
      return;
    }
    if (connection.isWrapperFor(WatchedConnection.class)) {
      connection.unwrap(WatchedConnection.class).onRollback(undo);
    } else {
      rollbackHook.accept(undo);
    }
  }
}

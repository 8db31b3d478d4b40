package dev.queuebox.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Runs statements on the connection of the thread's transaction, and never on any other. */
final class SpringTransactions {
  interface Work<T> {
    T run(Connection connection) throws SQLException;
  }

  private final DataSource source;
  private final FinishedTransactions finished;

  /** The source is null if the application does not identify one data source. */
  SpringTransactions(DataSource source, FinishedTransactions finished) {
    this.finished = finished;
    this.source =
        source instanceof TransactionAwareDataSourceProxy proxy
            ? proxy.getTargetDataSource()
            : source;
  }

  /**
   * Runs {@code work} in the transaction, which cannot commit if it fails, or else {@code none}.
   */
  <T> T join(Work<T> work, Supplier<T> none) {
    if (!active()) {
      return none.get();
    }
    var guard = new Guard();
    TransactionSynchronizationManager.registerSynchronization(guard);
    try {
      Connection connection = boundConnection();
      // Hibernate restores auto-commit before the afterCommit callbacks run.
      if (connection.getAutoCommit()) {
        return none.get();
      }
      T result = work.run(connection);
      guard.connection = connection;
      return result;
    } catch (SQLException e) {
      guard.failure = translate(e);
    } catch (RuntimeException e) {
      guard.failure = e;
    }
    throw guard.failure;
  }

  static void requireNone() {
    if (active()) {
      throw new IllegalTransactionStateException(
          "a queue's enqueue would bypass the current transaction; use QueueBoxTemplate.enqueue");
    }
  }

  /** An AFTER_COMMIT listener still sees the finished transaction, but without synchronization. */
  private static boolean active() {
    return TransactionSynchronizationManager.isActualTransactionActive()
        && TransactionSynchronizationManager.isSynchronizationActive();
  }

  private Connection boundConnection() {
    if (source == null) {
      throw refusal("the application has no data source, or several; set queuebox.data-source");
    }
    if (!(TransactionSynchronizationManager.getResource(source) instanceof ConnectionHolder holder)
        || !inTransaction(source, holder)) {
      throw refusal(
          "it is not a JDBC or JPA transaction on QueueBox's data source;"
              + " check queuebox.data-source");
    }
    if (finished.contains(holder)) {
      throw refusal(
          "it has already ended; a @Transactional method that a transaction listener calls needs"
              + " REQUIRES_NEW");
    }
    // Spring does not tell which of two open transactions is the inner one.
    for (var resource : TransactionSynchronizationManager.getResourceMap().entrySet()) {
      if (resource.getKey() instanceof DataSource other
          && resource.getValue() instanceof ConnectionHolder otherHolder
          && otherHolder != holder
          && inTransaction(other, otherHolder)) {
        throw refusal("a transaction on another data source is also open");
      }
    }
    return holder.getConnection();
  }

  /**
   * JdbcTemplate also binds a connection during another data source's transaction, but nothing
   * commits it. That holder is synchronized but not active, and JPA's is neither.
   */
  private static boolean inTransaction(DataSource source, ConnectionHolder holder) {
    return !holder.isSynchronizedWithTransaction() || new Probe(source).active();
  }

  private static RuntimeException refusal(String reason) {
    return new IllegalTransactionStateException(
        "QueueBox cannot join the current transaction: " + reason);
  }

  private static RuntimeException translate(SQLException e) {
    String task = "QueueBox";
    if ("3F000".equals(e.getSQLState()) || String.valueOf(e.getSQLState()).startsWith("42")) {
      task +=
          " cannot call its routines; check queuebox.schema and the grants, or enqueue"
              + " after the commit if the server uses another database";
    }
    var translated = new SQLExceptionSubclassTranslator().translate(task, null, e);
    return translated == null ? new UncategorizedSQLException(task, null, e) : translated;
  }

  /** Calls a handler and rolls back a transaction that it left open for the next job to join. */
  static Object isolate(Callable<Object> handler) throws Exception {
    AutoCloseable check = SpringTransactions::requireEnded;
    try (check) {
      return handler.call();
    }
  }

  private static void requireEnded() {
    boolean open = TransactionSynchronizationManager.isActualTransactionActive();
    var error =
        open
            ? new IllegalTransactionStateException(
                "the handler left a transaction open; it was rolled back")
            : null;
    TransactionSynchronizationManager.clear();
    for (Object key : List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet())) {
      if (TransactionSynchronizationManager.unbindResourceIfPossible(key)
              instanceof ConnectionHolder holder
          && open) {
        try (Connection connection = holder.getConnection()) {
          connection.rollback();
        } catch (SQLException | RuntimeException e) {
          error.addSuppressed(e);
        }
      }
    }
    if (open) {
      throw error;
    }
  }

  /** Exposes the transaction manager's own test, because ConnectionHolder hides its flag. */
  @SuppressWarnings("serial")
  private static final class Probe extends DataSourceTransactionManager {
    Probe(DataSource source) {
      super(source);
    }

    boolean active() {
      return isExistingTransaction(doGetTransaction());
    }
  }

  /** Ties one call to the end of its transaction, with any transaction manager. */
  private static final class Guard implements TransactionSynchronization {
    Connection connection;
    RuntimeException failure;
    private boolean committed;

    @Override
    public void beforeCommit(boolean readOnly) {
      if (failure != null) {
        // After a TransactionException, Spring would not roll back, and might commit in cleanup.
        throw new IllegalStateException(
            "the transaction is rollback-only because a QueueBox call failed", failure);
      }
    }

    @Override
    public void afterCommit() {
      committed = true;
    }

    /** A call from an afterCommit callback came too late for the commit, so it needs its own. */
    @Override
    public void afterCompletion(int status) {
      if (status == STATUS_COMMITTED && !committed && connection != null) {
        try {
          connection.commit();
        } catch (SQLException e) {
          throw new TransactionSystemException(
              "a QueueBox call in afterCommit was not committed", e);
        }
      }
    }
  }
}

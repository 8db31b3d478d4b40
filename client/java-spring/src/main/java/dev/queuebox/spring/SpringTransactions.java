package dev.queuebox.spring;

import dev.queuebox.spring.TransactionStages.Stage;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** Runs statements in the thread's open transaction or, without one, commits them at once. */
final class SpringTransactions {
  interface Work<T> {
    T run(Connection connection) throws SQLException;
  }

  private static final boolean JPA =
      isPresent("org.springframework.orm.jpa.EntityManagerHolder")
          && isPresent("jakarta.persistence.EntityManager");
  private static final boolean HIBERNATE = JPA && isPresent("org.hibernate.Session");

  /** SQL Server's error for a missing procedure, which has no standard state. */
  private static final int NO_PROCEDURE = 2812;

  /** Whether the server uses one of the application's databases. */
  final boolean shared;

  private final DataSource source;
  private final TransactionStages stages;

  /** The source is null if the application does not identify one data source. */
  SpringTransactions(boolean shared, DataSource source, TransactionStages stages) {
    this.shared = shared;
    this.stages = stages;
    this.source =
        source instanceof TransactionAwareDataSourceProxy proxy
            ? proxy.getTargetDataSource()
            : source;
  }

  /**
   * Runs {@code work} in the open transaction, which cannot commit if it fails, or else {@code
   * none}. Pending JPA writes go first if {@code work} enqueues an {@code ordered} message.
   */
  <T> T join(boolean ordered, Work<T> work, Supplier<T> none) {
    if (!open()) {
      return none.get();
    }

    var guard = new Guard();
    register(guard);
    Connection connection = null;
    try {
      requireJoinable();
      connection = DataSourceUtils.doGetConnection(source);
      // If its manager is not watched, this is the only sign that a JPA transaction has committed.
      if (connection.getAutoCommit()) {
        return none.get();
      }

      if (JPA && ordered) {
        EntityManagers.flush();
      }
      T result = work.run(connection);
      guard.connection = connection;
      guard.inListener = stages.mayHaveEnded(TransactionSynchronizationManager.getResource(source));
      return result;
    } catch (SQLException e) {
      guard.failure = translate(e);
    } catch (RuntimeException e) {
      guard.failure = e;
    } finally {
      DataSourceUtils.releaseConnection(connection, source);
    }
    throw guard.failure;
  }

  /**
   * Runs and commits {@code work} while no transaction is open. It prefers a connection that the
   * thread already holds, because threads that each wait for a second one can exhaust the pool.
   */
  <T> T commit(Work<T> work) {
    requireSource();
    try {
      if (TransactionSynchronizationManager.getResource(source)
          instanceof ConnectionHolder holder) {
        Connection bound = DataSourceUtils.doGetConnection(source);
        try {
          if (reusable(holder, bound)) {
            return commitOnHeld(bound, work);
          }
        } finally {
          DataSourceUtils.releaseConnection(bound, source);
        }
      } else if (HIBERNATE) {
        Connection held = EntityManagers.Sessions.heldConnection(source);
        if (held != null) {
          return commitOnHeld(held, work);
        }
      }

      try (Connection own = source.getConnection()) {
        return commitOn(own, work);
      }
    } catch (SQLException e) {
      throw translate(e);
    }
  }

  private boolean reusable(ConnectionHolder holder, Connection connection) throws SQLException {
    if (source instanceof LazyConnectionDataSourceProxy && connection.isReadOnly()) {
      return false; // It may lead to a replica.
    }
    // Otherwise the connection may have an implicit transaction, which is the application's to end.
    return connection.getAutoCommit() || stages.of(holder) == Stage.ENDED;
  }

  private static <T> T commitOnHeld(Connection connection, Work<T> work) throws SQLException {
    if (!connection.getAutoCommit()) {
      // A listener's statements may have begun a transaction that is read-only or has failed.
      connection.commit();
    }

    if (!connection.isReadOnly()) {
      return commitOn(connection, work);
    }

    // Spring resets the connection of a read-only transaction only after its listeners.
    connection.setReadOnly(false);
    try {
      return commitOn(connection, work);
    } finally {
      connection.setReadOnly(true);
    }
  }

  private static <T> T commitOn(Connection connection, Work<T> work) throws SQLException {
    if (connection.getAutoCommit()) {
      return work.run(connection);
    }

    try {
      T result = work.run(connection);
      connection.commit();
      return result;
    } catch (SQLException | RuntimeException e) {
      try {
        connection.rollback();
      } catch (SQLException rollback) {
        e.addSuppressed(rollback);
      }
      throw e;
    }
  }

  /** Refuses an enqueue that calls the server, unless the template would call it too. */
  void requireDirectEnqueue() {
    if (shared || open()) {
      throw new IllegalTransactionStateException(
          "a queue's enqueue would bypass the application's database and transaction; use"
              + " QueueBoxTemplate.enqueue");
    }
  }

  /** Runs {@code undo} if the open transaction, if any, discards the work so far. */
  void onRollback(Runnable undo) {
    if (open()) {
      register(new Undo(undo));
    }
  }

  /** A listener still sees its ended transaction, and so does a method that it calls. */
  private boolean open() {
    List<ConnectionHolder> holders = transactionHolders();
    if (holders.isEmpty()) {
      return TransactionSynchronizationManager.isActualTransactionActive()
          && TransactionSynchronizationManager.isSynchronizationActive();
    }
    return holders.stream().anyMatch(holder -> stages.of(holder) == Stage.OPEN);
  }

  private static List<ConnectionHolder> transactionHolders() {
    var holders = new ArrayList<ConnectionHolder>();
    for (var resource : TransactionSynchronizationManager.getResourceMap().entrySet()) {
      if (resource.getKey() instanceof DataSource key
          && resource.getValue() instanceof ConnectionHolder holder
          && inTransaction(key, holder)) {
        holders.add(holder);
      }
    }
    return holders;
  }

  private void requireSource() {
    if (source == null) {
      throw new IllegalTransactionStateException(
          "QueueBox cannot tell which data source is the server's; set queuebox.data-source, or"
              + " queuebox.shared-database=false if none is");
    }
  }

  private void requireJoinable() {
    if (!shared) {
      throw refusal("the server uses another database; enqueue after the commit");
    }
    requireSource();

    Object own = TransactionSynchronizationManager.getResource(source);
    List<ConnectionHolder> open =
        transactionHolders().stream().filter(holder -> stages.of(holder) == Stage.OPEN).toList();
    if (own == null || !open.contains(own)) {
      throw refusal(
          "it is not a JDBC or JPA transaction on QueueBox's data source;"
              + " check queuebox.data-source");
    }
    // Spring does not tell which of two open transactions is the inner one.
    if (open.size() > 1) {
      throw refusal("a transaction on another data source is also open");
    }
  }

  static void register(TransactionSynchronization synchronization) {
    if (TransactionSynchronizationManager.isSynchronizationActive()) {
      TransactionSynchronizationManager.registerSynchronization(synchronization);
    }
  }

  private static boolean isPresent(String className) {
    return ClassUtils.isPresent(className, SpringTransactions.class.getClassLoader());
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
    String state = String.valueOf(e.getSQLState());
    if (state.equals("3F000") || state.startsWith("42") || e.getErrorCode() == NO_PROCEDURE) {
      task +=
          " cannot call its routines; check queuebox.schema and the grants, or set"
              + " queuebox.shared-database=false if the server uses another database";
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

    /** If true, Spring may report a commit that it did not perform. */
    boolean inListener;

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
      if (inListener) {
        commit();
      }
    }

    /**
     * If the manager is not watched, a call from afterCommit has joined too late for the commit.
     */
    @Override
    public void afterCompletion(int status) {
      if (status == STATUS_COMMITTED && !committed && connection != null) {
        commit();
      }
    }

    private void commit() {
      try {
        if (!connection.getAutoCommit()) {
          connection.commit();
        }
      } catch (SQLException e) {
        throw new TransactionSystemException("a QueueBox call in a callback was not committed", e);
      }
    }
  }

  /** Runs an action if a transaction rolls back, entirely or to an earlier savepoint. */
  private static final class Undo implements TransactionSynchronization {
    private final Runnable action;
    private final List<Object> laterSavepoints = new ArrayList<>();

    Undo(Runnable action) {
      this.action = action;
    }

    @Override
    public void savepoint(Object savepoint) {
      laterSavepoints.add(savepoint);
    }

    @Override
    public void savepointRollback(Object savepoint) {
      if (!laterSavepoints.contains(savepoint)) {
        action.run();
      }
    }

    @Override
    public void afterCompletion(int status) {
      if (status != STATUS_COMMITTED) {
        action.run();
      }
    }
  }
}

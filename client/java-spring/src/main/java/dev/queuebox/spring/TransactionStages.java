package dev.queuebox.spring;

import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.JdbcTransactionObjectSupport;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/**
 * Records which transactions have ended. Spring lets a method that an AFTER_COMMIT listener calls
 * join the finished transaction, which looks like an open one but is never committed again.
 */
final class TransactionStages implements BeanPostProcessor {
  enum Stage {
    OPEN,
    /** Committed or rolled back, so the connection has none of the transaction's work. */
    ENDED,
    /** Over, but the connection may still have the transaction's work. */
    IN_DOUBT
  }

  private final Map<ConnectionHolder, Stage> stages =
      Collections.synchronizedMap(new WeakHashMap<>());

  /** Returns the stage of the transaction that bound a holder to this thread. */
  Stage of(ConnectionHolder holder) {
    // A manager that is not a bean is not watched. Spring ends synchronization before it calls
    // the listeners, but does not tell which transaction they belong to.
    boolean inListener =
        !TransactionSynchronizationManager.isSynchronizationActive() && mayHaveEnded(holder);
    return stages.getOrDefault(holder, inListener ? Stage.IN_DOUBT : Stage.OPEN);
  }

  /**
   * Returns whether a transaction that looks open may have ended. A method that a listener calls
   * restarts synchronization, so if the manager is not watched, only the stack shows the listener.
   */
  boolean mayHaveEnded(Object holder) {
    return !stages.containsKey(holder)
        && StackWalker.getInstance()
            .walk(frames -> frames.anyMatch(TransactionStages::callsListeners));
  }

  private static boolean callsListeners(StackWalker.StackFrame frame) {
    return frame.getClassName().equals(TransactionSynchronizationUtils.class.getName())
        && frame.getMethodName().equals("invokeAfterCompletion");
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    if (bean instanceof ConfigurableTransactionManager manager) {
      manager.addListener(
          new TransactionExecutionListener() {
            @Override
            public void afterBegin(TransactionExecution transaction, Throwable failure) {
              if (failure == null
                  && transaction instanceof DefaultTransactionStatus status
                  && status.isNewTransaction()
                  && status.isNewSynchronization()
                  && status.getTransaction() instanceof JdbcTransactionObjectSupport jdbc
                  && jdbc.hasConnectionHolder()) {
                watch(jdbc.getConnectionHolder());
              }
            }
          });
    }
    return bean;
  }

  private void watch(ConnectionHolder holder) {
    stages.put(holder, Stage.OPEN);
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public int getOrder() {
            return HIGHEST_PRECEDENCE;
          }

          @Override
          public void afterCommit() {
            stages.put(holder, Stage.ENDED);
          }

          @Override
          public void afterCompletion(int status) {
            stages.put(holder, status == STATUS_UNKNOWN ? Stage.IN_DOUBT : Stage.ENDED);
          }
        });
  }
}

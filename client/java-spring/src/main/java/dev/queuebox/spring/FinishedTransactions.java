package dev.queuebox.spring;

import java.util.Collections;
import java.util.Set;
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

/**
 * Records which transactions have ended. Spring lets a method that an AFTER_COMMIT listener calls
 * join the finished transaction, which looks like an open one but is never committed again.
 */
final class FinishedTransactions implements BeanPostProcessor {
  private final Set<ConnectionHolder> holders =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  boolean contains(ConnectionHolder holder) {
    return holders.contains(holder);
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
    holders.remove(holder); // A holder that the application bound can serve many transactions.
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public int getOrder() {
            return HIGHEST_PRECEDENCE;
          }

          @Override
          public void afterCompletion(int status) {
            holders.add(holder);
          }
        });
  }
}

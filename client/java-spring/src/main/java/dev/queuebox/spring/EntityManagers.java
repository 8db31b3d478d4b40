package dev.queuebox.spring;

import java.sql.Connection;
import java.util.List;
import javax.sql.DataSource;
import org.hibernate.engine.spi.SessionImplementor;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.dao.support.PersistenceExceptionTranslator;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The JPA entity managers of the thread. The class is loaded only if JPA is present. */
final class EntityManagers {
  /** The packages from which providers call entity listeners. */
  private static final List<String> EVENT_PACKAGES =
      List.of(
          "org.hibernate.action.", "org.hibernate.event.", "org.eclipse.persistence.descriptors.");

  private EntityManagers() {}

  /** Sends the pending writes, so that their rows are locked before a message takes its place. */
  static void flush() {
    for (Object key : List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet())) {
      if (TransactionSynchronizationManager.getResource(key) instanceof EntityManagerHolder holder
          && holder.getEntityManager().isJoinedToTransaction()
          && !inEntityListener()) {
        try {
          holder.getEntityManager().flush();
        } catch (RuntimeException e) {
          throw DataAccessUtils.translateIfNecessary(e, translator(key));
        }
      }
    }
  }

  /** A flush from an entity listener would repeat the write that called it. JPA has no test. */
  private static boolean inEntityListener() {
    return StackWalker.getInstance()
        .walk(
            frames ->
                frames
                    .map(StackWalker.StackFrame::getClassName)
                    .anyMatch(name -> EVENT_PACKAGES.stream().anyMatch(name::startsWith)));
  }

  /** Returns what would have translated the same failure at the commit. */
  private static PersistenceExceptionTranslator translator(Object factory) {
    if (factory instanceof EntityManagerFactoryInfo info && info.getJpaDialect() != null) {
      return info.getJpaDialect();
    }
    return EntityManagerFactoryUtils::convertJpaAccessExceptionIfPossible;
  }

  /** A separate class, so that it is loaded only if Hibernate is present. */
  static final class Sessions {
    private Sessions() {}

    /**
     * Returns the connection that a session keeps between transactions, or null. By default, Spring
     * Boot keeps a session open until the end of each web request.
     */
    static Connection heldConnection(DataSource source) {
      for (var resource : TransactionSynchronizationManager.getResourceMap().entrySet()) {
        if (resource.getKey() instanceof EntityManagerFactoryInfo factory
            && source.equals(factory.getDataSource())
            && resource.getValue() instanceof EntityManagerHolder holder
            && holder.getEntityManager().getDelegate() instanceof SessionImplementor session
            && !session.isTransactionInProgress()) {
          var connection = session.getJdbcCoordinator().getLogicalConnection();
          return connection.isPhysicallyConnected() ? connection.getPhysicalConnection() : null;
        }
      }
      return null;
    }
  }
}

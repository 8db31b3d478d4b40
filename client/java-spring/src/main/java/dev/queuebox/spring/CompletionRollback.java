package dev.queuebox.spring;

import dev.queuebox.Job;
import java.lang.reflect.Method;
import java.util.Arrays;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.transaction.interceptor.DelegatingTransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAttributeSource;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Makes a transactional method that takes a {@link Job} roll back after a checked exception, if its
 * transaction has completed a job. Spring would commit the completion without the rest of the work.
 * A check at startup cannot find such methods, because Kotlin declares no exceptions.
 */
final class CompletionRollback implements SmartInitializingSingleton {
  /** A marker, which Spring suspends and discards together with its transaction. */
  private static final TransactionSynchronization COMPLETED = new TransactionSynchronization() {};

  private final ObjectProvider<TransactionAspectSupport> interceptors;

  CompletionRollback(ObjectProvider<TransactionAspectSupport> interceptors) {
    this.interceptors = interceptors;
  }

  /** Records that the open transaction has completed a job. */
  static void markCompleted() {
    SpringTransactions.register(COMPLETED);
  }

  private static boolean hasCompleted() {
    return TransactionSynchronizationManager.isSynchronizationActive()
        && TransactionSynchronizationManager.getSynchronizations().contains(COMPLETED);
  }

  @Override
  public void afterSingletonsInstantiated() {
    for (var interceptor : interceptors) {
      TransactionAttributeSource source = interceptor.getTransactionAttributeSource();
      if (source != null) {
        interceptor.setTransactionAttributeSource(new Source(source));
      }
    }
  }

  private record Source(TransactionAttributeSource original) implements TransactionAttributeSource {
    @Override
    public boolean isCandidateClass(Class<?> type) {
      return original.isCandidateClass(type);
    }

    @Override
    public TransactionAttribute getTransactionAttribute(Method method, Class<?> type) {
      TransactionAttribute attribute = original.getTransactionAttribute(method, type);
      return attribute != null && takesJob(method, type) ? new Attribute(attribute) : attribute;
    }

    /** A call through a generic interface, such as Consumer, names a method that takes Object. */
    private static boolean takesJob(Method method, Class<?> type) {
      Method implementation = AopUtils.getMostSpecificMethod(method, type);
      return Arrays.asList(implementation.getParameterTypes()).contains(Job.class);
    }
  }

  @SuppressWarnings("serial")
  private static final class Attribute extends DelegatingTransactionAttribute {
    Attribute(TransactionAttribute original) {
      super(original);
    }

    @Override
    public boolean rollbackOn(Throwable failure) {
      boolean checked = !(failure instanceof RuntimeException || failure instanceof Error);
      return super.rollbackOn(failure) || (checked && hasCompleted());
    }
  }
}

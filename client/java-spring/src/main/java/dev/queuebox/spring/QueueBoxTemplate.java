package dev.queuebox.spring;

import dev.queuebox.Job;
import dev.queuebox.JobQueue;
import dev.queuebox.NewMessage;
import dev.queuebox.QueueBox;
import dev.queuebox.QueueBoxException;
import org.springframework.transaction.IllegalTransactionStateException;

/**
 * Enqueues and completes messages in the current Spring transaction. It is thread-safe.
 *
 * <p>The transaction must be a JDBC or JPA transaction on the server's database. If a call fails,
 * the transaction becomes rollback-only. A method throws {@link IllegalTransactionStateException}
 * if it cannot join the transaction, a {@code DataAccessException} if a statement fails, and
 * otherwise {@link QueueBoxException}.
 */
public class QueueBoxTemplate {
  private final QueueBox client;
  private final Codecs codecs;
  private final QueueBoxProperties properties;
  private final SpringTransactions transactions;

  QueueBoxTemplate(
      QueueBox client,
      Codecs codecs,
      QueueBoxProperties properties,
      SpringTransactions transactions) {
    this.client = client;
    this.codecs = codecs;
    this.properties = properties;
    this.transactions = transactions;
  }

  /**
   * Enqueues a message in the current transaction. If there is none, or it has ended, the message
   * is committed when this method returns. It calls the server only if the application does not
   * share its database. Pending JPA writes are flushed before a message with an ordering key.
   *
   * @param message the payload, or a {@link NewMessage} with options
   * @return the reference for {@link JobQueue#stateByKey} and {@link JobQueue#resultByKey}
   */
  public String enqueue(String queue, Object message) {
    return enqueue(queue, "", message);
  }

  /** Like {@link #enqueue(String, Object)}, for a named task. */
  public String enqueue(String queue, String task, Object message) {
    NewMessage<?> full = message instanceof NewMessage<?> given ? given : NewMessage.of(message);
    var codec = codecs.of(typeOf(full.data()));
    var plain = properties.withSettings(client.queue(queue, codec, codec));
    var target = task.isEmpty() ? plain : plain.task(task, codec, codec);
    SpringTransactions.Work<String> sql = connection -> target.enqueueIn(connection, full);

    try {
      return transactions.join(
          full.isOrdered(),
          sql,
          () ->
              transactions.shared
                  ? transactions.commit(sql)
                  : target.enqueue(full).idempotencyKey());
    } catch (QueueBoxException e) {
      if (!e.field().equals("transaction")) {
        throw e;
      }
      throw new IllegalTransactionStateException(
          "QueueBox cannot use this kind of database; set queuebox.shared-database=false if the"
              + " server uses another one",
          e);
    }
  }

  /** Completes a job without a result. See {@link #complete(Job, Object)}. */
  public void complete(Job<?> job) {
    complete(job, null);
  }

  /**
   * Completes a job and enqueues its follow-ups in the current transaction, which must exist. Call
   * it before the transaction's other work. The handler's return value is then ignored, and a
   * {@code @Transactional} method that takes a {@link Job} also rolls back after a checked
   * exception.
   *
   * @throws QueueBoxException with the reason {@code CLAIM_LOST} if the claim is no longer held
   */
  public <T> void complete(Job<T> job, Object result) {
    JobQueue<T, Object> queue =
        client.queue(job.queue(), codecs.of(Object.class), codecs.of(typeOf(result)));
    transactions.join(
        job.hasOrderedFollowUp(),
        connection -> {
          queue.completeIn(connection, job, result);
          CompletionRollback.markCompleted();
          return null;
        },
        () -> {
          throw new IllegalTransactionStateException(
              "complete needs an open transaction; annotate the handler with @Transactional");
        });
  }

  /**
   * Returns a queue with the handlers' JSON settings, for states, results and follow-ups. Its own
   * {@code enqueue} methods call the server, so they fail if the application shares its database,
   * and during a transaction.
   */
  public <T, R> JobQueue<T, R> queue(String name, Class<T> payload, Class<R> result) {
    JobQueue<T, R> queue = client.queue(name, codecs.of(payload), codecs.of(result));
    return properties.withSettings(queue).withEnqueueCheck(transactions::requireDirectEnqueue);
  }

  private static Class<?> typeOf(Object value) {
    return value instanceof byte[] ? byte[].class : Object.class;
  }
}

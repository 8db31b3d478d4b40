package dev.queuebox;

import com.google.protobuf.ByteString;
import dev.queuebox.v1.ClaimedMessage;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.Message;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import javax.sql.DataSource;

/**
 * Runs handlers and records enqueues without a server. Payloads and results pass through the
 * queue's codecs. Server rules, such as deduplication and a queue's attempt limit, are not applied.
 *
 * <p>{@link JobQueue#enqueueIn} and {@link JobQueue#completeIn} run no SQL, so they work on any
 * database. The tester assumes that their transactions commit, unless it can {@link #watch} them or
 * the handler throws.
 */
public final class QueueBoxTester implements AutoCloseable {
  private final EnqueueRecorder recorder = new EnqueueRecorder();
  private final TransactionRecorder transactions = new TransactionRecorder(recorder);
  private final QueueBox client;
  private int attempt = 1;
  private Retries retries = Retries.NONE;
  private CancelCause cancelCause;
  private ByteString checkpoint = ByteString.EMPTY;
  private BatchOutcome batchOutcome = new BatchOutcome(0, 0, 0);

  /** Creates a tester with no recorded messages. */
  public QueueBoxTester() {
    var builder = QueueBox.builder().workerId("test").generateKeys(false);
    builder.environment = Map.of();
    builder.interceptors = List.of(recorder);
    builder.recorder = transactions;
    client = builder.connect();
  }

  /**
   * Returns a client that records enqueues. It accepts declarations, putSchedule and
   * deleteSchedule, but does not check or run a schedule. Other calls fail with {@code
   * UNIMPLEMENTED}.
   */
  public QueueBox client() {
    return client;
  }

  /** Returns a data source whose rollbacks undo the recorded enqueues and completions. */
  public DataSource watch(DataSource source) {
    return WatchedConnection.watch(Arguments.required("source", source));
  }

  /**
   * Replaces {@link #watch} for a framework integration. During each transactional call, the hook
   * receives an action, which it must run if the transaction rolls back.
   */
  public QueueBoxTester rollbackHook(Consumer<Runnable> hook) {
    transactions.rollbackHook = Arguments.required("hook", hook);
    return this;
  }

  /** Forgets the recorded messages. */
  public void clear() {
    recorder.clear();
  }

  /** Sets the attempt number of the following jobs. The default is 1. */
  public QueueBoxTester attempt(int attempt) {
    this.attempt = Arguments.positive("attempt", attempt);
    return this;
  }

  /** Gives the following handlers a copy of a retry policy. Null turns this off. */
  public QueueBoxTester retryPolicy(RetryPolicy policy) {
    retries = policy == null ? Retries.NONE : new Retries(policy);
    return this;
  }

  /** Makes the following handlers start interrupted, with the given cause. Null turns this off. */
  public QueueBoxTester cancel(CancelCause cause) {
    cancelCause = cause;
    return this;
  }

  /** Gives the following jobs the checkpoint of an earlier attempt. Null turns this off. */
  public QueueBoxTester checkpoint(Object value) {
    checkpoint = value == null ? ByteString.EMPTY : Checkpoints.encode(value);
    return this;
  }

  /** Sets the outcome of the following jobs that wait for a batch. The default is all zeros. */
  public QueueBoxTester batchOutcome(BatchOutcome outcome) {
    batchOutcome = Arguments.required("batch_outcome", outcome);
    return this;
  }

  /** Runs a handler on the calling thread. */
  public <T, R> Run<R> run(JobQueue<T, R> queue, T data, Handler<T, ? extends R> handler) {
    return runMessage(queue, NewMessage.of(data), handler);
  }

  /** Runs a handler on a message with keys, attributes or other options. */
  public <T, R> Run<R> runMessage(
      JobQueue<T, R> queue, NewMessage<? extends T> message, Handler<T, ? extends R> handler) {
    var route = new Route<>(queue, handler, List.of());
    Lease lease = deliver(queue.encode(message, ""), attempt, checkpoint);
    if (cancelCause != null) {
      lease.signal.raise(cancelCause);
    }
    Route.Result call = route.invoke(lease, retries);
    Settlement completion = transactions.completions.remove(lease);
    if (completion != null && call.failure() == null) {
      call = new Route.Result(completion, null);
    }
    return new Run<>(queue, call, lease.checkpoints);
  }

  /** Returns the messages that {@link #client} enqueued to a queue or task, as jobs. */
  public <T> List<Job<T>> enqueued(JobQueue<T, ?> queue) {
    return jobs(queue, recorder.messages());
  }

  @Override
  public void close() {
    client.close();
  }

  private <T> List<Job<T>> jobs(JobQueue<T, ?> queue, List<EnqueueRequest> messages) {
    return messages.stream()
        .filter(message -> message.getQueue().equals(queue.name()))
        .filter(message -> receives(queue, message))
        .map(
            message ->
                new Job<>(
                    deliver(message, 1, ByteString.EMPTY),
                    queue.decode(message.getPayload()),
                    Retries.NONE))
        .toList();
  }

  private static boolean receives(JobQueue<?, ?> queue, EnqueueRequest message) {
    String task = message.getAttributesOrDefault(JobQueue.TASK_ATTRIBUTE, "");
    return task.equals(queue.task) || (!task.isEmpty() && queue.task.equals(JobQueue.ANY_TASK));
  }

  private Lease deliver(EnqueueRequest request, int attempt, ByteString checkpoint) {
    var message =
        Message.newBuilder()
            .setMessageId("test")
            .setQueue(request.getQueue())
            .setPayload(request.getPayload())
            .setContentType(request.getContentType())
            .setIdempotencyKey(request.getIdempotencyKey())
            .setOrderingKey(request.getOrderingKey())
            .setGroupKey(request.getGroupKey())
            .setBatchKey(request.getBatchKey())
            .setBatchQueue(request.getBatchQueue())
            .setAfterBatch(request.getAfterBatch())
            .setCheckpoint(checkpoint)
            .setPriority(request.getPriority())
            .setMaxAttempts(request.getMaxAttempts())
            .putAllAttributes(request.getAttributesMap())
            .putAllMetadata(request.getMetadataMap())
            .setCreateTime(Arguments.timestamp("create_time", Instant.now()))
            .setAttempt(attempt);

    if (!request.getBatchKey().isEmpty() && request.getBatchQueue().isEmpty()) {
      message.setBatchQueue(request.getQueue());
    }
    if (!request.getAfterBatch().isEmpty()) {
      message
          .getBatchOutcomeBuilder()
          .setCompletedCount(batchOutcome.completed())
          .setDeadCount(batchOutcome.dead())
          .setCancelledCount(batchOutcome.cancelled());
    }

    var claimed =
        ClaimedMessage.newBuilder()
            .setMessage(message)
            .setLeaseRemainingMs(Arguments.MAX_DURATION.toMillis());
    return new Lease(client, claimed.build(), Threads.now());
  }

  /**
   * A finished handler call.
   *
   * @param <R> the result type
   */
  public final class Run<R> {
    private final JobQueue<?, R> queue;
    private final Route.Result call;
    private final Checkpoints saved;

    private Run(JobQueue<?, R> queue, Route.Result call, Checkpoints saved) {
      this.queue = queue;
      this.call = call;
      this.saved = saved;
    }

    /**
     * Returns the outcome that the handler and its retry policy chose. It is never {@code
     * CANCELLED}.
     */
    public Outcome outcome() {
      if (call.settlement() instanceof Settlement.Complete) {
        return Outcome.COMPLETED;
      } else if (call.settlement() instanceof Settlement.DeadLetter) {
        return Outcome.DEAD;
      }
      return call.settlement() instanceof Settlement.Retry ? Outcome.RETRIED : Outcome.RELEASED;
    }

    /**
     * Returns the stored result, or null if there is none.
     *
     * @throws QueueBoxException with the reason {@code RESULT_DROPPED} if it could not be encoded
     */
    public R result() {
      if (call.settlement() instanceof Settlement.Complete done && !done.resultError().isEmpty()) {
        throw Errors.resultDropped("the job", done.resultError());
      }
      return call.settlement() instanceof Settlement.Complete complete
          ? queue.decodeResult(complete.result())
          : null;
    }

    /** Returns the checkpoint that was stored when the handler ended, if any. */
    public <C> Optional<C> checkpoint(Class<C> type) {
      return saved.decode(Codec.json(type));
    }

    /** Returns the last progress that the handler reported, or an empty string. */
    public String progress() {
      return saved.progress;
    }

    /** Returns what the handler threw, or null if the job was completed. */
    public Throwable failure() {
      return call.failure();
    }

    /** Returns the follow-ups for a queue. The list is empty unless the job was completed. */
    public <F> List<Job<F>> followUps(JobQueue<F, ?> destination) {
      return call.settlement() instanceof Settlement.Complete complete
          ? jobs(destination, complete.followUps())
          : List.of();
    }
  }
}

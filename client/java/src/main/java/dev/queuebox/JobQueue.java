package dev.queuebox;

import com.google.protobuf.ByteString;
import dev.queuebox.v1.AdminServiceGrpc;
import dev.queuebox.v1.CancelRequest;
import dev.queuebox.v1.DeclareQueueRequest;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.EnqueueResponse;
import dev.queuebox.v1.GetQueueStatsRequest;
import dev.queuebox.v1.PauseQueueRequest;
import dev.queuebox.v1.ProducerServiceGrpc;
import dev.queuebox.v1.ResumeQueueRequest;
import dev.queuebox.v1.WaitMessageRequest;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A queue, or a named task in one, with a payload type and a result type. It is thread-safe.
 *
 * <p>If the thread is interrupted during a call to the server, the method throws {@link
 * QueueBoxException} with the code {@code CANCELLED}, and the interrupt status stays set.
 *
 * @param <T> the payload type
 * @param <R> the result type
 */
public final class JobQueue<T, R> {
  static final String TASK_ATTRIBUTE = "queuebox-task";
  static final String ANY_TASK = "*";

  private static final Logger log = LoggerFactory.getLogger(JobQueue.class);

  private final QueueBox client;
  private final String name;
  private final Codec<T> payloads;
  private final Codec<R> results;
  private final Runnable enqueueCheck;
  private final Schedules schedules;
  private final Batches batches;
  private final Messages messages;
  final Producer producer;

  /** Empty unless this object is a task. */
  final String task;

  /** What workers and producers declare, or null. */
  final DeclareQueueRequest settings;

  JobQueue(
      QueueBox client,
      String name,
      String task,
      DeclareQueueRequest settings,
      Runnable enqueueCheck,
      Codec<T> payloads,
      Codec<R> results) {
    this.task = task;
    this.settings = settings;
    this.enqueueCheck = enqueueCheck;
    this.client = client;
    this.name = Arguments.name("queue", name);
    this.payloads = Arguments.required("codec", payloads);
    this.results = Arguments.required("codec", results);
    producer = new Producer(client.transport, client.tracing, name, client.generateKeys);
    batches = new Batches(producer);
    schedules = new Schedules(client.transport, name);
    messages = new Messages(client.transport, name, task);
  }

  /** Returns the queue's name. */
  public String name() {
    return name;
  }

  /** Returns a task with JSON payloads and untyped JSON results. */
  public <P> JobQueue<P, Object> task(String name, Class<P> payload) {
    return task(name, payload, Object.class);
  }

  /** Returns a task with JSON payloads and results. */
  public <P, V> JobQueue<P, V> task(String name, Class<P> payload, Class<V> result) {
    return task(name, Codec.json(payload), Codec.json(result));
  }

  /**
   * Returns a named kind of message in this queue, which is enqueued and handled like a queue. Its
   * messages have the name in the attribute {@code queuebox-task}. In a worker, the tasks of a
   * queue share its concurrency limit. The name "*" is only for {@link Worker#handle handlers}.
   */
  public <P, V> JobQueue<P, V> task(String name, Codec<P> payload, Codec<V> result) {
    return new JobQueue<>(
        client, this.name, Arguments.name("task", name), settings, enqueueCheck, payload, result);
  }

  /**
   * Creates the queue with these settings. If it exists and the caller has the worker role, they
   * replace its previous declaration, unless a worker made that at its start. Logs a warning for
   * each setting that does not take effect.
   */
  public Declaration declare(QueueSettings settings) {
    var request = withSettings(settings).settings.toBuilder().setDeferToWorkers(true).build();
    var method = ProducerServiceGrpc.getDeclareQueueMethod();
    return Producer.declared(name, client.transport.callWithRetries(method, request, true));
  }

  /**
   * Returns a copy with settings. A worker declares them before its first claim. The first enqueue
   * {@link #declare declares} them in the background, which neither delays nor fails it.
   */
  public JobQueue<T, R> withSettings(QueueSettings settings) {
    var request = Arguments.required("settings", settings).request.clone().setQueue(name).build();
    return new JobQueue<>(client, name, task, request, enqueueCheck, payloads, results);
  }

  /**
   * Returns a copy that, like its tasks, runs {@code check} before it sends messages to the server.
   * A framework integration throws from it if the call would bypass the current transaction.
   */
  public JobQueue<T, R> withEnqueueCheck(Runnable check) {
    Arguments.required("check", check);
    return new JobQueue<>(client, name, task, settings, check, payloads, results);
  }

  /** Enqueues a message with the default options. See {@link #enqueue(NewMessage)}. */
  public Enqueued<R> enqueue(T data) {
    return enqueue(NewMessage.<T>of(data));
  }

  /**
   * Enqueues a message. It gets a {@link QueueBox.Builder#generateKeys generated} idempotency key
   * if it has none, so that the request can be retried after a lost response.
   *
   * @throws QueueBoxException with the code {@code UNAVAILABLE} if no response arrives within the
   *     client's deadline; see {@link QueueBoxException#outcomeUnknown}
   */
  public Enqueued<R> enqueue(NewMessage<? extends T> message) {
    enqueueCheck.run();
    var request = encode(message, "");
    var sent = producer.withKey(request);
    return new Enqueued<>(this, request, sent, producer.enqueue(sent));
  }

  /**
   * Enqueues up to 1,000 messages atomically and returns one entry for each, in order. For messages
   * that a callback waits for, use {@link #startBatch(List, NewMessage)}.
   */
  public List<Enqueued<R>> enqueueBatch(List<? extends NewMessage<? extends T>> messages) {
    enqueueCheck.run();
    var requests = new ArrayList<EnqueueRequest>();
    for (var message : Arguments.required("requests", messages)) {
      requests.add(encode(message, "requests[" + requests.size() + "]."));
    }
    var sent = requests.stream().map(producer::withKey).toList();
    var responses = producer.enqueueBatch(sent);
    return IntStream.range(0, requests.size())
        .mapToObj(i -> new Enqueued<>(this, requests.get(i), sent.get(i), responses.get(i)))
        .toList();
  }

  /** Returns a member with the default options. See {@link #member(NewMessage)}. */
  public Member member(T data) {
    return member(NewMessage.<T>of(data));
  }

  /** Returns a message for this queue, to pass to {@code startBatch} on any queue. */
  public Member member(NewMessage<? extends T> message) {
    return new Member(encode(message, ""));
  }

  /** Starts a batch whose callback has the default options. */
  public StartedBatch<R> startBatch(List<Member> members, T callback) {
    return startBatch(members, NewMessage.<T>of(callback));
  }

  /**
   * Enqueues any number of members, and a callback in this queue that runs once they have all
   * finished. Its handler reads {@link Job#batchOutcome}. Without members there is no batch: the
   * callback runs at once, and its counts are 0.
   *
   * <p>A batch of 1,000 or more members, or of more than 8 MiB, takes several requests, and the
   * callback is in the last. If one fails, some members may therefore run without a callback. The
   * entry {@code batch_key} of {@link QueueBoxException#metadata} has the key. Cancel the batch, or
   * finish it: repeat the call with that key as the callback's idempotency key, and the same
   * members in the same order.
   *
   * <p>Without an idempotency key, each call generates a key. Choose one to recover from a crash
   * too.
   */
  public StartedBatch<R> startBatch(List<Member> members, NewMessage<? extends T> callback) {
    enqueueCheck.run();
    var options = Arguments.required("callback", callback).options.clone().setQueue(name);
    var given = build(options, callback, "");
    String key =
        given.getIdempotencyKey().isEmpty() ? Producer.newKey("batch-") : given.getIdempotencyKey();

    var requests = batches.requests(key, members, given);
    var responses = batches.send(requests);

    int count = requests.size() - 1;
    return new StartedBatch<>(
        count == 0 ? "" : key,
        responses.stream().limit(count).map(EnqueueResponse::getMessageId).toList(),
        new Enqueued<>(this, given, requests.get(count), responses.get(count)));
  }

  /** Returns a batch whose home is this queue, or fails with {@code BATCH_NOT_FOUND}. */
  public Batch getBatch(String key) {
    return batches.get(key);
  }

  /**
   * Closes a batch, and cancels first its callbacks and then its unfinished members. A running
   * member stays unfinished until its handler stops. A large batch takes several requests, each
   * with its own deadline. After an error, call this method again.
   */
  public CancelledBatch cancelBatch(String key) {
    return batches.cancel(key);
  }

  /** Stops the dead and cancelled members of a batch from holding its callbacks. */
  public Batch acceptBatchFailures(String key) {
    return batches.acceptFailures(key);
  }

  /** Enqueues in a transaction. See {@link #enqueueIn(Connection, NewMessage)}. */
  public String enqueueIn(Connection transaction, T data) throws SQLException {
    return enqueueIn(transaction, NewMessage.<T>of(data));
  }

  /**
   * Enqueues a message in the caller's transaction. It needs no running server. After the commit, a
   * server assigns the message's ID and creates the queue if it is missing and its policy allows.
   *
   * @param transaction a connection to the server's database; in auto-commit mode, the message is
   *     committed when this method returns
   * @return the reference for {@link #resultByKey} and {@link #cancelByKey}: the message's
   *     idempotency key, which is generated if the message has none
   * @throws QueueBoxException with the code {@code INVALID_ARGUMENT} if the message is invalid; the
   *     caller must roll back
   * @throws SQLException if the statement fails; the caller must roll back
   */
  public String enqueueIn(Connection transaction, NewMessage<? extends T> message)
      throws SQLException {
    return client.transactions.enqueue(transaction, encode(message, ""));
  }

  /**
   * Completes a job of this queue and enqueues its follow-ups in the caller's transaction. Call it
   * first in the transaction and outside any savepoint. A row lock then protects the claim until
   * the transaction ends. After a rollback, it can be called again.
   *
   * <p>Commit before the handler returns. The worker ignores the handler's return value, and fails
   * the attempt if the transaction was not committed.
   *
   * @param transaction a connection to the server's database, with auto-commit off
   * @param result the result to store, or null for none
   * @throws QueueBoxException with the reason {@code CLAIM_LOST} if the claim is no longer held;
   *     the transaction's writes are then undone, and the caller must roll back
   * @throws SQLException if a statement fails, with the same effect on the transaction
   */
  public void completeIn(Connection transaction, Job<T> job, R result) throws SQLException {
    if (!Arguments.required("job", job).queue().equals(name)) {
      throw Errors.invalid("job", "belongs to queue " + job.queue() + ", not " + name);
    }
    // A tester's job is unknown to every database, even if this queue has a real client.
    Transactions own = job.lease.client.transactions;
    Transactions transactions = own.recorded() ? own : client.transactions;
    transactions.complete(transaction, job.lease, encodeResult(result), job.followUps);
  }

  /** Returns a message's state without waiting, or fails with {@code MESSAGE_NOT_FOUND}. */
  public MessageSnapshot<R> state(String id) {
    return producer.state(byId(id), this::decodeResult);
  }

  /** Like {@link #state}, but finds the message by its idempotency key or reference. */
  public MessageSnapshot<R> stateByKey(String key) {
    return producer.state(byKey(key), this::decodeResult);
  }

  /**
   * Waits until a message is completed and returns its result, or null if it has none.
   *
   * @throws QueueBoxException with the reason {@code MESSAGE_DEAD} or {@code MESSAGE_CANCELLED} if
   *     the message ended in another way, with the reason {@code RESULT_DROPPED} if it completed
   *     but its result could not be stored, or with the code {@code DEADLINE_EXCEEDED} if it is
   *     unfinished after the timeout
   */
  public R result(String id, Duration timeout) {
    return decodeResult(producer.await(byId(id), timeout));
  }

  /** Like {@link #result}, but finds the message by its idempotency key. */
  public R resultByKey(String key, Duration timeout) {
    return decodeResult(producer.await(byKey(key), timeout));
  }

  /**
   * Cancels a message and returns its state. A claimed message stays {@code PROCESSING}: its
   * handler is interrupted but can still complete it. A finished message keeps its state.
   */
  public MessageState cancel(String id) {
    return producer.cancel(
        CancelRequest.newBuilder().setMessageId(Arguments.text("message_id", id)));
  }

  /** Like {@link #cancel}, but finds the message by its idempotency key. */
  public MessageState cancelByKey(String key) {
    return producer.cancel(
        CancelRequest.newBuilder().setIdempotencyKey(Arguments.text("idempotency_key", key)));
  }

  /**
   * Stores a schedule that enqueues {@code data}, up to 64 KiB, at each tick, or replaces its
   * definition. It is safe to call at every start: no tick is repeated, and a paused schedule stays
   * paused. The name has up to 200 bytes. All tasks of a queue share its schedules.
   */
  public Schedule putSchedule(String name, T data, ScheduleOptions options) {
    return schedules.put(name, options, encode(NewMessage.<T>of(data), ""));
  }

  /** Returns a schedule, or fails with {@code SCHEDULE_NOT_FOUND}. */
  public Schedule getSchedule(String name) {
    return schedules.get(name);
  }

  /** Returns all schedules of the queue, including those in the server's configuration file. */
  public List<Schedule> listSchedules() {
    return schedules.list();
  }

  /**
   * Deletes a schedule and keeps its messages. It succeeds if there is no such schedule or queue,
   * so it is safe to call at every start.
   */
  public void deleteSchedule(String name) {
    schedules.delete(name);
  }

  /** Stops a schedule from enqueueing messages. */
  public Schedule pauseSchedule(String name) {
    return schedules.pause(name);
  }

  /** Continues a paused schedule. The ticks during the pause are not enqueued. */
  public Schedule resumeSchedule(String name) {
    return schedules.resume(name);
  }

  /** Enqueues a schedule's message now, even if it is paused, and returns the message's ID. */
  public String runSchedule(String name) {
    return runSchedule(name, Producer.newKey("auto-"));
  }

  /** Like {@link #runSchedule(String)}, but a call that repeats the key enqueues nothing. */
  public String runSchedule(String name, String idempotencyKey) {
    enqueueCheck.run();
    return schedules.run(name, idempotencyKey);
  }

  /** Returns the next ticks of a schedule. The count is at most 100, and zero means 5. */
  public List<Instant> previewSchedule(String name, int count) {
    return schedules.preview(name, count);
  }

  /** Like {@link #previewSchedule(String, int)}, for a timing that is not stored. */
  public List<Instant> previewSchedule(ScheduleOptions options, int count) {
    return schedules.preview(options, count);
  }

  /**
   * Returns the queue's message counts, which can be half a second old. It needs the observer role.
   *
   * @throws QueueBoxException with the reason {@code QUEUE_NOT_FOUND} if the queue does not exist
   *     yet, or {@code INVALID_ARGUMENT} if this object is a task
   */
  public QueueStats stats() {
    var request = GetQueueStatsRequest.newBuilder().setQueue(wholeQueue()).build();
    var method = AdminServiceGrpc.getGetQueueStatsMethod();
    return QueueStats.of(client.transport.callWithRetries(method, request, true));
  }

  /**
   * Stops deliveries to all workers. Running handlers, enqueues and schedules continue. It needs
   * the operator role, and fails as {@link #stats} does.
   */
  public void pause() {
    var request = PauseQueueRequest.newBuilder().setQueue(wholeQueue()).build();
    client.transport.callWithRetries(AdminServiceGrpc.getPauseQueueMethod(), request, true);
  }

  /**
   * Ends a pause, if there is one. It needs the operator role, and fails as {@link #stats} does.
   */
  public void resume() {
    var request = ResumeQueueRequest.newBuilder().setQueue(wholeQueue()).build();
    client.transport.callWithRetries(AdminServiceGrpc.getResumeQueueMethod(), request, true);
  }

  /**
   * Returns a page of the messages of a task, or of a queue and all its tasks. It needs the
   * observer role. A page can take several requests, each with its own deadline.
   *
   * @throws QueueBoxException with the reason {@code QUEUE_NOT_FOUND} if the queue does not exist
   *     yet, or {@code INVALID_ARGUMENT} if this object is the task "*"
   */
  public MessagePage<T> listMessages(ListOptions options) {
    return messages.list(Arguments.required("options", options), payloads);
  }

  /**
   * Makes the selected dead letters pending again, and returns their number. It ignores the ID of a
   * message that is missing or not dead. It needs the operator role, and either {@link
   * Selection#all} or a condition other than statuses. Its scope and errors are those of {@link
   * #listMessages}.
   *
   * <p>A large redrive takes several requests, each with its own deadline. After an error, such as
   * {@code QUEUE_FULL}, some messages may have changed; call this method again for the rest.
   */
  public long redrive(Selection selection) {
    return messages.redrive(selection);
  }

  /**
   * Permanently deletes the selected messages, except claimed ones, and returns their number. It
   * needs the admin role. The selection must have IDs or statuses, so that waiting messages are not
   * deleted by accident. In other respects it is like {@link #redrive}.
   */
  public long purge(Selection selection) {
    return messages.purge(selection);
  }

  /** Claims messages with the queue's default lease. */
  public List<Claim<T, R>> claim(int max, Duration wait) {
    return claim(max, wait, Duration.ZERO);
  }

  /**
   * Claims messages without a {@link Worker}. The caller must settle each claim. A message with an
   * undecodable payload is retried and omitted.
   *
   * @param max the maximum number of messages, from 1 to 1,000
   * @param wait how long to wait for the first message before returning an empty list
   * @param lease how long a claim lasts without renewal; zero uses the queue's default
   */
  public List<Claim<T, R>> claim(int max, Duration wait, Duration lease) {
    if (!task.isEmpty()) {
      throw Errors.invalid("task", "cannot be claimed separately; use a worker or its queue");
    }

    var claimer = new Claimer(client, name);
    var claims = new ArrayList<Claim<T, R>>();
    for (Lease held :
        claimer.claim(
            Arguments.positive("max_messages", max),
            Arguments.millis("lease_ms", lease),
            Arguments.millis("wait_ms", wait))) {
      try {
        claims.add(new Claim<>(this, held, decode(held.message.getPayload())));
      } catch (DecodeException | Error e) {
        log.warn("cannot decode {}; see its last error", held);
        held.settleOrLog(Settlement.forFailure(e)).join();
      }
    }

    claims.removeIf(claim -> !claim.lease.confirm());
    return claims;
  }

  /** Returns the queue's name, for a call that covers all of its tasks. */
  private String wholeQueue() {
    if (!task.isEmpty()) {
      throw Errors.invalid(
          "task", "cannot be counted, paused or resumed separately; use its queue");
    }
    return name;
  }

  private static WaitMessageRequest.Builder byId(String id) {
    return WaitMessageRequest.newBuilder().setMessageId(Arguments.text("message_id", id));
  }

  private static WaitMessageRequest.Builder byKey(String key) {
    return WaitMessageRequest.newBuilder()
        .setIdempotencyKey(Arguments.text("idempotency_key", key));
  }

  EnqueueRequest encode(NewMessage<? extends T> message, String fieldPrefix) {
    var request = Arguments.required(fieldPrefix + "message", message).options.clone();
    NewMessage.checkCombination(request.setQueue(name), fieldPrefix);
    return build(request, message, fieldPrefix);
  }

  private EnqueueRequest build(
      EnqueueRequest.Builder request, NewMessage<? extends T> message, String fieldPrefix) {
    request.putAllAttributes(task.isEmpty() ? Map.of() : Map.of(TASK_ATTRIBUTE, task));
    if (request.getAttributesOrDefault(TASK_ATTRIBUTE, "").equals(ANY_TASK)) {
      throw Errors.invalid("task", "\"*\" is only for handlers; enqueue a task by its name");
    }

    if (settings != null) {
      client.declarer.declareOnce(settings);
    }

    return request
        .setContentType(
            message.options.getContentType().isEmpty()
                ? payloads.contentType()
                : message.options.getContentType())
        .setPayload(Arguments.encode(fieldPrefix + "payload", payloads, message.data))
        .build();
  }

  T decode(ByteString payload) {
    try {
      return payloads.decode(payload.toByteArray());
    } catch (Exception | StackOverflowError e) {
      throw new DecodeException(Errors.describe(e));
    }
  }

  ByteString encodeResult(R result) {
    return result == null ? ByteString.EMPTY : Arguments.encode("result", results, result);
  }

  R decodeResult(ByteString result) {
    try {
      return result.isEmpty() ? null : results.decode(result.toByteArray());
    } catch (Exception e) {
      throw Errors.invalid("result", "cannot be decoded; check the queue's result type", e);
    }
  }
}

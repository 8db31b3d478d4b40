package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.util.concurrent.Uninterruptibles;
import dev.queuebox.v1.ClaimedMessage;
import dev.queuebox.v1.Message;
import io.grpc.Status;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The state of one claim. It is shared by the handler, the {@link Renewer} and the {@link Settler}.
 */
final class Lease {
  /**
   * Limits one renewal or settlement request. A shorter limit would discard the successes of a slow
   * database, and keepalive pings detect a dead connection.
   */
  static final long CALL_TIMEOUT_MS = 10_000;

  private static final int ROOM_RETRIES = 30;
  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  final Message message;
  final String token;
  final Signal signal;
  final Checkpoints checkpoints;
  final QueueBox client;

  volatile long durationMs;

  /** The local time until which the lease certainly lasts (K2). */
  volatile long deadline;

  /** Until work starts, a renewal can confirm the claim up to this time, despite the deadline. */
  private volatile long confirmBy;

  /**
   * True once a client transaction has tried to complete the message. The transaction may hold the
   * row lock, so requests for this claim are not batched with others. The lock also protects the
   * claim, so the deadline does not apply.
   */
  volatile boolean transactional;

  // After the lease is added to the Renewer, only its thread uses these fields.
  long nextRenewal;
  int renewalFailures;

  private boolean settled;
  private QueueBoxException loss;

  /** {@code sent} is when the claim was requested, because the response may have been delayed. */
  Lease(QueueBox client, ClaimedMessage claimed, long sent) {
    this.client = client;
    message = claimed.getMessage();
    token = claimed.getClaimToken();
    signal = new Signal(client.transport.callbacks);
    checkpoints = new Checkpoints(client.transport, this, message.getCheckpoint());

    durationMs = claimed.getLeaseRemainingMs();
    deadline = sent + durationMs;
    long now = Threads.now();
    confirmBy = now + durationMs;

    // The interval counts from the request, so after a long poll it has already passed.
    long delay = Math.min(firstRenewalMs(), Math.max(sent + durationMs / 3 - now, 100));
    nextRenewal = certain() ? now + Math.min(delay, (deadline - now) / 2) : now;
  }

  String id() {
    return message.getMessageId();
  }

  String queue() {
    return message.getQueue();
  }

  String task() {
    return message.getAttributesOrDefault(JobQueue.TASK_ATTRIBUTE, "");
  }

  /** The first renewal is early, because a stream reports only on claims that it has renewed. */
  long firstRenewalMs() {
    return Math.min(1000, durationMs / 3);
  }

  long retryDelayMs(int failures, QueueBoxException error) {
    return Math.max(
        error.retryDelayMs, Threads.backoff(failures, Threads.clamp(durationMs / 10, 10, 1000)));
  }

  /** Returns the local time at which the claim counts as lost. */
  long expiry() {
    return Math.max(deadline, confirmBy);
  }

  private boolean certain() {
    return deadline - Threads.now() >= durationMs / 5;
  }

  /** Waits until enough of the lease is certainly left to start work. False means it has ended. */
  boolean confirm() {
    while (held()) {
      if (certain()) {
        confirmBy = 0;
        return true;
      }
      // With so little time left, a renewal is already due or in flight.
      Uninterruptibles.sleepUninterruptibly(10, MILLISECONDS);
    }
    return false;
  }

  /** Returns whether the claim can be renewed or settled. */
  synchronized boolean held() {
    if (!transactional && Threads.now() >= expiry()) {
      lose(
          Errors.lost(
              "no renewal succeeded in time, or the attempt reached the queue's time limit"));
    }
    return !settled && loss == null;
  }

  synchronized void requireHeld() {
    if (!held()) {
      throw loss != null
          ? loss.rethrown()
          : Errors.local(
              Status.Code.FAILED_PRECONDITION, "CLAIM_SETTLED", this + " is already settled");
    }
  }

  /** Records a lost claim, unless its settlement has begun. */
  synchronized void lose(QueueBoxException error) {
    if (settled || loss != null) {
      return;
    }

    client.renewer.remove(this);
    if (committed(error)) {
      settled = true;
      return;
    }

    loss = error;
    signal.raise(CancelCause.LOST);
    // When the client closes, a committed transaction may not have been detected yet.
    if (!transactional || !client.transport.closed()) {
      log.warn("abandoning {}: {}", this, error.getMessage());
    }
  }

  /** Returns whether the error is expected after a client transaction completed the message. */
  private boolean committed(QueueBoxException error) {
    return transactional && error.endsClaim() && !error.reason().equals("CLAIM_LOST");
  }

  synchronized void beginTransaction() {
    requireHeld();
    transactional = true;
  }

  /** Stops renewal and sends the settlement (K4). The future fails with QueueBoxException. */
  CompletableFuture<Outcome> settle(Settlement settlement) {
    synchronized (this) {
      try {
        requireHeld();
      } catch (QueueBoxException e) {
        return CompletableFuture.failedFuture(e);
      }
      settled = true;
      client.renewer.remove(this);
    }

    // After a commit, the server refuses the report of a rollback. A span would show a failure.
    boolean failure = settlement instanceof Settlement.Retry || settlement.exhausted();
    boolean traced = !(transactional && failure);
    try (var span =
        traced
            ? client.tracing.startSettle(settlement.operation(), message)
            : Tracing.ActiveSpan.NONE) {
      var future = client.settler.submit(this, settlement.toItem(this, client.tracing));
      future.whenComplete((outcome, error) -> span.end(error));
      return future;
    }
  }

  /** Undoes a settlement that was rejected. Renewal resumes unless the claim ended. */
  synchronized void settlementRejected(QueueBoxException error) {
    settled = false;
    if (error.endsClaim()) {
      lose(error);
    } else {
      client.renewer.resume(this);
    }
  }

  /**
   * Settles for a caller that cannot handle errors. If the server refuses a result, the message is
   * completed without it. If it can never store a follow-up, the message is dead-lettered. After
   * any other rejection, it is retried. The future never fails.
   */
  CompletableFuture<Outcome> settleOrLog(Settlement settlement) {
    if (settlement instanceof Settlement.Complete complete && !complete.resultError().isEmpty()) {
      // An encoder's error text can quote the result.
      log.warn(
          "the result of {} was dropped, because it cannot be stored; see its last error", this);
    }

    return settleWhenRoom(settlement, 0)
        .exceptionallyCompose(
            thrown -> {
              Throwable error = thrown instanceof CompletionException ? thrown.getCause() : thrown;
              if (!held()) {
                return CompletableFuture.failedFuture(error);
              }

              if (settlement instanceof Settlement.Complete complete
                  && error instanceof QueueBoxException e
                  && e.permanent()) {
                if (e.field().endsWith("result") && !complete.result().isEmpty()) {
                  return settleOrLog(Settlement.Complete.withoutResult(e, complete.followUps()));
                }
                if (!complete.followUps().isEmpty()) {
                  log.error("dead-lettering {}: a follow-up was refused: {}", this, e.getMessage());
                  return settle(Settlement.forFailure(e.asInvalidFollowUp()));
                }
              }

              log.warn(
                  "{} was rejected for {}; retrying the message: {}",
                  settlement.operation(),
                  this,
                  error.getMessage());
              return settle(Settlement.forFailure(error));
            })
        .exceptionally(
            wrapped -> {
              var error = (QueueBoxException) wrapped.getCause();
              if (!error.endsClaim()) {
                log.warn("settlement failed for {}: {}", this, error.getMessage());
              }
              lose(error);
              return null;
            });
  }

  /** Repeats a completion whose follow-ups have no room. The lease is renewed meanwhile. */
  private CompletableFuture<Outcome> settleWhenRoom(Settlement settlement, int retries) {
    return settle(settlement)
        .exceptionallyCompose(
            error -> {
              boolean noRoom = error instanceof QueueBoxException e && e.noRoom();
              if (!noRoom || retries == ROOM_RETRIES || !held()) {
                return CompletableFuture.failedFuture(error);
              }

              if (retries == 0) {
                log.warn("{} waits for room for its follow-ups: {}", this, error.getMessage());
              }
              int next = retries + 1;
              return client.settler.pause(1000).thenCompose(v -> settleWhenRoom(settlement, next));
            });
  }

  @Override
  public String toString() {
    String source = task().isEmpty() ? queue() : queue() + ", task " + task();
    return "message " + id() + " (queue " + source + ", attempt " + message.getAttempt() + ")";
  }
}

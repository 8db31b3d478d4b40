package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import dev.queuebox.v1.BatchSettleRequest;
import dev.queuebox.v1.SettleItem;
import dev.queuebox.v1.SettleResult;
import dev.queuebox.v1.WorkerServiceGrpc;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/**
 * Sends settlements on its own thread, so a handler's interrupt or gRPC context cannot abort them.
 * A settlement is sent at once if no call is in flight. Otherwise it joins the next batch.
 */
final class Settler {
  private static final int MAX_BATCH_BYTES = 2 << 20;

  /** A call that takes longer than this no longer delays the next batch. */
  private static final long SLOW_CALL_MS = 200;

  private record Pending(
      Lease lease,
      SettleItem item,
      CompletableFuture<Outcome> future,
      long deadline,
      int failures,
      boolean unknown) {}

  private final Transport transport;
  private final ScheduledThreadPoolExecutor loop;
  private final Queue<Pending> waiting = new ConcurrentLinkedQueue<>();
  private final AtomicBoolean busy = new AtomicBoolean();

  Settler(Transport transport, Consumer<Throwable> onError) {
    this.transport = transport;
    loop = Threads.eventLoop("settler", onError);
  }

  CompletableFuture<Outcome> submit(Lease lease, SettleItem item) {
    var future = new CompletableFuture<Outcome>();
    long deadline = lease.transactional ? Threads.now() + lease.durationMs : lease.expiry();
    add(new Pending(lease, item, future, deadline, 0, false));
    return future;
  }

  /** Returns a future that completes after the delay, on the settler's thread. */
  CompletableFuture<Void> pause(long delayMs) {
    var elapsed = new CompletableFuture<Void>();
    loop.schedule(() -> elapsed.complete(null), delayMs, MILLISECONDS);
    return elapsed;
  }

  void close() {
    Threads.exitWhenIdle(loop);
  }

  private void add(Pending pending) {
    if (pending.lease.transactional) {
      loop.execute(() -> send(List.of(pending), () -> {}));
    } else {
      waiting.add(pending);
      flushIfIdle();
    }
  }

  private void flushIfIdle() {
    if (!waiting.isEmpty() && busy.compareAndSet(false, true)) {
      loop.execute(this::flush);
    }
  }

  private void becomeIdle() {
    busy.set(false);
    flushIfIdle();
  }

  private void flush() {
    var batch = new ArrayList<Pending>();
    long bytes = 0;
    int followUps = 0;
    while (!waiting.isEmpty() && batch.size() < Arguments.MAX_BATCH) {
      SettleItem next = waiting.element().item;
      bytes += next.getSerializedSize();
      followUps += next.getComplete().getFollowUpsCount();
      if (!batch.isEmpty() && (bytes > MAX_BATCH_BYTES || followUps > Arguments.MAX_BATCH)) {
        break;
      }
      batch.add(waiting.remove());
    }
    if (batch.isEmpty()) {
      becomeIdle();
      return;
    }

    var slow = loop.schedule(this::becomeIdle, SLOW_CALL_MS, MILLISECONDS);
    send(
        batch,
        () -> {
          if (slow.cancel(false)) {
            becomeIdle();
          }
        });
  }

  private void send(List<Pending> batch, Runnable onReturn) {
    var request = BatchSettleRequest.newBuilder();
    for (Pending pending : batch) {
      request.addItems(pending.item);
    }

    transport.callAsync(
        WorkerServiceGrpc.getBatchSettleMethod(),
        request.build(),
        Lease.CALL_TIMEOUT_MS,
        loop,
        response -> {
          onReturn.run();
          onResponse(batch, response.getResultsList());
        },
        error -> {
          onReturn.run();
          onBatchFailure(batch, error);
        });
  }

  private void onResponse(List<Pending> batch, List<SettleResult> results) {
    if (results.size() != batch.size()) {
      onBatchFailure(batch, Errors.badResponse("the wrong number of results"));
      return;
    }

    for (int i = 0; i < batch.size(); i++) {
      SettleResult result = results.get(i);
      Outcome outcome = outcomeOf(result);
      if (result.hasError()) {
        onFailure(batch.get(i), Errors.fromItem(result.getError()));
      } else if (outcome == null) {
        onFailure(batch.get(i), Errors.badResponse("an unknown outcome"));
      } else {
        batch.get(i).future.complete(outcome);
      }
    }
  }

  private void onBatchFailure(List<Pending> batch, QueueBoxException error) {
    if (batch.size() > 1 && !retryable(error) && !transport.closed()) {
      // One item may have caused the rejection. Split the batch so that the others succeed.
      send(batch.subList(0, batch.size() / 2), () -> {});
      send(batch.subList(batch.size() / 2, batch.size()), () -> {});
    } else {
      batch.forEach(pending -> onFailure(pending, error));
    }
  }

  private void onFailure(Pending pending, QueueBoxException error) {
    boolean unknown = pending.unknown || error.outcomeUnknown;
    long delay = pending.lease.retryDelayMs(pending.failures, error);

    if (!retryable(error)) {
      // If an earlier request was applied after all, the server refuses any other settlement.
      var rejection = error.rethrown();
      rejection.outcomeUnknown = unknown;
      pending.lease.settlementRejected(error);
      pending.future.completeExceptionally(rejection);
    } else if (Threads.now() + delay < pending.deadline) {
      transport.warnRetrying("BatchSettle", error);
      var next =
          new Pending(
              pending.lease,
              pending.item,
              pending.future,
              pending.deadline,
              pending.failures + 1,
              unknown);
      loop.schedule(() -> add(next), delay, MILLISECONDS);
    } else {
      pending.future.completeExceptionally(transport.unavailable(error, unknown));
    }
  }

  private static boolean retryable(QueueBoxException error) {
    return error.temporary() || error.external || error.code() == Status.Code.UNAUTHENTICATED;
  }

  private static Outcome outcomeOf(SettleResult result) {
    return switch (result.getOutcome()) {
      case SETTLE_OUTCOME_COMPLETED -> Outcome.COMPLETED;
      case SETTLE_OUTCOME_DEAD -> Outcome.DEAD;
      case SETTLE_OUTCOME_RELEASED -> Outcome.RELEASED;
      case SETTLE_OUTCOME_CANCELLED -> Outcome.CANCELLED;
      case SETTLE_OUTCOME_RETRIED -> Outcome.RETRIED;
      default -> null;
    };
  }
}

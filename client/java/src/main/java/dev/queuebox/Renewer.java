package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.collect.Lists;
import dev.queuebox.v1.BatchRenewRequest;
import dev.queuebox.v1.HeartbeatRequest;
import dev.queuebox.v1.RenewItem;
import dev.queuebox.v1.RenewResponse;
import dev.queuebox.v1.RenewResult;
import dev.queuebox.v1.Revocation;
import dev.queuebox.v1.WorkerServiceGrpc;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.function.Consumer;

/**
 * Renews a client's leases in batches, on a platform thread that runs no handler (K1, K2).
 *
 * <p>Renewals use the Heartbeat stream, which also reports cancellations. Retries use BatchRenew,
 * so leases survive if the server or a proxy refuses the stream.
 */
final class Renewer {
  private static final long NEVER = Long.MAX_VALUE;

  private final Transport transport;
  private final ScheduledThreadPoolExecutor loop;
  private final Map<String, Lease> byToken = new ConcurrentHashMap<>();
  private HeartbeatStream stream;
  private Future<?> timer;
  private long wakeTime = NEVER;

  Renewer(Transport transport, Consumer<Throwable> onError) {
    this.transport = transport;
    loop = Threads.eventLoop("renewer", onError);
  }

  void add(List<Lease> leases) {
    long first = NEVER;
    for (Lease lease : leases) {
      first = Math.min(first, lease.nextRenewal);
      byToken.put(lease.token, lease);
    }
    wakeBy(first);
  }

  /** Restarts the renewal of a lease, which may be overdue. */
  void resume(Lease lease) {
    byToken.put(lease.token, lease);
    wakeBy(0);
  }

  void remove(Lease lease) {
    byToken.remove(lease.token);
  }

  void close() {
    wakeBy(0);
    Threads.exitWhenIdle(loop);
  }

  private synchronized void wakeBy(long time) {
    if (time < wakeTime) {
      if (timer != null) {
        timer.cancel(false);
      }
      wakeTime = time;
      timer = loop.schedule(this::renewDue, time - Threads.now(), MILLISECONDS);
    }
  }

  private void renewDue() {
    synchronized (this) {
      wakeTime = NEVER;
    }

    long now = Threads.now();
    long next = NEVER;
    var byQueue = new HashMap<String, List<Lease>>();
    for (Lease lease : byToken.values()) {
      if (transport.closed()) {
        lease.lose(Errors.lost("the client is closed"));
      }
      if (!lease.held()) {
        continue;
      }

      // Renew slightly early, so that leases from different claims share a request.
      long early = lease.renewalFailures == 0 ? lease.firstRenewalMs() / 2 : 0;
      if (lease.nextRenewal <= now + early) {
        lease.nextRenewal = NEVER;
        if (lease.transactional) {
          send(List.of(lease));
        } else {
          byQueue.computeIfAbsent(lease.queue(), queue -> new ArrayList<>()).add(lease);
        }
      }

      next =
          Math.min(next, Math.min(lease.nextRenewal, lease.transactional ? NEVER : lease.expiry()));
    }

    wakeBy(next);
    byQueue.values().forEach(due -> Lists.partition(due, Arguments.MAX_BATCH).forEach(this::send));
    if (byToken.isEmpty() && stream != null) {
      stream.close("no leases remain");
    }
  }

  private void send(List<Lease> batch) {
    var items = new ArrayList<RenewItem>();
    for (Lease lease : batch) {
      items.add(RenewItem.newBuilder().setMessageId(lease.id()).setClaimToken(lease.token).build());
    }

    String queue = batch.get(0).queue();
    long sent = Threads.now();
    Consumer<QueueBoxException> onFailure = error -> retry(batch, error);
    if (batch.stream().anyMatch(lease -> lease.transactional || lease.renewalFailures > 0)) {
      var request = BatchRenewRequest.newBuilder().setQueue(queue).addAllItems(items).build();
      transport.callAsync(
          WorkerServiceGrpc.getBatchRenewMethod(),
          request,
          Lease.CALL_TIMEOUT_MS,
          loop,
          response -> onResults(batch, response.getResultsList(), sent, false),
          onFailure);
      return;
    }

    if (stream == null) {
      stream = new HeartbeatStream(transport, loop, this::onRevocation, this::onStreamClosed);
      // A ping needs no database, so its timeout soon ends a stream that a proxy holds back.
      long timeoutMs = Math.max(batch.get(0).durationMs / 4, 500);
      stream.send(HeartbeatRequest.newBuilder(), timeoutMs, results -> {}, error -> {});
    }

    stream.send(
        HeartbeatRequest.newBuilder().setQueue(queue).addAllRenewals(items),
        Lease.CALL_TIMEOUT_MS,
        results -> onResults(batch, results, sent, true),
        onFailure);
  }

  private void onResults(
      List<Lease> batch, List<RenewResult> results, long sent, boolean streamed) {
    if (results.size() != batch.size()) {
      retry(batch, Errors.badResponse("the wrong number of results"));
      return;
    }

    long percent = Threads.jitter(100); // One value for the batch keeps its leases together.
    for (int i = 0; i < batch.size(); i++) {
      Lease lease = batch.get(i);
      if (results.get(i).hasError()) {
        var error = Errors.fromItem(results.get(i).getError());
        if (error.endsClaim()) {
          lease.lose(error);
        } else {
          retry(List.of(lease), error);
        }
        continue;
      }

      RenewResponse renewed = results.get(i).getRenewed();
      if (!renewed.getLeaseCapped()) {
        lease.durationMs = renewed.getLeaseRemainingMs();
      }
      lease.deadline = sent + renewed.getLeaseRemainingMs();
      lease.renewalFailures = 0;

      long interval =
          streamed || lease.transactional ? lease.durationMs / 3 : lease.firstRenewalMs();
      schedule(lease, sent + interval * percent / 100);

      if (lease.held()) {
        wakeBy(lease.expiry());
        if (renewed.getCancelRequested()) {
          lease.signal.raise(CancelCause.CANCELLED);
        }
      }
    }
  }

  private void retry(List<Lease> batch, QueueBoxException error) {
    Lease first = batch.get(0);
    // A timeout is expected while a client transaction holds the row lock.
    boolean locked = batch.size() == 1 && first.transactional;
    if (!locked && first.renewalFailures > 0) {
      transport.warnRetrying("BatchRenew", error);
    }

    long time =
        Threads.now()
            + (locked ? first.durationMs / 6 : first.retryDelayMs(first.renewalFailures, error));
    for (Lease lease : batch) {
      lease.renewalFailures++;
      schedule(lease, time);
    }
  }

  private void schedule(Lease lease, long time) {
    lease.nextRenewal = time;
    wakeBy(transport.closed() ? 0 : time);
  }

  private void onRevocation(Revocation revocation) {
    Lease lease = byToken.get(revocation.getClaimToken());
    if (lease == null) {
      return;
    }
    if (!revocation.getClaimLost()) {
      lease.signal.raise(CancelCause.CANCELLED);
    } else if (!lease.transactional) {
      // After a client transaction, only a renewal can distinguish a commit from a lost claim.
      lease.lose(Errors.lost("the server revoked it"));
    }
  }

  /** Renews every lease soon, so that the next stream reports its cancellation. */
  private void onStreamClosed() {
    stream = null;
    long now = Threads.now();
    for (Lease lease : byToken.values()) {
      if (lease.nextRenewal != NEVER) {
        schedule(lease, Math.min(lease.nextRenewal, now + lease.firstRenewalMs()));
      }
    }
  }
}

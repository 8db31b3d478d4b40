package dev.queuebox;

import dev.queuebox.v1.ClaimRequest;
import dev.queuebox.v1.ClaimResponse;
import dev.queuebox.v1.EmptyReason;
import dev.queuebox.v1.WorkerServiceGrpc;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Claims messages from one queue and starts their renewal. It is used by one thread. */
final class Claimer {
  private static final Logger log = LoggerFactory.getLogger(Worker.class);

  private final QueueBox client;
  private final ClaimRequest.Builder request;

  /** Whether the most recent response said that the queue does not exist. */
  boolean queueUnknown;

  volatile boolean answered;

  /** The transient error of the most recent request, or null if it succeeded. */
  volatile QueueBoxException outage;

  private long sent;

  Claimer(QueueBox client, String queue) {
    this.client = client;
    request = ClaimRequest.newBuilder().setQueue(queue).setWorkerId(client.workerId);
  }

  /** Waits for a message. Failures are retried during the wait, or until the client's deadline. */
  List<Lease> claim(int max, long leaseMs, long waitMs) {
    return claim(
        max, leaseMs, waitMs, Threads.now() + Math.max(waitMs, client.transport.deadlineMs));
  }

  List<Lease> claim(int max, long leaseMs, long waitMs, long retryEnd) {
    long end = Threads.now() + waitMs;
    for (int empty = 0; ; empty++) {
      long start = Threads.now();
      // Retries share the claim ID, so the server repeats a lost response.
      request.setMaxMessages(max).setLeaseMs(leaseMs).setClaimId(UUID.randomUUID().toString());
      ClaimResponse response;
      try {
        response =
            client.transport.longPoll(
                WorkerServiceGrpc.getClaimMethod(),
                this::nextRequest,
                end,
                retryEnd,
                error -> outage = error);
      } catch (QueueBoxException e) {
        if (Thread.interrupted()) {
          releaseUndelivered();
          Thread.currentThread().interrupt();
        }
        throw e;
      }
      if (response.getMessagesCount() > max) {
        throw Errors.badResponse("more messages than requested");
      }

      answered = true;
      outage = null;
      queueUnknown = response.getEmptyReason() == EmptyReason.EMPTY_REASON_QUEUE_UNKNOWN;

      long now = Threads.now();
      if (response.getMessagesCount() > 0 || now >= end) {
        return hold(response);
      }
      if (now - start < 250) {
        // A draining server responds without waiting.
        Threads.sleep(Math.min(Threads.backoff(empty, 1000), end - now));
      }
    }
  }

  private ClaimRequest nextRequest(long waitMs) {
    sent = Threads.now();
    // After a failure, do not wait, so that the worker's status shows the recovery at once.
    return request.setWaitMs(outage == null ? waitMs : 0).build();
  }

  private List<Lease> hold(ClaimResponse response) {
    var leases =
        response.getMessagesList().stream()
            .map(claimed -> new Lease(client, claimed, sent))
            .toList();
    client.renewer.add(leases);
    return leases;
  }

  /** Repeats an interrupted claim and releases its messages, in case a response was in transit. */
  private void releaseUndelivered() {
    try {
      var response =
          client.transport.call(
              WorkerServiceGrpc.getClaimMethod(), nextRequest(0), client.transport.deadlineMs);
      var releases =
          hold(response).stream()
              .map(lease -> lease.settleOrLog(new Settlement.Release(0)))
              .toList();
      releases.forEach(CompletableFuture::join);
    } catch (QueueBoxException e) {
      log.debug("cannot repeat an interrupted claim; any leases will expire: {}", e.getMessage());
    }
  }
}

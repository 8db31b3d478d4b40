package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.util.concurrent.Uninterruptibles;
import com.google.protobuf.ByteString;
import dev.queuebox.v1.RenewRequest;
import dev.queuebox.v1.RenewResponse;
import dev.queuebox.v1.WorkerServiceGrpc;
import io.grpc.Context;
import io.grpc.Status;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.locks.ReentrantLock;

/** Saves the checkpoint and progress of one claim, one request at a time (CP1, CP2). */
final class Checkpoints {
  private static final int MAX_CHECKPOINT_BYTES = 16 << 10;
  private static final int MAX_PROGRESS_BYTES = 256;

  private final Transport transport;
  private final Lease lease;

  /** A monitor would pin a virtual thread during the request. */
  private final ReentrantLock lock = new ReentrantLock();

  private long sequence;
  private volatile ByteString checkpoint;

  /** The latest progress that this claim has stored. */
  volatile String progress = "";

  Checkpoints(Transport transport, Lease lease, ByteString delivered) {
    this.transport = transport;
    this.lease = lease;
    checkpoint = delivered;
  }

  static ByteString encode(Object value) {
    var bytes = Arguments.encode("checkpoint", Codec.json(Object.class), value);
    checkSize("checkpoint", bytes, MAX_CHECKPOINT_BYTES);
    return bytes;
  }

  static String checkProgress(String text) {
    checkSize(
        "progress", ByteString.copyFromUtf8(Arguments.text("progress", text)), MAX_PROGRESS_BYTES);
    return text;
  }

  private static void checkSize(String field, ByteString value, int max) {
    if (value.size() > max) {
      throw Errors.invalid(field, "must be at most " + max + " bytes, but has " + value.size());
    }
  }

  <C> Optional<C> decode(Codec<C> codec) {
    ByteString bytes = checkpoint;
    try {
      return Optional.ofNullable(bytes.isEmpty() ? null : codec.decode(bytes.toByteArray()));
    } catch (Exception e) {
      throw Errors.invalid("checkpoint", "cannot be decoded; check its type", e);
    }
  }

  void save(RenewRequest.Builder request) {
    request.setQueue(lease.queue()).setMessageId(lease.id()).setClaimToken(lease.token);

    lock.lock();
    try {
      // The renewal schedule is unchanged, because only a renewal on the stream enables signals.
      if (sendWhileHeld(request.setCheckpointSequence(++sequence).build()).getCancelRequested()) {
        lease.signal.raise(CancelCause.CANCELLED);
      }

      if (request.hasCheckpoint()) {
        checkpoint = request.getCheckpoint();
      }
      if (request.hasProgress()) {
        progress = request.getProgress();
      }
    } finally {
      lock.unlock();
    }
  }

  private RenewResponse sendWhileHeld(RenewRequest request) {
    for (int failures = 0; ; failures++) {
      lease.requireHeld();
      if (lease.transactional) {
        // The request would wait for the row lock of the handler's own transaction.
        throw Errors.invalid(
            request.hasCheckpoint() ? "checkpoint" : "progress",
            "must be saved before completeIn is called");
      }

      try {
        return send(request).join();
      } catch (CompletionException e) {
        var error = (QueueBoxException) e.getCause();
        if (error.endsClaim()) {
          lease.lose(error);
        }

        boolean retry = error.temporary() || error.code() == Status.Code.UNAUTHENTICATED;
        if (!retry || error.reason().equals("INTERNAL")) {
          throw error.rethrown();
        }

        transport.warnRetrying("Renew", error);
        Uninterruptibles.sleepUninterruptibly(lease.retryDelayMs(failures, error), MILLISECONDS);
      }
    }
  }

  /** Ignores interrupts and the caller's gRPC context, so that a stopping handler can save. */
  private CompletableFuture<RenewResponse> send(RenewRequest request) {
    var response = new CompletableFuture<RenewResponse>();
    Context.ROOT.run(
        () ->
            transport.callAsync(
                WorkerServiceGrpc.getRenewMethod(),
                request,
                Lease.CALL_TIMEOUT_MS,
                Runnable::run,
                response::complete,
                response::completeExceptionally));
    return response;
  }
}

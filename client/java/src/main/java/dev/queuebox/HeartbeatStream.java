package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import dev.queuebox.v1.HeartbeatRequest;
import dev.queuebox.v1.HeartbeatResponse;
import dev.queuebox.v1.RenewResult;
import dev.queuebox.v1.Revocation;
import dev.queuebox.v1.WorkerServiceGrpc;
import io.grpc.Status;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.StreamObserver;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.function.Consumer;

/** One Heartbeat call. It matches responses to requests. Only the renewal thread uses it. */
final class HeartbeatStream implements StreamObserver<HeartbeatResponse> {
  private record Pending(
      Future<?> timeout,
      Consumer<List<RenewResult>> onResults,
      Consumer<QueueBoxException> onFailure) {}

  private final ScheduledThreadPoolExecutor loop;
  private final Consumer<Revocation> onRevocation;
  private final Runnable onClose;
  private final StreamObserver<HeartbeatRequest> requests;
  private final Map<Long, Pending> bySequence = new HashMap<>();
  private long sequence;
  private boolean closed;

  HeartbeatStream(
      Transport transport,
      ScheduledThreadPoolExecutor loop,
      Consumer<Revocation> onRevocation,
      Runnable onClose) {
    this.loop = loop;
    this.onRevocation = onRevocation;
    this.onClose = onClose;
    requests =
        ClientCalls.asyncBidiStreamingCall(
            transport.newStream(WorkerServiceGrpc.getHeartbeatMethod(), loop), this);
  }

  void send(
      HeartbeatRequest.Builder request,
      long timeoutMs,
      Consumer<List<RenewResult>> onResults,
      Consumer<QueueBoxException> onFailure) {
    sequence++;
    requests.onNext(request.setSequence(sequence).build());
    var timeout = loop.schedule(() -> close("a renewal timed out"), timeoutMs, MILLISECONDS);
    bySequence.put(sequence, new Pending(timeout, onResults, onFailure));
  }

  /** Cancels the call and fails the requests that have no response. */
  void close(String why) {
    if (closed) {
      return;
    }

    closed = true;
    var error = Errors.local(Status.Code.UNAVAILABLE, "", why);
    requests.onError(error);
    onClose.run();

    for (Pending pending : bySequence.values()) {
      pending.timeout.cancel(false);
      pending.onFailure.accept(error);
    }
    bySequence.clear();
  }

  @Override
  public void onNext(HeartbeatResponse response) {
    response.getRevocationsList().forEach(onRevocation);

    Pending pending = bySequence.remove(response.getSequence());
    if (pending != null) {
      pending.timeout.cancel(false);
      pending.onResults.accept(response.getResultsList());
    }

    if (response.getDraining()) {
      close("the server is draining");
    }
  }

  @Override
  public void onError(Throwable failure) {
    // A closed channel calls this method before the constructor has returned.
    loop.execute(() -> close(failure.getMessage()));
  }

  @Override
  public void onCompleted() {
    close("the server closed the stream");
  }
}

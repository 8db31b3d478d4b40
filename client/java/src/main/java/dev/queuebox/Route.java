package dev.queuebox;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import org.slf4j.MDC;

/** A queue or task with its handler and middleware. */
record Route<T, R>(
    JobQueue<T, R> queue, Handler<T, ? extends R> handler, List<Middleware> middleware) {
  /** The settlement that a handler call selected, and its exception or null. */
  record Result(Settlement settlement, Throwable failure) {}

  Route {
    Arguments.required("queue", queue);
    Arguments.required("handler", handler);
  }

  /** Runs the handler on this thread. It never throws, and it resets the interrupt and the MDC. */
  Result invoke(Lease lease) {
    Map<String, String> logContext = MDC.getCopyOfContextMap();
    try {
      // Decode before interrupts are enabled. An interrupted codec would dead-letter the message.
      var job = new Job<>(lease, queue.decode(lease.message.getPayload()));
      lease.signal.attach();
      @SuppressWarnings("unchecked") // The codec rejects a wrong type from middleware.
      R result = (R) call(job, 0);
      if (lease.transactional) {
        // The server refuses this retry after a commit. Complete would succeed after a rollback,
        // without the application's writes.
        return new Result(
            new Settlement.Retry(
                "the transaction that completed the message was rolled back", null),
            null);
      }
      return new Result(completion(job, result), null);
    } catch (Throwable failure) {
      Settlement settlement = Settlement.forFailure(failure);
      if (lease.signal.cause() == CancelCause.SHUTDOWN
          && settlement instanceof Settlement.Retry retry
          && retry.delayMs() == null) {
        settlement = new Settlement.Release(0);
      }
      return new Result(settlement, failure);
    } finally {
      lease.signal.detach();
      MDC.setContextMap(logContext == null ? new HashMap<>() : logContext);
    }
  }

  /** The work has succeeded, so a result that cannot be encoded must not repeat it. */
  private Settlement completion(Job<T> job, R result) {
    try {
      return new Settlement.Complete(queue.encodeResult(result), job.followUps);
    } catch (QueueBoxException e) {
      return Settlement.Complete.withoutResult(e, job.followUps);
    }
  }

  private Object call(Job<T> job, int layer) throws Exception {
    Object result =
        layer == middleware.size()
            ? handler.handle(job)
            : middleware.get(layer).handle(job, () -> call(job, layer + 1));
    if (result instanceof CompletionStage<?> stage) {
      result = stage.toCompletableFuture(); // A minimal stage does not support get.
    }
    // The message must not be completed before the work is done.
    return result instanceof Future<?> future ? future.get() : result;
  }
}

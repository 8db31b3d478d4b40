package dev.queuebox;

import com.google.common.util.concurrent.Uninterruptibles;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.function.Predicate;
import java.util.stream.BaseStream;
import org.slf4j.MDC;

/** A queue or task with its handler and middleware. */
record Route<T, R>(
    JobQueue<T, R> queue, Handler<T, ? extends R> handler, List<Middleware> middleware) {
  /** The settlement that a handler call selected, and its exception or null. */
  record Result(Settlement settlement, Throwable failure) {}

  /** Whether a type is a reactive publisher. Reactive Streams is not a dependency. */
  private static final ClassValue<Boolean> PUBLISHERS =
      new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
          return type == Flow.Publisher.class
              || type.getName().equals("org.reactivestreams.Publisher")
              || (type.getSuperclass() != null && get(type.getSuperclass()))
              || Arrays.stream(type.getInterfaces()).anyMatch(this::get);
        }
      };

  Route {
    Arguments.required("queue", queue);
    Arguments.required("handler", handler);
  }

  /** Runs the handler on this thread. It never throws, and it resets the interrupt and the MDC. */
  Result invoke(Lease lease, Retries retries) {
    Map<String, String> logContext = MDC.getCopyOfContextMap();
    try {
      // Decode before interrupts are enabled. An interrupted codec would blame the payload.
      var job = new Job<>(lease, queue.decode(lease.message.getPayload()), retries);
      lease.signal.attach();
      @SuppressWarnings("unchecked") // The codec rejects a wrong type from middleware.
      R result = (R) call(job, 0);

      if (lease.transactional) {
        // The server refuses this retry after a commit. Complete would succeed after a rollback,
        // without the application's writes.
        String text = "the transaction that completed the message was rolled back";
        return new Result(retries.apply(lease, new Settlement.Retry(text, null)), null);
      }
      return new Result(completion(job, result), null);
    } catch (Throwable failure) {
      Settlement settlement = Settlement.forFailure(failure);
      // The shutdown may have caused the failure, so a release spares the message an attempt.
      boolean plainRetry = settlement instanceof Settlement.Retry retry && retry.delayMs() == null;
      if (lease.signal.cause() == CancelCause.SHUTDOWN && plainRetry) {
        settlement = new Settlement.Release(0);
      }
      return new Result(retries.apply(lease, settlement), failure);
    } finally {
      lease.signal.detach();
      MDC.setContextMap(logContext == null ? new HashMap<>() : logContext);
    }
  }

  /**
   * Returns the completion for a handler's result. A result that cannot be encoded is dropped, so
   * that the work is not repeated. A result that is itself unfinished work fails the attempt.
   */
  private Settlement completion(Job<T> job, R result) {
    boolean notRun =
        result instanceof Collection<?> items ? any(items, Route::hasNotRun) : hasNotRun(result);
    if (notRun) {
      throw unfinished(result, null);
    }

    try {
      return new Settlement.Complete(queue.encodeResult(result), job.followUps);
    } catch (QueueBoxException e) {
      // Encoding runs a stream, so its work may be what failed.
      if (result instanceof BaseStream) {
        throw unfinished(result, e);
      }
      return Settlement.Complete.withoutResult(e, job.followUps);
    }
  }

  /** Jackson would write a lambda, whose class is hidden, or a publisher as an ordinary object. */
  private static boolean hasNotRun(Object value) {
    return value != null && (value.getClass().isHidden() || PUBLISHERS.get(value.getClass()));
  }

  private static IllegalStateException unfinished(Object result, Throwable cause) {
    return new IllegalStateException(
        "the handler returned work that has not run ("
            + result.getClass().getName()
            + "); finish it first, or return a Future",
        cause);
  }

  private Object call(Job<T> job, int layer) throws Exception {
    Object result =
        layer == middleware.size()
            ? handler.handle(job)
            : middleware.get(layer).handle(job, () -> call(job, layer + 1));

    try {
      return await(result);
    } catch (ExecutionException e) {
      // Middleware must be able to catch the outcome that a future chose, like one that was thrown.
      Throwable cause = e.getCause();
      boolean chosen =
          cause instanceof SnoozeException
              || cause instanceof RejectException
              || cause instanceof RetryAfterException;
      throw chosen ? (RuntimeException) cause : e;
    }
  }

  /**
   * The message must not be completed before the work is done. A future can yield another. An
   * interrupt does not end the wait, because the work continues and must keep its slot (K8).
   */
  private static Object await(Object result) throws Exception {
    if (result instanceof CompletionStage<?> stage) {
      // A minimal stage does not support get.
      return await(Uninterruptibles.getUninterruptibly(stage.toCompletableFuture()));
    }
    if (result instanceof Future<?> future) {
      return await(Uninterruptibles.getUninterruptibly(future));
    }
    if (result instanceof Collection<?> items && any(items, Route::isFuture)) {
      return awaitAll(items);
    }
    return result;
  }

  /** Throws the first failure only after the other work has ended, which a retry would overlap. */
  private static List<Object> awaitAll(Collection<?> items) throws Exception {
    var values = new ArrayList<Object>();
    Exception first = null;
    for (Object item : items) {
      try {
        values.add(await(item));
      } catch (Exception failure) {
        if (first == null) {
          first = failure;
        }
      }
    }

    if (first != null) {
      throw first;
    }
    return values;
  }

  private static boolean isFuture(Object value) {
    return value instanceof Future || value instanceof CompletionStage;
  }

  private static boolean any(Collection<?> items, Predicate<Object> test) {
    try {
      return items.stream().anyMatch(test);
    } catch (RuntimeException unreadable) {
      // A lazy JPA collection, for example. Encoding fails too, and drops the result.
      return false;
    }
  }
}

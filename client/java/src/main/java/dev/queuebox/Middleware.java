package dev.queuebox;

import java.util.concurrent.Callable;

/**
 * Code that runs around every handler of a worker, on the handler's thread.
 *
 * <p>To recognize the outcome that a handler or its future chose, catch {@link SnoozeException},
 * {@link RejectException} or {@link RetryAfterException}. Any other failure of a future arrives in
 * an {@code ExecutionException}.
 */
@FunctionalInterface
public interface Middleware {
  /** Calls {@code next} and returns its result, or another value of the queue's result type. */
  Object handle(Job<?> job, Callable<Object> next) throws Exception;
}

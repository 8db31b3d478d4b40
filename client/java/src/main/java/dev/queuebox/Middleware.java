package dev.queuebox;

import java.util.concurrent.Callable;

/** Code that runs around every handler of a worker, on the handler's thread. */
@FunctionalInterface
public interface Middleware {
  /** Calls {@code next} and returns its result, or another value of the queue's result type. */
  Object handle(Job<?> job, Callable<Object> next) throws Exception;
}

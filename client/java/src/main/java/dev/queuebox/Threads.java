package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.grpc.Status;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;

/** Threads and monotonic time. All times in this package are in milliseconds. */
final class Threads {
  private static final long ORIGIN = System.nanoTime();

  private Threads() {}

  static long now() {
    return (System.nanoTime() - ORIGIN) / 1_000_000;
  }

  static long clamp(long value, long min, long max) {
    return Math.max(min, Math.min(value, max));
  }

  /** Returns a delay that doubles with each failure, starting at 25 ms. */
  static long backoff(int failures, long limit) {
    return jitter(Math.min(25L << Math.min(failures, 16), limit));
  }

  /** Shortens a delay by up to 10%. */
  static long jitter(long delay) {
    return delay - ThreadLocalRandom.current().nextLong(delay / 10 + 1);
  }

  static void sleep(long millis) {
    try {
      Thread.sleep(Math.max(millis, 0));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw Errors.local(Status.Code.CANCELLED, "", "the thread was interrupted");
    }
  }

  /** Returns a factory whose threads have the caller's context class loader. */
  static ThreadFactory daemons(String name) {
    ClassLoader application = Thread.currentThread().getContextClassLoader();
    var count = new AtomicInteger();
    return task -> {
      // A pooled thread must not inherit the thread-local values of whichever caller started it.
      var thread =
          new Thread(null, task, "queuebox-" + name + "-" + count.incrementAndGet(), 0, false);
      // Newer JDKs give such a thread the system class loader, which cannot see into a Boot jar.
      thread.setContextClassLoader(application);
      thread.setDaemon(true);
      return thread;
    };
  }

  static ThreadPoolExecutor cachedPool(String name) {
    return new ThreadPoolExecutor(
        0, Integer.MAX_VALUE, 60_000, MILLISECONDS, new SynchronousQueue<>(), daemons(name));
  }

  /** Returns a task that also passes whatever it throws to {@code onError}. */
  static Runnable watched(Runnable task, Consumer<Throwable> onError) {
    return () -> {
      try {
        task.run();
      } catch (Throwable e) {
        onError.accept(e);
        throw e;
      }
    };
  }

  static ScheduledThreadPoolExecutor eventLoop(String name) {
    return eventLoop(name, error -> {});
  }

  /** Returns one thread. It reports what a task throws, which the task's future would hide. */
  static ScheduledThreadPoolExecutor eventLoop(String name, Consumer<Throwable> onError) {
    // A full heap can also end the thread between tasks, and keep the pool from replacing it.
    ThreadFactory threads = daemons(name);
    var loop =
        new ScheduledThreadPoolExecutor(1, work -> threads.newThread(watched(work, onError))) {
          @Override // execute also calls this method.
          public ScheduledFuture<?> schedule(Runnable task, long delay, TimeUnit unit) {
            return super.schedule(watched(task, onError), delay, unit);
          }
        };
    loop.setRemoveOnCancelPolicy(true);
    return loop;
  }

  /**
   * Ends the threads of a pool once they are idle. Unlike shutdown, this lets the callbacks of
   * aborted calls run, so that no caller waits forever.
   */
  static void exitWhenIdle(ThreadPoolExecutor pool) {
    pool.setKeepAliveTime(10, MILLISECONDS);
    pool.allowCoreThreadTimeOut(true);
  }
}

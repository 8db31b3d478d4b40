package dev.queuebox;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * The default executor for handlers. It wakes one thread at a time, so a batch of short tasks needs
 * few threads and context switches. A thread wakes another before it runs a task, so a blocked
 * handler never delays the rest. The {@link Poller} limits the number of tasks.
 */
final class HandlerPool implements Executor {
  private final ThreadPoolExecutor threads = Threads.cachedPool("handler");
  private final Queue<Runnable> waiting = new ConcurrentLinkedQueue<>();
  private final AtomicBoolean waking = new AtomicBoolean();

  @Override
  public void execute(Runnable task) {
    waiting.add(task);
    wake();
  }

  void close() {
    Threads.exitWhenIdle(threads);
  }

  private void wake() {
    if (!waiting.isEmpty() && waking.compareAndSet(false, true)) {
      try {
        threads.execute(this::drain);
      } catch (OutOfMemoryError e) {
        // The process cannot create a thread. The existing threads run the remaining tasks.
        waking.set(false);
        if (threads.getActiveCount() == 0) {
          throw e;
        }
      }
    }
  }

  private void drain() {
    waking.set(false);
    for (Runnable task = waiting.poll(); task != null; task = waiting.poll()) {
      wake();
      task.run();
    }
  }
}

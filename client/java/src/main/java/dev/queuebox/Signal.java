package dev.queuebox;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;

/** Delivers a job's cancellation as a cause, an interrupt and a future. */
final class Signal {
  private final Executor callbacks;
  private final CompletableFuture<CancelCause> future = new CompletableFuture<>();
  private CancelCause cause;
  private long raiseTime;
  private Thread thread;

  Signal(Executor callbacks) {
    this.callbacks = callbacks;
  }

  synchronized void raise(CancelCause reason) {
    if (cause != null) {
      return;
    }
    cause = reason;
    raiseTime = Threads.now();
    if (thread != null) {
      thread.interrupt();
    }
    future.completeAsync(() -> reason, callbacks);
  }

  synchronized CancelCause cause() {
    return cause;
  }

  /** Returns whether the signal was raised at least this long ago. */
  synchronized boolean olderThan(long millis) {
    return cause != null && Threads.now() - raiseTime >= millis;
  }

  CompletableFuture<CancelCause> future() {
    return future.copy();
  }

  /** Directs the interrupt at the current thread. */
  synchronized void attach() {
    thread = Thread.currentThread();
    if (cause != null) {
      thread.interrupt();
    }
  }

  /** Clears the interrupt. The lock ensures that none arrives during the thread's next job. */
  synchronized void detach() {
    thread = null;
    Thread.interrupted();
  }

  synchronized boolean attachedToCurrentThread() {
    return Thread.currentThread().equals(thread);
  }
}

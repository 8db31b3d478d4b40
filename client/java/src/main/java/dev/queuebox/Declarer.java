package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.util.concurrent.Uninterruptibles;
import dev.queuebox.v1.DeclareQueueRequest;
import dev.queuebox.v1.ProducerServiceGrpc;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Declares the settings of producers on its own thread, so that an enqueue needs no server. */
final class Declarer {
  private static final Logger log = LoggerFactory.getLogger(JobQueue.class);
  private static final long CLOSE_WAIT_MS = 2000;

  private final Transport transport;
  private final ScheduledThreadPoolExecutor loop = Threads.eventLoop("declarer");
  private final Set<DeclareQueueRequest> started = ConcurrentHashMap.newKeySet();
  private final Set<CountDownLatch> inFlight = ConcurrentHashMap.newKeySet();

  Declarer(Transport transport) {
    this.transport = transport;
  }

  void declareOnce(DeclareQueueRequest settings) {
    if (started.add(settings)) {
      send(settings.toBuilder().setDeferToWorkers(true).build(), 0);
    }
  }

  /** Waits briefly for calls in flight, so that the settings of a short program apply. */
  void close() {
    long end = Threads.now() + CLOSE_WAIT_MS;
    for (CountDownLatch call : inFlight) {
      if (!Uninterruptibles.awaitUninterruptibly(call, end - Threads.now(), MILLISECONDS)) {
        break;
      }
    }
    Threads.exitWhenIdle(loop);
  }

  private void send(DeclareQueueRequest request, int failures) {
    var call = new CountDownLatch(1);
    inFlight.add(call);
    loop.execute(
        () ->
            transport.callAsync(
                ProducerServiceGrpc.getDeclareQueueMethod(),
                request,
                transport.deadlineMs,
                loop,
                response -> {
                  Producer.declared(request.getQueue(), response);
                  finish(call);
                },
                error -> {
                  onFailure(request, failures, error);
                  finish(call);
                }));
  }

  private void finish(CountDownLatch call) {
    inFlight.remove(call);
    call.countDown();
  }

  private void onFailure(DeclareQueueRequest request, int failures, QueueBoxException error) {
    if (error.temporary() || error.external) {
      long delay = Math.max(error.retryDelayMs, Threads.backoff(failures, 1000));
      loop.schedule(() -> send(request, failures + 1), delay, MILLISECONDS);
    } else if (!transport.closed()) {
      log.warn("cannot declare the settings of queue {}: {}", request.getQueue(), error.toString());
    }
  }
}

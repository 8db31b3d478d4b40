package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;

class QueueBoxTesterTest {
  @AutoClose private final QueueBoxTester tester = new QueueBoxTester();
  private final JobQueue<String, String> queue =
      tester.client().queue("q", String.class, String.class);

  @Test
  void failureDiscardsFollowUpsButNotEnqueues() {
    var run =
        tester.run(
            queue,
            "a",
            job -> {
              job.followUp(queue, "discarded");
              queue.enqueueBatch(List.of(NewMessage.of("kept")));
              throw new IOException("failed");
            });
    assertEquals(Outcome.RETRIED, run.outcome());
    assertEquals("failed", run.failure().getMessage());
    assertEquals(List.of(), run.followUps(queue));
    assertEquals(List.of("kept"), tester.enqueued(queue).stream().map(Job::data).toList());
  }

  @Test
  void wrappedRejectionDeadLetters() {
    var future = CompletableFuture.<String>failedFuture(new RejectException("code", "text"));
    assertEquals(Outcome.DEAD, tester.run(queue, "a", job -> future.get()).outcome());
  }

  @Test
  void jobHasTheGivenAttemptAndOptions() {
    var message = NewMessage.of("a").attribute("k", "v");
    assertEquals(
        "v3",
        tester
            .attempt(3)
            .runMessage(queue, message, job -> job.attributes().get("k") + job.attempt())
            .result());
  }

  @Test
  void shutdownInterruptsAndReleases() {
    var run =
        tester
            .cancel(CancelCause.SHUTDOWN)
            .run(queue, "a", job -> new CompletableFuture<String>().get());
    assertEquals(Outcome.RELEASED, run.outcome());
  }
}

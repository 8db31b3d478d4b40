package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.util.List;
import java.util.Optional;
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
  void interruptedHandlerCanSaveACheckpoint() {
    var run =
        tester
            .cancel(CancelCause.SHUTDOWN)
            .checkpoint(1)
            .run(
                queue,
                "a",
                job -> {
                  job.saveCheckpoint(job.checkpoint(Integer.class).orElseThrow() + 1, "half");
                  return new CompletableFuture<String>().get();
                });
    assertEquals(Outcome.RELEASED, run.outcome());
    assertEquals(Optional.of(2), run.checkpoint(Integer.class));
    assertEquals("half", run.progress());
  }

  @Test
  void refusedCheckpointKeepsTheStoredOne() {
    queue.enqueue("a");
    var job = tester.enqueued(queue).get(0);
    job.saveCheckpoint(1);
    ArgumentsTest.assertInvalid("checkpoint", () -> job.saveCheckpoint("x".repeat(16 << 10)));
    ArgumentsTest.assertInvalid("progress", () -> job.saveCheckpoint(2, "é".repeat(129)));
    assertEquals(Optional.of(1), job.checkpoint(Integer.class));
  }

  @Test
  void onlyAJobThatWaitedHasAGroupOutcome() {
    var outcome = new GroupOutcome(3, 2, 1);
    queue.enqueueBatch(
        List.of(NewMessage.of("a").groupKey("g"), NewMessage.of("b").afterGroup("g")));
    assertEquals(
        List.of(Optional.empty(), Optional.of(outcome)),
        tester.groupOutcome(outcome).enqueued(queue).stream().map(Job::groupOutcome).toList());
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

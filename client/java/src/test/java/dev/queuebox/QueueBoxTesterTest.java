package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.common.reflect.Reflection;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.SubmissionPublisher;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class QueueBoxTesterTest {
  @AutoClose private final QueueBoxTester tester = new QueueBoxTester();
  private final JobQueue<String, String> queue =
      tester.client().queue("q", String.class, String.class);

  @Test
  void wildcardListsEveryTaskButNoPlainMessage() {
    queue.enqueue("plain");
    queue.task("first", String.class).enqueue("a");
    queue.task("second", String.class).enqueue("b");
    var jobs = tester.enqueued(queue.task("*", String.class));
    assertEquals(List.of("a", "b"), jobs.stream().map(Job::data).toList());
  }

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
  void returnedWorkThatHasNotSucceededIsRetried() {
    var any = tester.client().queue("q", String.class, Object.class);
    for (Object work :
        List.of(
            new SubmissionPublisher<String>(),
            List.of(new SubmissionPublisher<String>()),
            (Runnable) () -> {},
            (Callable<String>) () -> "later",
            Stream.of("not a number").map(Integer::valueOf),
            CompletableFuture.completedFuture(CompletableFuture.failedFuture(new IOException())))) {
      assertEquals(Outcome.RETRIED, tester.run(any, "a", job -> work).outcome(), work.toString());
    }
  }

  @Test
  void returnedCollectionOfFuturesDecidesTheOutcome() {
    var any = tester.client().queue("q", String.class, Object.class);
    var done = CompletableFuture.completedFuture("done");
    var failed = CompletableFuture.failedFuture(new IOException());
    assertEquals(Outcome.RETRIED, tester.run(any, "a", job -> List.of(done, failed)).outcome());
    assertEquals(List.of("done", 1), tester.run(any, "a", job -> List.of(done, 1)).result());
  }

  @Test
  void failedFutureDoesNotEndTheWaitForTheOthers() {
    var any = tester.client().queue("q", String.class, Object.class);
    var failed = CompletableFuture.failedFuture(new IOException());
    var slow =
        new FutureTask<String>(() -> "done") {
          @Override
          public String get() throws InterruptedException, ExecutionException {
            run();
            return super.get();
          }
        };
    assertEquals(Outcome.RETRIED, tester.run(any, "a", job -> List.of(failed, slow)).outcome());
    assertTrue(slow.isDone());
  }

  @Test
  void unreadableCollectionDoesNotRepeatTheWork() {
    var any = tester.client().queue("q", String.class, Object.class);
    var source = new ArrayList<>(List.of("a"));
    var stale = source.subList(0, 1);
    source.clear();
    assertEquals(Outcome.COMPLETED, tester.run(any, "a", job -> stale).outcome());
  }

  /** K8, K10: the work continues after the signal, so its outcome still counts. */
  @Test
  void cancelledJobWaitsForItsReturnedFuture() {
    var any = tester.client().queue("q", String.class, Object.class);
    var work =
        new FutureTask<String>(() -> "done") {
          @Override
          public String get() throws InterruptedException, ExecutionException {
            if (!Thread.currentThread().isInterrupted()) {
              run();
            }
            return super.get();
          }
        };
    var run = tester.cancel(CancelCause.CANCELLED).run(any, "a", job -> work);
    assertEquals(Outcome.COMPLETED, run.outcome());
    assertEquals("done", run.result());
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
  void onlyACallbackHasTheBatchOutcome() {
    var outcome = new BatchOutcome(3, 2, 1);
    String key = queue.startBatch(List.of(queue.member("a")), "b").key();
    var jobs = tester.batchOutcome(outcome).enqueued(queue);
    assertEquals(List.of(key, ""), jobs.stream().map(Job::batchKey).toList());
    assertEquals(List.of("", key), jobs.stream().map(Job::afterBatch).toList());
    assertEquals(
        List.of(new BatchOutcome(0, 0, 0), outcome), jobs.stream().map(Job::batchOutcome).toList());
  }

  @Test
  void invalidMessageStopsTheWholeBatch() {
    var members = new ArrayList<>(Collections.nCopies(1000, queue.member("a")));
    ArgumentsTest.assertInvalid(
        "after_batch", () -> queue.startBatch(members, NewMessage.of("b").orderingKey("k")));
    members.add(queue.member(NewMessage.of("a").batchKey("other")));
    ArgumentsTest.assertInvalid("members[1000].batch_key", () -> queue.startBatch(members, "b"));
    assertEquals(List.of(), tester.enqueued(queue));
  }

  @Test
  void largeMembersAreSplitBySize() {
    var half = queue.member("x".repeat(4 << 20)).request;
    assertEquals(2, Batches.fitting(List.of(half, queue.member("a").request, half)));
    assertEquals(1, Batches.fitting(List.of(queue.member("x".repeat(8 << 20)).request, half)));
  }

  @Test
  void shutdownInterruptsAndReleases() {
    var run =
        tester
            .cancel(CancelCause.SHUTDOWN)
            .run(queue, "a", job -> new CompletableFuture<String>().get());
    assertEquals(Outcome.RELEASED, run.outcome());
  }

  @Test
  void rollbackUndoesTransactionalEnqueues() throws SQLException {
    try (var connection = tester.watch(emptyDatabase()).getConnection()) {
      queue.enqueueIn(connection, "rolled back");
      connection.rollback();
      queue.enqueueIn(connection, "kept");
      var savepoint = connection.setSavepoint();
      queue.enqueueIn(connection, "undone");
      connection.rollback(savepoint);
      connection.commit();
      queue.enqueueIn(connection, "abandoned");
    }
    assertEquals(List.of("kept"), tester.enqueued(queue).stream().map(Job::data).toList());
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void handlerCompletesInItsTransaction(boolean commit) {
    var source = tester.watch(emptyDatabase());
    var run =
        tester.run(
            queue,
            "a",
            job -> {
              try (var connection = source.getConnection()) {
                job.followUp(queue, "next");
                queue.completeIn(connection, job, "done");
                if (commit) {
                  connection.commit();
                }
              }
              return "ignored";
            });
    assertEquals(commit ? Outcome.COMPLETED : Outcome.RETRIED, run.outcome());
    assertEquals(commit ? "done" : null, run.result());
    assertEquals(commit ? 1 : 0, run.followUps(queue).size());
  }

  /** Returns a data source that has transactions but refuses every statement. */
  private static DataSource emptyDatabase() {
    InvocationHandler connection =
        (proxy, method, arguments) ->
            switch (method.getName()) {
              case "getAutoCommit" -> false;
              case "setSavepoint" -> Reflection.newProxy(Savepoint.class, (p, m, a) -> null);
              case "commit", "rollback", "close" -> null;
              default -> throw new SQLException(method.getName());
            };
    return Reflection.newProxy(
        DataSource.class, (p, m, a) -> Reflection.newProxy(Connection.class, connection));
  }
}

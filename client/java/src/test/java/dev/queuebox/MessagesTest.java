package dev.queuebox;

import static dev.queuebox.ArgumentsTest.assertInvalid;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.google.protobuf.ByteString;
import dev.queuebox.v1.Message;
import io.grpc.Status;
import java.util.Collections;
import java.util.List;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

// Rules: K22
class MessagesTest {
  @AutoClose private final QueueBoxTester tester = new QueueBoxTester();
  private final JobQueue<String, Object> queue = tester.client().queue("q", String.class);

  @Test
  void nullNeverWidensASelection() {
    var selection = new Selection();
    assertInvalid("ids", () -> selection.ids((String[]) null));
    assertInvalid("ids", () -> selection.ids((List<String>) null));
    assertInvalid("ids", () -> selection.ids("1", null));
    assertInvalid("statuses", () -> selection.statuses((MessageStatus[]) null));
    assertInvalid("statuses", () -> selection.statuses(MessageStatus.DEAD, null));
    assertInvalid("statuses", () -> selection.statuses(MessageStatus.UNKNOWN));
    assertInvalid("ordering_key", () -> selection.orderingKey(null));
    assertInvalid("group_key", () -> selection.groupKey(null));
    assertInvalid("attributes", () -> selection.attributes(null));
    assertInvalid("attributes", () -> selection.attributes(Collections.singletonMap("a", null)));
    assertInvalid("selection", () -> new ListOptions().selection(null));
    assertInvalid("selection", () -> queue.redrive(null));
    assertInvalid("selection", () -> queue.purge(null));
    assertInvalid("task", () -> queue.task("", String.class));
  }

  @Test
  void everyStatusOfTheApiCanBeSelectedAndRead() {
    for (var status : dev.queuebox.v1.MessageStatus.values()) {
      if (status != dev.queuebox.v1.MessageStatus.UNRECOGNIZED && status.getNumber() > 0) {
        var listed = new ListedMessage<>(Message.newBuilder().setStatus(status).build(), null);
        assertEquals(
            List.of(status), new Selection().statuses(listed.status()).filter.getStatusesList());
      }
    }

    var newer = new ListedMessage<>(Message.newBuilder().setStatusValue(999).build(), null);
    assertEquals(MessageStatus.UNKNOWN, newer.status());
  }

  @Test
  void unreadableDataIsAnOrdinaryFailureOfTheHandlerThatReadsIt() {
    var message = Message.newBuilder().setPayload(ByteString.copyFromUtf8("not JSON")).build();
    assertInvalid("include_data", new ListedMessage<>(message, null)::data);
    var listed = new ListedMessage<>(message, Codec.json(String.class));
    assertInvalid("payload", listed::data);

    // A policy does not cover the job's own decode error.
    tester.retryPolicy(new RetryPolicy().maxAttempts(1));
    assertEquals(Outcome.DEAD, tester.run(queue, "a", job -> listed.data()).outcome());
  }

  @Test
  void testerRefusesTheCalls() {
    List<Executable> calls =
        List.of(
            () -> queue.listMessages(new ListOptions().pageToken(null)),
            () -> queue.redrive(new Selection().all()),
            () -> queue.purge(new Selection().ids("1")));
    for (var call : calls) {
      assertEquals(Status.Code.UNIMPLEMENTED, assertThrows(QueueBoxException.class, call).code());
    }
  }
}

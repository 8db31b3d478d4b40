package dev.queuebox;

import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.Message;
import java.util.List;

/** Keeps OpenTelemetry optional. The default methods trace nothing. */
interface Tracing {
  /** A span that is current on the thread that started it until it is closed. */
  interface ActiveSpan extends AutoCloseable {
    ActiveSpan NONE = new ActiveSpan() {};

    @Override
    default void close() {}

    /** Ends the span, on any thread. The failure is null after a success. */
    default void end(Throwable failure) {}
  }

  default ActiveSpan startEnqueue(String queue, int count) {
    return ActiveSpan.NONE;
  }

  default ActiveSpan startProcess(Message message) {
    return ActiveSpan.NONE;
  }

  default ActiveSpan startSettle(String operation, Message message) {
    return ActiveSpan.NONE;
  }

  /** Adds the current trace context to the messages that have none. */
  default List<EnqueueRequest> inject(List<EnqueueRequest> messages) {
    return messages;
  }
}

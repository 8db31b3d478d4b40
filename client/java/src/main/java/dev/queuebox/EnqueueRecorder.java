package dev.queuebox;

import dev.queuebox.v1.BatchEnqueueRequest;
import dev.queuebox.v1.BatchEnqueueResponse;
import dev.queuebox.v1.DeclareQueueRequest;
import dev.queuebox.v1.DeclareQueueResponse;
import dev.queuebox.v1.DeleteScheduleRequest;
import dev.queuebox.v1.DeleteScheduleResponse;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.EnqueueResponse;
import dev.queuebox.v1.PutScheduleRequest;
import dev.queuebox.v1.PutScheduleResponse;
import dev.queuebox.v1.RenewRequest;
import dev.queuebox.v1.RenewResponse;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;

/** Responds to the calls of a {@link QueueBoxTester} before they reach the network. */
final class EnqueueRecorder implements ClientInterceptor {
  private final List<EnqueueRequest> messages = new ArrayList<>();

  synchronized List<EnqueueRequest> messages() {
    return List.copyOf(messages);
  }

  synchronized void clear() {
    messages.clear();
  }

  /** Removes this instance, and not an equal message of another transaction. */
  @SuppressWarnings("ReferenceEquality")
  synchronized void remove(EnqueueRequest message) {
    messages.removeIf(recorded -> recorded == message);
  }

  synchronized EnqueueResponse add(EnqueueRequest message) {
    messages.add(message);
    return EnqueueResponse.newBuilder().setMessageId("test-" + messages.size()).build();
  }

  @Override
  public <Q, A> ClientCall<Q, A> interceptCall(
      MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
    return new ClientCall<>() {
      private Listener<A> listener;

      @Override
      public void start(Listener<A> listener, Metadata headers) {
        this.listener = listener;
      }

      @Override
      @SuppressWarnings("unchecked") // The request type determines the response type.
      public void sendMessage(Q request) {
        Status status = Status.OK;
        if (request instanceof EnqueueRequest message) {
          listener.onMessage((A) add(message));
        } else if (request instanceof BatchEnqueueRequest batch) {
          var response = BatchEnqueueResponse.newBuilder();
          batch.getRequestsList().forEach(message -> response.addResponses(add(message)));
          listener.onMessage((A) response.build());
        } else if (request instanceof DeclareQueueRequest) {
          listener.onMessage((A) DeclareQueueResponse.newBuilder().setApplied(true).build());
        } else if (request instanceof PutScheduleRequest put) {
          var response = PutScheduleResponse.newBuilder().setSchedule(put.getSchedule());
          listener.onMessage((A) response.build());
        } else if (request instanceof DeleteScheduleRequest) {
          listener.onMessage((A) DeleteScheduleResponse.getDefaultInstance());
        } else if (request instanceof RenewRequest) {
          listener.onMessage((A) RenewResponse.getDefaultInstance());
        } else {
          status =
              Status.UNIMPLEMENTED.withDescription(
                  "QueueBoxTester only records enqueues; use a server for "
                      + method.getBareMethodName());
        }
        listener.onClose(status, new Metadata());
      }

      @Override
      public void request(int count) {}

      @Override
      public void cancel(String message, Throwable cause) {}

      @Override
      public void halfClose() {}
    };
  }
}

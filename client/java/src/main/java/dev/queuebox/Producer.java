package dev.queuebox;

import com.google.protobuf.ByteString;
import dev.queuebox.v1.BatchEnqueueRequest;
import dev.queuebox.v1.CancelRequest;
import dev.queuebox.v1.DeadReason;
import dev.queuebox.v1.DeclareQueueResponse;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.EnqueueResponse;
import dev.queuebox.v1.ProducerServiceGrpc;
import dev.queuebox.v1.WaitMessageRequest;
import dev.queuebox.v1.WaitMessageResponse;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.security.SecureRandom;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The ProducerService calls for one queue, on encoded messages. */
record Producer(Transport transport, Tracing tracing, String queue, boolean generateKeys) {
  private static final Logger log = LoggerFactory.getLogger(JobQueue.class);

  private static final SecureRandom RANDOM = new SecureRandom();

  /** The time comes first, so that the database inserts new keys at the end of its index. */
  static String newKey(String prefix) {
    long micros = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    var hex = HexFormat.of();
    return prefix + hex.toHexDigits(micros, 14) + hex.toHexDigits(RANDOM.nextLong());
  }

  EnqueueRequest withKey(EnqueueRequest request) {
    return generateKeys && request.getIdempotencyKey().isEmpty()
        ? request.toBuilder().setIdempotencyKey(newKey("auto-")).build()
        : request;
  }

  EnqueueResponse enqueue(EnqueueRequest request) {
    return send(ProducerServiceGrpc.getEnqueueMethod(), List.of(request), traced -> traced.get(0));
  }

  List<EnqueueResponse> enqueueBatch(List<EnqueueRequest> requests) {
    var responses =
        send(
                ProducerServiceGrpc.getBatchEnqueueMethod(),
                requests,
                traced -> BatchEnqueueRequest.newBuilder().addAllRequests(traced).build())
            .getResponsesList();
    if (responses.size() != requests.size()) {
      throw Errors.badResponse("the wrong number of results");
    }
    return responses;
  }

  private <Q, A> A send(
      MethodDescriptor<Q, A> method,
      List<EnqueueRequest> messages,
      Function<List<EnqueueRequest>, Q> toRequest) {
    boolean idempotent = messages.stream().noneMatch(m -> m.getIdempotencyKey().isEmpty());
    Throwable failure = null;
    var span = tracing.startEnqueue(queue, messages.size());
    try (span) {
      return transport.callWithRetries(
          method, toRequest.apply(tracing.inject(messages)), idempotent);
    } catch (RuntimeException e) {
      failure = e;
      throw e;
    } finally {
      span.end(failure);
    }
  }

  MessageState cancel(CancelRequest.Builder request) {
    var response =
        transport.callWithRetries(
            ProducerServiceGrpc.getCancelMethod(), request.setQueue(queue).build(), true);
    return stateOf(response.getState());
  }

  static Declaration declared(String queue, DeclareQueueResponse response) {
    var differences = new ArrayList<Declaration.Difference>();
    for (var d : response.getDifferencesList()) {
      log.warn(
          "queue {} keeps its stored {} of {}, not the declared {}; update the queue or the code",
          queue,
          d.getField(),
          d.getStored(),
          d.getDeclared());
      differences.add(new Declaration.Difference(d.getField(), d.getDeclared(), d.getStored()));
    }
    return new Declaration(response.getApplied(), List.copyOf(differences));
  }

  <R> MessageSnapshot<R> state(WaitMessageRequest.Builder request, Function<ByteString, R> decode) {
    var response =
        transport.callWithRetries(
            ProducerServiceGrpc.getWaitMessageMethod(), request.setQueue(queue).build(), true);
    return new MessageSnapshot<>(
        response.getMessageId(),
        stateOf(response.getState()),
        response.getFinished(),
        decode.apply(response.getResult()),
        deadReason(response.getDeadReason()),
        response.getReasonCode(),
        response.getLastError(),
        response.getProgress(),
        response.getReplacedBy(),
        response.getAttempt(),
        response.hasCreateTime() ? Arguments.instant(response.getCreateTime()) : null,
        response.hasClaimTime() ? Arguments.instant(response.getClaimTime()) : null,
        response.hasFinishTime() ? Arguments.instant(response.getFinishTime()) : null,
        response.getRefused());
  }

  private static MessageState stateOf(dev.queuebox.v1.MessageState state) {
    try {
      return MessageState.valueOf(state.name().replace("MESSAGE_STATE_", ""));
    } catch (IllegalArgumentException e) {
      throw Errors.badResponse("an unknown state");
    }
  }

  static String deadReason(DeadReason reason) {
    return reason.name().replaceFirst("DEAD_REASON_(UNSPECIFIED)?", "");
  }

  ByteString await(WaitMessageRequest.Builder request, Duration timeout) {
    long end = Threads.now() + Arguments.millis("timeout", timeout);
    request.setQueue(queue);

    while (true) {
      var response =
          transport.longPoll(
              ProducerServiceGrpc.getWaitMessageMethod(),
              waitMs -> request.setWaitMs(waitMs).build(),
              end,
              end,
              error -> {});
      if (response.getFinished()) {
        return resultOf(response);
      }

      if (Threads.now() >= end) {
        throw Errors.local(
            Status.Code.DEADLINE_EXCEEDED,
            "",
            "message "
                + response.getMessageId()
                + " did not finish within "
                + timeout.toMillis()
                + " ms; check that a worker handles queue "
                + queue);
      }

      // If the message is deleted, its idempotency key could refer to a new message.
      request.setMessageId(response.getMessageId()).clearIdempotencyKey();
      Threads.sleep(50); // A draining server responds without waiting.
    }
  }

  private static ByteString resultOf(WaitMessageResponse response) {
    String subject = response.getRefused() ? "the message" : "message " + response.getMessageId();
    return switch (response.getState()) {
      case MESSAGE_STATE_COMPLETED -> {
        if (response.getReasonCode().equals("result_dropped")) {
          throw Errors.resultDropped(subject, response.getLastError());
        }
        yield response.getResult();
      }
      case MESSAGE_STATE_DEAD -> {
        String reason = deadReason(response.getDeadReason());
        throw new QueueBoxException(
            Status.Code.ABORTED,
            "MESSAGE_DEAD",
            subject
                + " is dead ("
                + (reason + " " + response.getReasonCode()).strip()
                + "): "
                + response.getLastError(),
            Map.of(
                "dead_reason",
                reason,
                "reason_code",
                response.getReasonCode(),
                "last_error",
                response.getLastError()),
            null);
      }
      default -> {
        String next = response.getReplacedBy();
        throw new QueueBoxException(
            Status.Code.ABORTED,
            "MESSAGE_CANCELLED",
            subject + " was cancelled" + (next.isEmpty() ? "" : " and replaced by message " + next),
            next.isEmpty() ? Map.of() : Map.of("replaced_by", next),
            null);
      }
    };
  }
}

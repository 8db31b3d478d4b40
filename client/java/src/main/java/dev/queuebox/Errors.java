package dev.queuebox;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.common.base.Throwables;
import com.google.common.collect.Iterables;
import com.google.common.graph.Traverser;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.MessageLite;
import com.google.rpc.ErrorInfo;
import com.google.rpc.RetryInfo;
import dev.queuebox.v1.BatchEnqueueRequest;
import dev.queuebox.v1.BatchSettleRequest;
import dev.queuebox.v1.ItemError;
import io.grpc.Status;
import io.grpc.protobuf.StatusProto;
import java.net.ConnectException;
import java.net.NoRouteToHostException;
import java.net.UnknownHostException;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CodingErrorAction;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import javax.net.ssl.SSLException;

/** Creates {@link QueueBoxException} values and error texts. */
final class Errors {
  /** gRPC's default limit. A peer that refuses a smaller request is overloaded. */
  private static final int MIN_REQUEST_LIMIT = 4 << 20;

  private Errors() {}

  static QueueBoxException local(Status.Code code, String reason, String message) {
    return new QueueBoxException(code, reason, message, Map.of(), null);
  }

  static QueueBoxException invalid(String field, String problem) {
    return invalid(field, problem, null);
  }

  static QueueBoxException invalid(String field, String problem, Throwable cause) {
    return new QueueBoxException(
        Status.Code.INVALID_ARGUMENT,
        "INVALID_ARGUMENT",
        field + " " + problem,
        Map.of("field", field),
        cause);
  }

  static QueueBoxException tooLarge(String field, String detail) {
    return new QueueBoxException(
        Status.Code.INVALID_ARGUMENT,
        "PAYLOAD_TOO_LARGE",
        field + " is too large (" + detail + "); store the data elsewhere and send a reference",
        Map.of("field", field),
        null);
  }

  static QueueBoxException lost(String why) {
    return local(Status.Code.FAILED_PRECONDITION, "CLAIM_LOST", "the claim is lost: " + why);
  }

  static QueueBoxException resultDropped(String subject, String why) {
    return local(
        Status.Code.FAILED_PRECONDITION,
        "RESULT_DROPPED",
        subject + " completed, but its result was dropped: " + why);
  }

  static QueueBoxException badResponse(String problem) {
    return local(
        Status.Code.INTERNAL,
        "",
        "the server returned " + problem + "; check its address and version");
  }

  static QueueBoxException fromItem(ItemError error) {
    // The caller did not build the batch, so "items[3].complete.result" becomes "result".
    var metadata = new HashMap<>(error.getMetadataMap());
    metadata.computeIfPresent(
        "field", (key, path) -> path.replaceFirst("^items\\[\\d+]\\.\\w+\\.", ""));
    return new QueueBoxException(
        Status.fromCodeValue(error.getCode()).getCode(),
        error.getReason().name().replace("ERROR_REASON_", ""),
        error.getMessage(),
        metadata,
        null);
  }

  /** Converts a failed call. {@code sent} is false if the request never reached a connection. */
  static QueueBoxException fromCall(
      Throwable failure, MessageLite request, boolean sent, boolean tlsByDefault) {
    Status status = Status.fromThrowable(failure);
    var info = ErrorInfo.getDefaultInstance();
    var retry = RetryInfo.getDefaultInstance();
    try {
      for (var detail :
          StatusProto.fromStatusAndTrailers(status, Status.trailersFromThrowable(failure))
              .getDetailsList()) {
        if (detail.is(RetryInfo.class)) {
          retry = detail.unpack(RetryInfo.class);
        } else if (detail.is(ErrorInfo.class)
            && detail.unpack(ErrorInfo.class).getDomain().equals("queuebox.dev")) {
          info = detail.unpack(ErrorInfo.class);
        }
      }
    } catch (InvalidProtocolBufferException | IllegalArgumentException e) {
      failure.addSuppressed(e); // The status code is still usable.
    }

    String text =
        Objects.toString(status.getDescription(), status.getCode().name())
            .lines()
            .findFirst()
            .orElse("");
    if (status.getCause() instanceof SSLException tls) {
      // Netty reports every rejected certificate as "General OpenSslEngine problem".
      text += ": TLS failed: " + describe(Throwables.getRootCause(tls));
    } else if (status.getCause() != null) {
      text += ": " + describe(status.getCause());
    }
    if (tlsByDefault
        && !sent
        && status.getCode() == Status.Code.UNAVAILABLE
        && Throwables.getCausalChain(failure).stream().noneMatch(Errors::unreachable)) {
      text +=
          "; TLS is the default for this address; if the server has none, set "
              + Channels.PLAINTEXT
              + "=true";
    }

    boolean fromQueueBox = !info.getReason().isEmpty();
    if (!fromQueueBox
        && status.getCode() == Status.Code.RESOURCE_EXHAUSTED
        && request.getSerializedSize() > MIN_REQUEST_LIMIT) {
      // gRPC refuses a very large request before QueueBox sees it.
      return tooLarge(oversizedField(request), text);
    }

    var error =
        new QueueBoxException(
            status.getCode(), info.getReason(), text, info.getMetadataMap(), failure);
    var delay = retry.getRetryDelay();
    error.retryDelayMs = delay.getSeconds() * 1000 + delay.getNanos() / 1_000_000;
    if (!fromQueueBox) {
      error.external = true;
      error.outcomeUnknown = sent && error.temporary();
    }
    return error;
  }

  private static boolean unreachable(Throwable e) {
    return e instanceof UnknownHostException
        || e instanceof ConnectException
        || e instanceof NoRouteToHostException;
  }

  private static String oversizedField(MessageLite request) {
    if (request instanceof BatchSettleRequest batch) {
      var complete = batch.getItems(0).getComplete();
      return complete.getResult().size() > complete.getSerializedSize() / 2
          ? "result"
          : "follow_ups";
    }
    return request instanceof BatchEnqueueRequest ? "requests" : "payload";
  }

  /** Returns the class and message of an exception, even if its own methods fail. */
  static String describe(Throwable failure) {
    try {
      return failure.toString();
    } catch (Throwable e) {
      return failure.getClass().getName();
    }
  }

  /**
   * Returns the text to store for a failure: the heading, a line for each cause and suppressed
   * exception, and optionally the top frames of the root cause.
   */
  static String report(String heading, Throwable failure, boolean withFrames) {
    var text = new StringBuilder(Objects.toString(heading, ""));
    try {
      Traverser<Throwable> related =
          Traverser.forGraph(
              e ->
                  Stream.concat(Stream.ofNullable(e.getCause()), Stream.of(e.getSuppressed()))
                      .toList());
      if (failure.getCause() != null) {
        text.setLength(Math.min(text.length(), 800)); // Leave room for the causes.
      }

      Throwable root = failure;
      for (Throwable e :
          Iterables.limit(Iterables.skip(related.depthFirstPreOrder(failure), 1), 20)) {
        text.append("\ncaused by: ").append(sanitize(describe(e), 400));
        root = e.equals(root.getCause()) ? e : root;
      }

      Stream.of(root.getStackTrace())
          .limit(withFrames ? 5 : 0)
          .forEach(frame -> text.append("\n  at ").append(frame));
    } catch (Throwable ignored) {
      // One of the exception's own methods failed. The text so far is still useful.
    }
    return text.toString();
  }

  /** Removes NUL, replaces lone surrogates and truncates at a character boundary. */
  static String sanitize(String text, int maxBytes) {
    var bytes = ByteBuffer.allocate(maxBytes);
    UTF_8
        .newEncoder()
        .onMalformedInput(CodingErrorAction.REPLACE)
        .encode(CharBuffer.wrap(Objects.toString(text, "").replace("\0", "")), bytes, true);
    return new String(bytes.array(), 0, bytes.position(), UTF_8);
  }
}

package dev.queuebox;

import com.google.common.base.Throwables;
import com.google.protobuf.ByteString;
import dev.queuebox.v1.CompleteRequest;
import dev.queuebox.v1.DeadLetterRequest;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.ReleaseRequest;
import dev.queuebox.v1.RetryRequest;
import dev.queuebox.v1.SettleItem;
import java.util.List;

/** A way to end a claim. */
sealed interface Settlement {
  int MAX_ERROR_BYTES = 2000;
  int MAX_REASON_CODE_BYTES = 255;
  String INVALID_FOLLOW_UP = "invalid_follow_up";
  String ATTEMPTS_EXHAUSTED = "attempts_exhausted";

  /** Returns the name that logs and spans use. */
  String operation();

  SettleItem toItem(Lease lease, Tracing tracing);

  /** Returns whether this is the dead letter that a retry policy sends instead of a retry. */
  default boolean exhausted() {
    return this instanceof DeadLetter dead && ATTEMPTS_EXHAUSTED.equals(dead.reasonCode());
  }

  /** Chooses the settlement for an exception from a handler. */
  static Settlement forFailure(Throwable failure) {
    try {
      for (Throwable cause : Throwables.getCausalChain(failure)) {
        if (cause instanceof RejectException e) {
          return new DeadLetter(e.reasonCode(), Errors.report(e.getMessage(), e, false));
        } else if (cause instanceof DecodeException e) {
          return new Retry(DecodeException.REASON_CODE, e.getMessage(), null);
        } else if (cause instanceof RetryAfterException e) {
          return new Retry(Errors.report(e.getMessage(), e, false), e.delay().toMillis());
        } else if (cause instanceof SnoozeException e) {
          // Without a delay, the message would keep its place and run before the others (S20).
          return new Release(Math.max(e.delay().toMillis(), 1));
        } else if (cause instanceof QueueBoxException e && e.invalidFollowUp) {
          return new DeadLetter(INVALID_FOLLOW_UP, Errors.report(e.toString(), e, false));
        }
      }
    } catch (Throwable ignored) {
      // The chain of causes has a cycle, or getCause failed. Treat this as an ordinary failure.
    }
    return new Retry(Errors.report(Errors.describe(failure), failure, true), null);
  }

  /** Without a last error, a failed message would look as if it had crashed its worker (K19). */
  private static String failureText(String error) {
    String text = Errors.sanitize(error, MAX_ERROR_BYTES);
    return text.isEmpty() ? "failed without an error text" : text;
  }

  /** The result error is empty unless the result was dropped. */
  record Complete(ByteString result, String resultError, List<EnqueueRequest> followUps)
      implements Settlement {
    Complete(ByteString result, List<EnqueueRequest> followUps) {
      this(result, "", List.copyOf(followUps));
    }

    /** Returns the completion of work whose result cannot be stored. */
    static Complete withoutResult(QueueBoxException cause, List<EnqueueRequest> followUps) {
      String error = Errors.sanitize(cause.getMessage(), MAX_ERROR_BYTES);
      return new Complete(ByteString.EMPTY, error, List.copyOf(followUps));
    }

    @Override
    public String operation() {
      return "complete";
    }

    @Override
    public SettleItem toItem(Lease lease, Tracing tracing) {
      var request = CompleteRequest.newBuilder().setResult(result).setResultError(resultError);
      request.addAllFollowUps(tracing.inject(followUps));
      request.setQueue(lease.queue()).setMessageId(lease.id()).setClaimToken(lease.token);
      return SettleItem.newBuilder().setComplete(request).build();
    }
  }

  /** A null delay selects the queue's backoff. */
  record Retry(String reasonCode, String error, Long delayMs) implements Settlement {
    Retry(String error, Long delayMs) {
      this("", error, delayMs);
    }

    @Override
    public String operation() {
      return "retry";
    }

    @Override
    public SettleItem toItem(Lease lease, Tracing tracing) {
      var request = RetryRequest.newBuilder().setError(failureText(error));
      request.setReasonCode(reasonCode);
      if (delayMs != null) {
        request.setDelayMs(delayMs);
      }
      request.setQueue(lease.queue()).setMessageId(lease.id()).setClaimToken(lease.token);
      return SettleItem.newBuilder().setRetry(request).build();
    }
  }

  record DeadLetter(String reasonCode, String error) implements Settlement {
    @Override
    public String operation() {
      return "dead-letter";
    }

    @Override
    public SettleItem toItem(Lease lease, Tracing tracing) {
      var request = DeadLetterRequest.newBuilder();
      request.setReasonCode(Errors.sanitize(reasonCode, MAX_REASON_CODE_BYTES));
      request.setError(failureText(error));
      request.setQueue(lease.queue()).setMessageId(lease.id()).setClaimToken(lease.token);
      return SettleItem.newBuilder().setDeadLetter(request).build();
    }
  }

  record Release(long delayMs) implements Settlement {
    @Override
    public String operation() {
      return "release";
    }

    @Override
    public SettleItem toItem(Lease lease, Tracing tracing) {
      var request = ReleaseRequest.newBuilder().setDelayMs(delayMs);
      request.setQueue(lease.queue()).setMessageId(lease.id()).setClaimToken(lease.token);
      return SettleItem.newBuilder().setRelease(request).build();
    }
  }

  /** A release of a message for which this worker has no handler. The server sets the delay. */
  record Unhandled(String error) implements Settlement {
    @Override
    public String operation() {
      return "release";
    }

    @Override
    public SettleItem toItem(Lease lease, Tracing tracing) {
      var request = ReleaseRequest.newBuilder();
      request.setUnhandledError(Errors.sanitize(error, MAX_ERROR_BYTES));
      request.setQueue(lease.queue()).setMessageId(lease.id()).setClaimToken(lease.token);
      return SettleItem.newBuilder().setRelease(request).build();
    }
  }
}

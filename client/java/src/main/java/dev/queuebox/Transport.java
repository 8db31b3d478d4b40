package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.net.HostAndPort;
import com.google.common.util.concurrent.FutureCallback;
import com.google.common.util.concurrent.Futures;
import com.google.common.util.concurrent.RateLimiter;
import com.google.protobuf.MessageLite;
import io.grpc.Attributes;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ClientStreamTracer;
import io.grpc.Context;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.TlsChannelCredentials;
import io.grpc.stub.ClientCalls;
import java.util.List;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.LongFunction;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Sends calls with deadlines, retries them and converts their errors. */
final class Transport {
  private static final Logger log = LoggerFactory.getLogger(QueueBox.class);
  private static final long MAX_WAIT_MS = 20_000;
  private static final long CREDENTIAL_GRACE_MS = 30_000;

  /** Runs application callbacks, which must not block the renewal or settlement thread. */
  final ThreadPoolExecutor callbacks = Threads.cachedPool("callback");

  final long deadlineMs;
  private final HostAndPort address;
  private final boolean tlsByDefault;
  private final List<ClientInterceptor> interceptors;
  private final CallOptions defaults;
  private final RateLimiter reconnects = RateLimiter.create(4);
  private final RateLimiter warnings = RateLimiter.create(0.1);
  private final RateLimiter tlsWarnings = RateLimiter.create(0.1);
  private final AtomicBoolean warned = new AtomicBoolean();

  private volatile ManagedChannel channel;
  private volatile boolean closed;

  /** What the channel was built from. Guarded by this. */
  private TlsFiles tlsFiles;

  /** False while a fixed credential has never been accepted. Retrying it would only hide a typo. */
  private volatile boolean retryCredential;

  Transport(QueueBox.Builder options) {
    address =
        options.address == null
            ? Channels.parse("QUEUEBOX_SERVER", options.variable("QUEUEBOX_SERVER", "127.0.0.1"))
            : Channels.parse("address", options.address);
    deadlineMs = options.deadlineMs;

    var tokens = Channels.tokenSource(options);
    retryCredential = tokens != null;
    defaults =
        CallOptions.DEFAULT.withCallCredentials(Channels.credentials(options, tokens, callbacks));

    tlsFiles = TlsFiles.read(options);
    var configured = Channels.configuredSecurity(options, tlsFiles);
    var security = configured == null ? Channels.defaultSecurity(address.getHost()) : configured;
    tlsByDefault = configured == null && security instanceof TlsChannelCredentials;
    interceptors = options.interceptors;
    channel = Channels.open(address, security, interceptors);
  }

  /** Sends one request and waits for the response. */
  <Q, A> A call(MethodDescriptor<Q, A> method, Q request, long timeoutMs) {
    var attempt = new Attempt();
    try {
      A response =
          ClientCalls.blockingUnaryCall(channel, method, attempt.options(timeoutMs), request);
      retryCredential = true;
      if (warned.compareAndSet(true, false)) {
        log.info("server {} is available again", address);
      }
      return response;
    } catch (StatusRuntimeException e) {
      throw attempt.failed(e, request);
    }
  }

  /** Sends one request. Exactly one of the callbacks runs later on {@code executor}. */
  <Q, A> void callAsync(
      MethodDescriptor<Q, A> method,
      Q request,
      long timeoutMs,
      Executor executor,
      Consumer<A> onResponse,
      Consumer<QueueBoxException> onFailure) {
    var attempt = new Attempt();
    var call = channel.newCall(method, attempt.options(timeoutMs).withExecutor(Runnable::run));
    Futures.addCallback(
        ClientCalls.futureUnaryCall(call, request),
        new FutureCallback<A>() {
          @Override
          public void onSuccess(A response) {
            onResponse.accept(response);
          }

          @Override
          public void onFailure(Throwable e) {
            onFailure.accept(attempt.failed(e, request));
          }
        },
        executor);
  }

  <Q, A> ClientCall<Q, A> newStream(MethodDescriptor<Q, A> method, Executor executor) {
    return channel.newCall(method, defaults.withExecutor(executor));
  }

  /** Retries until the deadline. A possibly applied request is retried only if it is idempotent. */
  <Q, A> A callWithRetries(MethodDescriptor<Q, A> method, Q request, boolean idempotent) {
    long end = Threads.now() + deadlineMs;
    boolean unknown = false;
    QueueBoxException cause = null;

    try {
      for (int failures = 0; ; failures++) {
        ManagedChannel used = channel;
        try {
          return call(method, request, end - Threads.now());
        } catch (QueueBoxException e) {
          unknown |= e.outcomeUnknown;
          boolean renewed = e.code() == Status.Code.UNAUTHENTICATED && !channel.equals(used);
          if (!(e.temporary() || renewed) || e.reason().equals("INTERNAL") || cancelledByCaller()) {
            throw e;
          }

          // The timeout of an unsent retry must not hide why the earlier tries failed.
          if (cause == null || unknown || e.code() != Status.Code.DEADLINE_EXCEEDED) {
            cause = e;
          }

          long delay = Math.max(e.retryDelayMs, Threads.backoff(failures, 500));
          if ((unknown && !idempotent) || Threads.now() + delay >= end) {
            throw unavailable(cause, unknown);
          }
          Threads.sleep(delay);
        }
      }
    } catch (QueueBoxException e) {
      e.outcomeUnknown = unknown;
      throw e;
    }
  }

  /**
   * Sends an idempotent request that waits on the server until {@code waitEnd}, for at most 20 s.
   * It is retried until {@code retryEnd}. {@code request} receives the wait in milliseconds.
   */
  <Q, A> A longPoll(
      MethodDescriptor<Q, A> method,
      LongFunction<Q> request,
      long waitEnd,
      long retryEnd,
      Consumer<QueueBoxException> onRetry) {
    long credentialEnd = Long.MAX_VALUE;
    for (int failures = 0; ; failures++) {
      long waitMs = Threads.clamp(waitEnd - Threads.now(), 0, MAX_WAIT_MS);
      try {
        // The server claims nothing if the call's deadline is less than 250 ms away.
        return call(method, request.apply(waitMs), waitMs + Math.max(deadlineMs, 1000));
      } catch (QueueBoxException e) {
        long now = Threads.now();
        boolean retry = e.temporary();
        if (e.code() == Status.Code.UNAUTHENTICATED) {
          credentialEnd = Math.min(credentialEnd, now + CREDENTIAL_GRACE_MS);
          retry =
              (retryCredential || "REVOKED".equals(e.metadata().get("cause")))
                  && now < Math.min(credentialEnd, retryEnd);
        }
        // A worker must outlive a proxy that returns HTTP 404 during a deployment, for example.
        retry |= e.external && retryEnd == Long.MAX_VALUE;
        if (!retry || cancelledByCaller()) {
          throw e;
        }
        if (now >= retryEnd) {
          throw unavailable(e, e.outcomeUnknown);
        }

        onRetry.accept(e);
        warnRetrying(method.getBareMethodName(), e);
        Threads.sleep(
            Math.min(Math.max(e.retryDelayMs, Threads.backoff(failures, 1000)), retryEnd - now));
      }
    }
  }

  private static boolean cancelledByCaller() {
    return Thread.currentThread().isInterrupted() || Context.current().isCancelled();
  }

  /** Returns the error for a request that is no longer retried. */
  QueueBoxException unavailable(QueueBoxException last, boolean unknown) {
    if (last.code() == Status.Code.RESOURCE_EXHAUSTED && !unknown) {
      return last;
    }

    String effect = unknown ? "may have been applied" : "was not applied";
    var error =
        new QueueBoxException(
            Status.Code.UNAVAILABLE,
            last.reason(),
            "server "
                + address
                + " is unavailable, and the request "
                + effect
                + "; check the address and that the server is running: "
                + last.getMessage(),
            last.metadata(),
            last.getCause());
    error.outcomeUnknown = unknown;
    return error;
  }

  void warnRetrying(String operation, QueueBoxException error) {
    if (!closed() && warnings.tryAcquire()) {
      warned.set(true);
      log.warn(
          "{} failed on server {}; retrying: {}: {}",
          operation,
          address,
          error.code(),
          error.getMessage());
    }
  }

  boolean closed() {
    return closed;
  }

  /**
   * Replaces the channel if the TLS files have changed. gRPC's reloading key and trust managers
   * accept fewer PEM files than a channel does.
   */
  private synchronized void reloadTlsFiles() {
    try {
      TlsFiles current = tlsFiles.readAgain();
      if (closed || current.equals(tlsFiles)) {
        return;
      }

      ManagedChannel previous = channel;
      channel = Channels.open(address, current.credentials(), interceptors);
      tlsFiles = current;
      previous.shutdown(); // Its calls in progress continue.
    } catch (QueueBoxException e) {
      if (tlsWarnings.tryAcquire()) {
        log.warn("keeping the previous TLS files: {}", e.getMessage());
      }
    }
  }

  synchronized void close() {
    closed = true;
    channel.shutdownNow();
    Threads.exitWhenIdle(callbacks);
  }

  /** Records whether one call reached a connection. If it did not, it is always safe to retry. */
  private final class Attempt extends ClientStreamTracer.Factory {
    private volatile boolean sent;

    CallOptions options(long timeoutMs) {
      return defaults.withDeadlineAfter(timeoutMs, MILLISECONDS).withStreamTracerFactory(this);
    }

    @Override
    public ClientStreamTracer newClientStreamTracer(
        ClientStreamTracer.StreamInfo info, Metadata headers) {
      if (info.isTransparentRetry()) {
        sent = false; // gRPC knows that the server did not process the previous stream.
      }
      return new ClientStreamTracer() {
        @Override
        public void streamCreated(Attributes attributes, Metadata headers) {
          sent = true;
        }
      };
    }

    QueueBoxException failed(Throwable failure, Object request) {
      if (closed()) {
        var error = Errors.local(Status.Code.FAILED_PRECONDITION, "", "the client is closed");
        error.outcomeUnknown = sent;
        return error;
      }

      if (Status.fromThrowable(failure).getCode() == Status.Code.UNAUTHENTICATED) {
        reloadTlsFiles(); // The connection's certificate may have expired.
      }
      if (!sent && reconnects.tryAcquire()) {
        reloadTlsFiles();
        // gRPC's reconnect delay grows to two minutes, which outlasts most leases.
        channel.resetConnectBackoff();
      }

      return Errors.fromCall(failure, (MessageLite) request, sent, tlsByDefault);
    }
  }
}

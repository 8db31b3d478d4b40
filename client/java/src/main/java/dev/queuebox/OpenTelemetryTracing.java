package dev.queuebox;

import com.google.common.util.concurrent.RateLimiter;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.Message;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanBuilder;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.Scope;
import io.opentelemetry.context.propagation.TextMapGetter;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Records the spans in docs/guides/tracing.md. They contain no payloads, tokens or error texts. */
final class OpenTelemetryTracing implements Tracing, TextMapGetter<Message> {
  /** The length that https://www.w3.org/TR/trace-context/ asks systems to propagate. */
  private static final int MAX_TRACE_STATE = 512;

  private static final Logger log = LoggerFactory.getLogger(QueueBox.class);

  private final Tracer tracer;
  private final RateLimiter warnings = RateLimiter.create(0.1);

  OpenTelemetryTracing(OpenTelemetry openTelemetry) {
    tracer = openTelemetry.getTracer("dev.queuebox");
  }

  @Override
  public ActiveSpan startEnqueue(String queue, int count) {
    var span = builder("send", "send", queue).setSpanKind(SpanKind.PRODUCER);
    return start(count > 1 ? span.setAttribute("messaging.batch.message_count", count) : span);
  }

  @Override
  public ActiveSpan startProcess(Message message) {
    Context parent = extract(message);
    return start(
        builder("process", "process", message)
            .setSpanKind(SpanKind.CONSUMER)
            .setParent(parent)
            .addLink(Span.fromContext(parent).getSpanContext()));
  }

  @Override
  public ActiveSpan startSettle(String operation, Message message) {
    Context parent =
        Span.current().getSpanContext().isValid() ? Context.current() : extract(message);
    return start(
        builder(operation, "settle", message).setSpanKind(SpanKind.CLIENT).setParent(parent));
  }

  @Override
  public List<EnqueueRequest> inject(List<EnqueueRequest> messages) {
    var headers = new HashMap<String, String>();
    W3CTraceContextPropagator.getInstance().inject(Context.current(), headers, Map::put);
    headers.values().removeIf(value -> value.length() > MAX_TRACE_STATE);
    return messages.stream()
        .map(
            m ->
                m.containsMetadata("traceparent")
                    ? m
                    : m.toBuilder().putAllMetadata(headers).build())
        .toList();
  }

  @Override
  @SuppressWarnings("deprecation") // Older versions of OpenTelemetry require this method.
  public Iterable<String> keys(Message message) {
    return message.getMetadataMap().keySet();
  }

  @Override
  public String get(Message message, String key) {
    return message.getMetadataMap().get(key);
  }

  private Context extract(Message message) {
    return W3CTraceContextPropagator.getInstance().extract(Context.root(), message, this);
  }

  private SpanBuilder builder(String operation, String type, Message message) {
    return builder(operation, type, message.getQueue())
        .setAttribute("messaging.message.id", message.getMessageId())
        .setAttribute("messaging.queuebox.attempt", message.getAttempt());
  }

  private SpanBuilder builder(String operation, String type, String queue) {
    return tracer
        .spanBuilder(operation + " " + queue)
        .setAttribute("messaging.system", "queuebox")
        .setAttribute("messaging.destination.name", queue)
        .setAttribute("messaging.operation.name", operation)
        .setAttribute("messaging.operation.type", type);
  }

  @SuppressWarnings("MustBeClosedChecker") // ActiveSpan.close closes the scope.
  private ActiveSpan start(SpanBuilder builder) {
    Span span;
    try {
      span = builder.startSpan();
    } catch (RuntimeException | LinkageError e) {
      warn(e);
      return ActiveSpan.NONE;
    }

    Scope scope = span.makeCurrent();
    return new ActiveSpan() {
      @Override
      public void close() {
        scope.close();
      }

      @Override
      public void end(Throwable failure) {
        if (failure != null) {
          span.setStatus(StatusCode.ERROR);
          span.setAttribute(
              "error.type",
              failure instanceof QueueBoxException e && !e.reason().isEmpty()
                  ? e.reason()
                  : failure.getClass().getName());
        }
        try {
          span.end();
        } catch (RuntimeException | LinkageError e) {
          warn(e);
        }
      }
    };
  }

  /** Reports a failure of the application's sampler or span processor. */
  private void warn(Throwable failure) {
    if (warnings.tryAcquire()) {
      log.warn("cannot record a span", failure);
    }
  }
}

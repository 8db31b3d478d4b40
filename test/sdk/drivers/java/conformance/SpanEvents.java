package conformance;

import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.sdk.OpenTelemetrySdk;
import io.opentelemetry.sdk.common.CompletableResultCode;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import io.opentelemetry.sdk.trace.export.SpanExporter;
import java.util.Collection;
import java.util.Map;

/** Writes a driver event for each span that ends. */
final class SpanEvents implements SpanExporter {
  static OpenTelemetry openTelemetry() {
    var provider =
        SdkTracerProvider.builder().addSpanProcessor(SimpleSpanProcessor.create(new SpanEvents()));
    return OpenTelemetrySdk.builder().setTracerProvider(provider.build()).build();
  }

  @Override
  public CompletableResultCode export(Collection<SpanData> spans) {
    for (SpanData span : spans) {
      Driver.write(
          Map.of(
              "event",
              "span",
              "name",
              span.getName(),
              "trace_id",
              span.getTraceId(),
              "span_id",
              span.getSpanId(),
              "parent_id",
              span.getParentSpanId()));
    }
    return flush();
  }

  @Override
  public CompletableResultCode flush() {
    return CompletableResultCode.ofSuccess();
  }

  @Override
  public CompletableResultCode shutdown() {
    return flush();
  }
}

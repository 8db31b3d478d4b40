// OpenTelemetry support. Spans follow https://opentelemetry.io/docs/specs/semconv/messaging/, and
// message metadata follows https://www.w3.org/TR/trace-context/.

import * as api from "@opentelemetry/api";
import { QueueBoxError } from "./errors.js";
import type { MessageInfo } from "./message.js";
import type { Tracer } from "./tracer.js";

/** A longer tracestate is dropped, because it could exceed the metadata limit. */
const maxTraceState = 512;

/**
 * Returns a value for `ClientOptions.tracer`. The application must register a context manager, as
 * the OpenTelemetry SDK for Node.js does. Spans never contain payloads, tokens or error texts.
 */
export function createTracer(provider: api.TracerProvider = api.trace.getTracerProvider()): Tracer {
  const tracer = provider.getTracer("@queuebox/client");

  async function record<T>(
    operation: string,
    queue: string,
    parent: api.Context,
    options: api.SpanOptions,
    run: () => Promise<T>,
  ): Promise<T> {
    const attributes = {
      "messaging.system": "queuebox",
      "messaging.destination.name": queue,
      "messaging.operation.name": operation,
      ...options.attributes,
    };
    const span = tracer.startSpan(`${operation} ${queue}`, { ...options, attributes }, parent);

    try {
      return await api.context.with(api.trace.setSpan(parent, span), run);
    } catch (error) {
      span.setStatus({ code: api.SpanStatusCode.ERROR }).setAttribute("error.type", typeOf(error));
      throw error;
    } finally {
      span.end();
    }
  }

  return {
    send(queue, count, run) {
      const attributes = {
        "messaging.operation.type": "send",
        ...(count > 1 && { "messaging.batch.message_count": count }),
      };
      const options = { kind: api.SpanKind.PRODUCER, attributes };
      return record("send", queue, api.context.active(), options, run);
    },
    process(message, run) {
      const parent = extract(message);
      const context = api.trace.getSpanContext(parent);
      const options = {
        kind: api.SpanKind.CONSUMER,
        links: context ? [{ context }] : [],
        attributes: attributesOf("process", message),
      };
      return record("process", message.queue, parent, options, run);
    },
    settle(operation, message, run) {
      const parent = api.trace.getActiveSpan() ? api.context.active() : extract(message);
      const options = { kind: api.SpanKind.CLIENT, attributes: attributesOf("settle", message) };
      return record(operation, message.queue, parent, options, run);
    },
    inject,
  };
}

function inject(metadata: Record<string, string>): Record<string, string> {
  const span = api.trace.getSpanContext(api.context.active());
  if ("traceparent" in metadata || !span || !api.isSpanContextValid(span)) return metadata;
  const flags = span.traceFlags.toString(16).padStart(2, "0");
  const tracestate = span.traceState?.serialize();
  return {
    traceparent: `00-${span.traceId}-${span.spanId}-${flags}`,
    ...(tracestate && tracestate.length <= maxTraceState && { tracestate }),
    ...metadata,
  };
}

/** Starts from the root, so that untraced messages do not join the trace that started the worker. */
function extract({ metadata }: MessageInfo): api.Context {
  const [, traceId = "", spanId = "", flags = ""] = metadata.traceparent?.split("-") ?? [];
  const span = {
    traceId,
    spanId,
    traceFlags: parseInt(flags, 16) & 0xff,
    traceState: api.createTraceState(metadata.tracestate),
    isRemote: true,
  };
  return api.isSpanContextValid(span)
    ? api.trace.setSpanContext(api.ROOT_CONTEXT, span)
    : api.ROOT_CONTEXT;
}

function attributesOf(type: string, message: MessageInfo): api.Attributes {
  return {
    "messaging.operation.type": type,
    "messaging.message.id": message.id,
    "messaging.queuebox.attempt": message.attempt,
  };
}

function typeOf(error: unknown): string {
  if (error instanceof QueueBoxError) return error.reason ?? error.code;
  return error instanceof Error ? error.name : typeof error;
}

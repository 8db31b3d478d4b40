"""OpenTelemetry spans, as described in docs/guides/tracing.md.

The opentelemetry package is optional, so it is imported only after tracing has been enabled.
Spans never contain error texts, which may quote a payload.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from ._claim import Claim
from ._errors import QueueBoxError
from ._runtime import log
from .v1.producer_service_pb2 import EnqueueRequest

# https://www.w3.org/TR/trace-context/ asks systems to propagate this many bytes of tracestate.
_MAX_TRACE_STATE = 512


class Tracer:
    def __init__(self, provider: Any) -> None:
        from opentelemetry import context, trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self._api = trace
        self._empty = context.Context()
        self._propagator = TraceContextTextMapPropagator()
        self._tracer = provider.get_tracer("queuebox")

    def inject(self, request: EnqueueRequest) -> None:
        """Adds the current trace context, unless the request has one."""
        if "traceparent" not in request.metadata:
            carrier: dict[str, str] = {}
            self._propagator.inject(carrier)
            if len(carrier.get("tracestate", "")) > _MAX_TRACE_STATE:
                del carrier["tracestate"]
            request.metadata.update(carrier)

    @contextmanager
    def sending(self, requests: Sequence[EnqueueRequest]) -> Iterator[None]:
        count = {"messaging.batch.message_count": len(requests)} if len(requests) > 1 else {}
        span = self._start("send", "PRODUCER", requests[0].queue, count)
        error_type = ""
        try:
            with use_span(span):
                for request in requests:
                    self.inject(request)
                yield
        except QueueBoxError as error:
            error_type = error.reason or error.code
            raise
        except Exception as error:  # A database driver failed.
            error_type = type(error).__name__
            raise
        finally:
            end_span(span, error_type)

    def start_process(self, claim: Claim) -> Any:
        parent = self._extract(claim)
        producer = self._api.get_current_span(parent).get_span_context()
        links = [self._api.Link(producer)] if producer.is_valid else []
        return self._start("process", "CONSUMER", claim.queue, _attributes(claim), parent, links)

    def start_settle(self, claim: Claim, action: str) -> Any:
        parent = self._api.set_span_in_context(claim.span) if claim.span else self._extract(claim)
        name = action.replace("_", "-")
        return self._start(name, "CLIENT", claim.queue, _attributes(claim), parent)

    def _extract(self, claim: Claim) -> Any:
        return self._propagator.extract(dict(claim.message.metadata), self._empty)

    def _start(
        self, name: str, kind: str, queue: str, tags: Any, parent: Any = None, links: Any = ()
    ) -> Any:
        span_kind = self._api.SpanKind[kind]
        tags |= {
            "messaging.system": "queuebox",
            "messaging.destination.name": queue,
            "messaging.operation.name": name,
            "messaging.operation.type": "settle" if kind == "CLIENT" else name,
        }
        try:
            return self._tracer.start_span(f"{name} {queue}", parent, span_kind, tags, links)
        except Exception:  # Samplers and span processors are application code.
            log.exception("cannot start a span")
            return self._api.INVALID_SPAN


def _attributes(claim: Claim) -> dict[str, Any]:
    return {"messaging.message.id": claim.id, "messaging.queuebox.attempt": claim.message.attempt}


def use_span(span: Any) -> AbstractContextManager[object]:
    from opentelemetry import trace

    return trace.use_span(span, record_exception=False, set_status_on_exception=False)


def picklable_span(span: Any) -> Any:
    from opentelemetry import trace

    return trace.NonRecordingSpan(span.get_span_context())


def end_span(span: Any, error_type: str) -> None:
    from opentelemetry import trace

    if error_type:
        span.set_status(trace.StatusCode.ERROR)
        span.set_attribute("error.type", str(error_type))
    try:
        span.end()
    except Exception:
        log.exception("cannot end a span")

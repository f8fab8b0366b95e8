"""Exports spans to an OpenTelemetry collector over OTLP/HTTP. Needs the extra ``otel``, and is imported on demand.

The OpenTelemetry SDK and its ``OTEL_*`` variables control sampling and batching. The SDK sends from its own thread, and
drops spans when its queue is full. Its aiohttp instrumentation is not used, because that would trace every heartbeat
and knows nothing of log entries or items.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Sequence
from typing import Any, Final, cast

import requests
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from opentelemetry.trace import (
    NonRecordingSpan,
    NoOpTracer,
    SpanContext,
    SpanKind,
    StatusCode,
    TraceFlags,
    set_span_in_context,
)

import ringraft
from ringraft.telemetry.trace import Attributes, Kind, Span, Tracer, span_context_of

log = logging.getLogger(__name__)

PATH: Final = "/v1/traces"
FLUSH_S: Final = 2.0
"""Time that an exiting process waits for the last spans to be exported."""


class ExportedSpan(Span):
    """A span that is exported when it ends."""

    __slots__ = ("_span",)

    def __init__(self, span: Any) -> None:
        at = span.get_span_context()
        super().__init__(f"{at.trace_id:032x}-{at.span_id:016x}-{at.trace_flags:02x}")
        self._span = span

    def end(self, attributes: Attributes, *, has_failed: bool = False) -> None:
        if self._span.is_recording():
            self._span.set_attributes(attributes)
            if has_failed:
                self._span.set_status(StatusCode.ERROR)
            self._span.end()


class DirectSession(requests.Session):
    """An HTTP session that ignores the proxy environment variables, as every HTTP client of ringraft does."""

    def send(self, request: requests.PreparedRequest, **options: Any) -> requests.Response:
        return super().send(request, **{**options, "proxies": {}})


class Collector(Tracer):
    """Exports to ``endpoint`` or ``OTEL_EXPORTER_OTLP_ENDPOINT``. Raises ValueError for invalid ``OTEL_*`` values."""

    def __init__(self, endpoint: str | None, node_id: str) -> None:
        own = {"service.name": "ringraft", "service.version": ringraft.__version__, "service.instance.id": node_id}
        resource = Resource.create(own).merge(OTELResourceDetector().detect())
        exporter = OTLPSpanExporter(None if endpoint is None else endpoint.rstrip("/") + PATH, session=DirectSession())
        self._provider = TracerProvider(resource=resource, shutdown_on_exit=False)
        self._provider.add_span_processor(BatchSpanProcessor(cast(SpanExporter, Exporter(exporter))))
        self._tracer = self._provider.get_tracer("ringraft", ringraft.__version__)
        self._is_disabled = isinstance(self._tracer, NoOpTracer)

    def begin(self, name: str, kind: Kind, attributes: Attributes, *, within: str, context: str) -> Span:
        if self._is_disabled:
            return super().begin(name, kind, attributes, within=within, context=context)
        return ExportedSpan(self._tracer.start_span(name, _context(within), SpanKind[kind], attributes))

    def follow(self, name: str, future: asyncio.Future[Any], *, within: str) -> None:
        if within:
            span = self.begin(name, "INTERNAL", {}, within=within, context=within)
            future.add_done_callback(lambda done: span.end({"ringraft.outcome": _outcome(done)}))

    def close(self) -> None:
        ending = threading.Thread(target=self._provider.shutdown, name="last-spans", daemon=True)
        ending.start()
        ending.join(FLUSH_S)


class Exporter(logging.Handler):
    """Wraps the exporter, and logs once when exports start to fail and once when they recover.

    The SDK logs every failed attempt. Only its first message is passed on.
    """

    def __init__(self, exporter: SpanExporter) -> None:
        super().__init__(logging.WARNING)
        self._exporter = exporter
        self._is_failing = False
        libraries = logging.getLogger("opentelemetry")
        libraries.addHandler(self)
        libraries.propagate = False

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        result = self._exporter.export(spans)
        if self._is_failing and result is SpanExportResult.SUCCESS:
            self._is_failing = False
            log.info("span export has recovered action=spans_arrive")
        return result

    def shutdown(self) -> None:
        self._exporter.shutdown()

    def emit(self, record: logging.LogRecord) -> None:
        if not self._is_failing:
            self._is_failing = True
            log.warning("span export is failing: %s action=spans_lost", record.getMessage())


def _context(within: str) -> Any:
    """Return the parent context for the SDK, or None if ``within`` is not a valid span context."""
    context = span_context_of(f"00-{within}")
    if not context:
        return None
    trace_id, span_id, flags = (int(part, 16) for part in context.split("-"))
    return set_span_in_context(NonRecordingSpan(SpanContext(trace_id, span_id, True, TraceFlags(flags))))


def _outcome(done: asyncio.Future[Any]) -> str:
    """Name the result of a Raft proposal: ``Done``, ``Rejected``, ``Cancelled`` or the error's class."""
    return "Cancelled" if done.cancelled() else type(done.exception() or done.result()).__name__

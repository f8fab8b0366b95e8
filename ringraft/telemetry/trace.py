"""W3C Trace Context propagation, and the tracer interface.

A span context is written ``TRACE-SPAN-FLAGS``, as in a ``traceparent`` header. A traced request uses its span context
as its request id. Nodes forward that id signed, and it appears in responses, audit entries and log lines, so one search
finds the request on every node. A work item stores the span context of the request that added it, so the worker and its
program can continue the trace.

Spans go to the process-wide ``tracer``. The default one discards them. ``telemetry/otel.py`` has one that exports them.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, Literal

TRACE_HEADER: Final = "traceparent"
TRACEPARENT_PATTERN: Final = re.compile(
    r"(?!ff|00.{54})[0-9a-f]{2}-((?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2})(-.*)?", re.ASCII
)
"""A ``traceparent`` header: version, trace id, parent id and flags. Later versions may append fields."""

Kind = Literal["SERVER", "CONSUMER", "INTERNAL"]
"""OpenTelemetry's span kinds: serving a request, running an item, and a step of either."""
Attributes = Mapping[str, str | int | float]

REQUEST_SPAN: Final = "{method} {route}"
STREAM_SPAN: Final = "stream {call}"
PROPOSE_SPAN: Final = "propose"
ATTEMPT_SPAN: Final = "attempt {work_type}"
SPAN_HELP: Final = {
    REQUEST_SPAN: "A request, such as `POST /work/add`, from its authentication to the start of the response.",
    STREAM_SPAN: "A call on `/work/stream` that belongs to a trace.",
    PROPOSE_SPAN: "A write's path through the log, until it is applied.",
    ATTEMPT_SPAN: "An attempt on its worker, from the grant until its outcome is on the worker's disk.",
}

_request_id: ContextVar[str] = ContextVar("served", default="")


class Span:
    """A timed operation. This base class records nothing."""

    __slots__ = ("context",)

    def __init__(self, context: str) -> None:
        self.context = context
        """The span context that child spans name as their parent."""

    def end(self, attributes: Attributes, *, has_failed: bool = False) -> None:
        """End the span. Later calls are ignored."""


class Tracer:
    """Receives spans on the event loop. Its methods do not block or raise."""

    def begin(self, name: str, kind: Kind, attributes: Attributes, *, within: str, context: str) -> Span:
        """Start a span as a child of the span context ``within``. If that is empty, start a new trace.

        ``context`` is the new span's context if the tracer records nothing.
        """
        return Span(context)

    def follow(self, name: str, future: asyncio.Future[Any], *, within: str) -> None:
        """Record a span that ends with ``future``, but only if ``within`` belongs to a trace."""

    def close(self) -> None:
        """Flush the remaining spans, with a timeout. This blocks, so call it after the event loop has ended."""


NO_SPAN: Final = Span("")
"""The span of work that belongs to no trace."""

tracer = Tracer()
"""The process-wide tracer. The code that starts the process may replace it."""


def span_context_of(traceparent: str | None) -> str:
    """Return the span context of a ``traceparent`` header, or an empty string if the header is invalid."""
    found = TRACEPARENT_PATTERN.fullmatch(traceparent) if traceparent else None
    return found[1] if found else ""


def new_request_id(traceparent: str | None) -> str:
    """Return an id for an incoming request: a span context in the caller's trace, or else a random id."""
    own, caller = secrets.token_hex(8), span_context_of(traceparent)
    return f"{caller[:32]}-{own}{caller[-3:]}" if caller else own


def trace_headers(request_id: str) -> dict[str, str]:
    """Return the ``traceparent`` header for calls made on behalf of a request."""
    return {TRACE_HEADER: f"00-{request_id}"} if "-" in request_id else {}


def serve(request_id: str) -> None:
    """Set the current task's request, so that its log lines carry the trace id."""
    _request_id.set(request_id if "-" in request_id else "")


@contextmanager
def serving(request_id: str) -> Iterator[None]:
    """Set the current task's request id for the duration of the block, so that its log lines carry the trace id."""
    before = _request_id.set(request_id if "-" in request_id else "")
    try:
        yield
    finally:
        _request_id.reset(before)


def traced_request() -> str:
    """Return the current request's id if it belongs to a trace, or else an empty string."""
    return _request_id.get()

"""Which trace a request belongs to (W3C Trace Context), and how long each thing that is done for it takes.

Whatever belongs to a trace has a place in it, ``TRACE-SPAN-FLAGS``: the middle of a ``traceparent`` header. A request's
place is its id. Nodes pass that on to each other, signed, and it stands in answers, audit entries and log lines: so one
word finds a request on every node that it came to, and in whatever traced its caller. A work item keeps the place of
the request that added it, so the same word finds who worked on it, and the worker's program may go on with the trace.

How long things take is told to the process's ``tracer``. This one tells nobody;
``telemetry/otel.py`` has one that tells an
OpenTelemetry collector.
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
FORM: Final = re.compile(
    r"(?!ff|00.{54})[0-9a-f]{2}-((?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2})(-.*)?", re.ASCII
)
"""Version, trace, caller, flags. Later versions may have more after that; what is of no such form is left aside."""

Kind = Literal["SERVER", "CONSUMER", "INTERNAL"]
"""OpenTelemetry's words for what a span is: an answer, an item worked on, a part of either."""
Facts = Mapping[str, str | int | float]

_served: ContextVar[str] = ContextVar("served", default="")


class Span:
    """Something that takes time, in a trace or in none; nobody is told of this one."""

    __slots__ = ("place",)

    def __init__(self, place: str) -> None:
        self.place = place
        """What is done for it names this as its parent."""

    def end(self, facts: Facts, *, has_failed: bool = False) -> None:
        """It took until now. Only the first end counts."""


class Tracer:
    """Is told of spans, on the event loop: neither blocks nor raises."""

    def begin(self, name: str, kind: Kind, facts: Facts, *, within: str, place: str) -> Span:
        """Something begins that is done for whoever has the place ``within``; for nobody, it begins a trace.

        ``place`` is its own where nobody is told of it.
        """
        return Span(place)

    def follow(self, name: str, future: asyncio.Future[Any], *, within: str) -> None:
        """Something begins that ends with ``future``. It is told only as a part of a trace."""

    def close(self) -> None:
        """Tell what is not told yet, within a bound. Blocks: the event loop has ended."""


UNTOLD: Final = Span("")
"""What belongs to no trace."""

tracer = Tracer()
"""This process's, as log lines have one place to go to; whoever starts the process may put another one here."""


def place_of(traceparent: str | None) -> str:
    """The place that a header names; nothing when it names none."""
    found = FORM.fullmatch(traceparent) if traceparent else None
    return found[1] if found else ""


def new_request_id(traceparent: str | None) -> str:
    """An id for a request that came: a place in the caller's trace, or a word of its own where there is none."""
    own, caller = secrets.token_hex(8), place_of(traceparent)
    return f"{caller[:32]}-{own}{caller[-3:]}" if caller else own


def passed_on(request_id: str) -> dict[str, str]:
    """The header that tells the place of a request to whoever is asked on its behalf."""
    return {TRACE_HEADER: f"00-{request_id}"} if "-" in request_id else {}


def serve(request_id: str) -> None:
    """From now on this task serves that request, and what it logs says so if the request belongs to a trace."""
    _served.set(request_id if "-" in request_id else "")


@contextmanager
def serving(request_id: str) -> Iterator[None]:
    """As ``serve``, and afterwards this task serves what it served before."""
    before = _served.set(request_id if "-" in request_id else "")
    try:
        yield
    finally:
        _served.reset(before)


def traced_request() -> str:
    """The id of the request that is served here, where it belongs to a trace; else nothing."""
    return _served.get()

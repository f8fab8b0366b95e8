"""A tracer that records finished spans, for tests."""

from __future__ import annotations

import asyncio
import itertools
from dataclasses import dataclass
from typing import Any

from ringraft.telemetry.trace import Attributes, Kind, Span, Tracer


@dataclass(slots=True)
class FinishedSpan:
    """One finished span. ``within`` is its parent's trace context, and ``context`` is its own."""

    name: str
    within: str
    context: str
    attributes: dict[str, Any]
    has_failed: bool


class Recorder(Tracer):
    """A tracer that appends each finished span to a list."""

    def __init__(self) -> None:
        self.spans: list[FinishedSpan] = []
        self.numbers = itertools.count(1)

    def chain(self, context: str) -> list[FinishedSpan]:
        """Return the chain of spans under the span with this ``context``: its child, that span's child, and so on."""
        found = [one for one in self.spans if one.within == context]
        assert len(found) <= 2
        # A follower first tries its own log, which gives a second child without descendants. Skip that one.
        found.sort(key=lambda one: any(other.within == one.context for other in self.spans))
        return [found[-1], *self.chain(found[-1].context)] if found else []

    def begin(self, name: str, kind: Kind, attributes: Attributes, *, within: str, context: str) -> Span:
        own_context = f"{within[:32] or 'f' * 32}-{next(self.numbers):016x}-01"
        return RecordingSpan(self, FinishedSpan(name, within, own_context, {**attributes}, False))

    def follow(self, name: str, future: asyncio.Future[Any], *, within: str) -> None:
        if within:
            span = self.begin(name, "INTERNAL", {}, within=within, context=within)
            future.add_done_callback(lambda done: span.end({}))


class RecordingSpan(Span):
    __slots__ = ("_recorder", "_unfinished")

    def __init__(self, recorder: Recorder, span: FinishedSpan) -> None:
        super().__init__(span.context)
        self._recorder = recorder
        self._unfinished = [span]

    def end(self, attributes: Attributes, *, has_failed: bool = False) -> None:
        while self._unfinished:
            span = self._unfinished.pop()
            span.attributes |= attributes
            span.has_failed = has_failed
            self._recorder.spans.append(span)

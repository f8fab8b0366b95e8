"""A minimal OpenTelemetry collector: it receives spans over OTLP/HTTP and decodes them with the official types."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from types import TracebackType
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.waiting import HANG_S

WHY = "spans need the extra [otel]"
protocol = pytest.importorskip("opentelemetry.proto.collector.trace.v1.trace_service_pb2", reason=WHY)


@dataclass(frozen=True, slots=True)
class ReceivedSpan:
    """A span that the collector received."""

    node: str
    name: str
    trace: str
    id: str
    parent: str
    kind: int
    has_failed: bool
    attributes: dict[str, Any]


class Collector:
    """Receives and stores spans while its ``async with`` block runs."""

    def __init__(self) -> None:
        self.spans: list[ReceivedSpan] = []
        self._changed = asyncio.Condition()
        application = web.Application()
        application.router.add_post("/v1/traces", self._receive)
        self._server = TestServer(application)

    async def __aenter__(self) -> Collector:
        await self._server.start_server()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None):
        await self._server.close()

    @property
    def url(self) -> str:
        return str(self._server.make_url("/"))

    async def until(self, is_enough: Callable[[list[ReceivedSpan]], Any]) -> list[ReceivedSpan]:
        """Wait until the received spans satisfy ``is_enough``, and return them."""
        async with asyncio.timeout(HANG_S), self._changed:
            await self._changed.wait_for(lambda: is_enough(self.spans))
        return list(self.spans)

    async def _receive(self, request: web.Request) -> web.Response:
        sent = protocol.ExportTraceServiceRequest.FromString(await request.read())
        async with self._changed:
            for resource in sent.resource_spans:
                node = _attributes(resource.resource)["service.instance.id"]
                self.spans += [_decode_span(node, span) for scope in resource.scope_spans for span in scope.spans]
            self._changed.notify_all()
        return web.Response(body=protocol.ExportTraceServiceResponse().SerializeToString())


def _decode_span(node: str, span: Any) -> ReceivedSpan:
    ids = (span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex())
    return ReceivedSpan(node, span.name, *ids, span.kind, span.status.code == 2, _attributes(span))


def _attributes(message: Any) -> dict[str, Any]:
    return {one.key: getattr(one.value, one.value.WhichOneof("value")) for one in message.attributes}

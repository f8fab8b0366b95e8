"""Spans are exported to an OpenTelemetry collector, and a failing collector delays nothing."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from ringraft.telemetry import otel
from tests.node.processes import free_ports
from tests.telemetry.collector import Collector, ReceivedSpan

Handler = Callable[[web.Request], Awaitable[web.Response]]
TRACE, CALLER = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"


@pytest.fixture(autouse=True)
def libraries_are_as_before(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Make the SDK export at once, and restore its logger after the test."""
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "10")
    yield
    libraries = logging.getLogger("opentelemetry")
    libraries.propagate = True
    libraries.handlers.clear()


@asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[str]:
    """Yield the URL of a collector that responds with ``handler``."""
    application = web.Application()
    application.router.add_post("/v1/traces", handler)
    async with TestServer(application) as server:
        yield str(server.make_url(""))


async def test_a_span_is_exported_with_its_parent_and_attributes() -> None:
    async with Collector() as collector:
        tracer = otel.Collector(collector.url, "n1")
        within = f"{TRACE}-{CALLER}-01"
        span = tracer.begin("POST /work/add", "SERVER", {"http.route": "/work/add"}, within=within, context="")
        proposal = asyncio.get_running_loop().create_future()
        tracer.follow("propose", proposal, within=span.context)
        tracer.follow("propose", proposal, within="")
        proposal.set_exception(TimeoutError())
        await asyncio.sleep(0)
        span.end({"http.response.status_code": 503}, has_failed=True)
        span.end({"http.response.status_code": 200})
        proposed, answered = await collector.until(lambda taken: len(taken) == 2)
        await asyncio.to_thread(tracer.close)
    trace_id, own, flags = span.context.split("-")
    assert (trace_id, flags) == (TRACE, "01")
    attributes = {"http.route": "/work/add", "http.response.status_code": 503}
    assert answered == ReceivedSpan("n1", "POST /work/add", TRACE, own, CALLER, 2, True, attributes)
    assert (proposed.parent, proposed.attributes) == (own, {"ringraft.outcome": "TimeoutError"})


async def test_proxy_variables_are_ignored(monkeypatch):
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    async with Collector() as collector:
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_ports(1)[0]}")
        tracer = otel.Collector(collector.url, "n1")
        tracer.begin("direct", "SERVER", {}, within="", context="").end({})
        assert len(await collector.until(lambda taken: len(taken) == 1)) == 1
        await asyncio.to_thread(tracer.close)


async def test_remaining_spans_are_flushed_at_close_unless_they_are_not_sampled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "3600000")
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "service.instance.id=mine")
    async with Collector() as collector:
        tracer = otel.Collector(collector.url, "n1")
        begun = [
            tracer.begin(name, "SERVER", {}, within=within, context="")
            for name, within in (("one", f"{TRACE}-{CALLER}-00"), ("two", ""), ("three", "no place"))
        ]
        for span in begun:
            span.end({})
        await asyncio.to_thread(tracer.close)
    assert [(one.node, one.name, one.parent) for one in collector.spans] == [("mine", "two", ""), ("mine", "three", "")]
    assert begun[0].context.startswith(f"{TRACE}-") and begun[0].context.endswith("-00")


async def test_export_failure_and_recovery_are_each_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "ringraft")
    asked: asyncio.Queue[int] = asyncio.Queue()
    answers = iter([403, 403, 403, 200, 200, 403])

    async def answer(request: web.Request) -> web.Response:
        status = next(answers)
        asked.put_nowait(status)
        return web.Response(status=status)

    async with serving(answer) as url:
        tracer = otel.Collector(url, "n1")
        for _ in range(6):
            tracer.begin("one", "INTERNAL", {}, within="", context="").end({})
            await asked.get()
        await asyncio.to_thread(tracer.close)
    actions = [record.getMessage().partition("action=")[2] for record in caplog.records]
    assert actions == ["spans_lost", "spans_arrive", "spans_lost"]
    assert "code: 403, reason: Forbidden" in caplog.text


async def test_a_hanging_collector_does_not_block_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(otel, "FLUSH_S", 0.01)
    is_asked, may_answer = asyncio.Event(), asyncio.Event()

    async def hang(request: web.Request) -> web.Response:
        is_asked.set()
        await may_answer.wait()
        return web.Response()

    async with serving(hang) as url:
        tracer = otel.Collector(url, "n1")
        tracer.begin("one", "INTERNAL", {}, within="", context="").end({})
        await is_asked.wait()
        await asyncio.to_thread(tracer.close)
        assert "last-spans" in {thread.name for thread in threading.enumerate()}, "close() did not wait"
        may_answer.set()


async def test_otel_sdk_disabled_turns_export_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    tracer = otel.Collector(None, "n1")
    assert tracer.begin("one", "SERVER", {}, within=f"{TRACE}-{CALLER}-01", context="own").context == "own"
    await asyncio.to_thread(tracer.close)

"""Serves a mock on loopback from a thread, checks keys, injects the faults and records what was said."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from aiohttp import web

from chaos.providers.market import Asked, Fault, Market
from chaos.providers.runpod import RunPodRoutes
from chaos.providers.vast import VastRoutes

EXCHANGES_MAX = 10_000


@dataclass
class Exchange:
    """A request, and the answer unless it was spoilt."""

    call: str
    method: str
    route: str
    query: Mapping[str, str]
    body: Any
    status: int | None = None
    answer: Any = None


class StandIn:
    """A running mock."""

    def __init__(self, provider: str, market: Market, key_file: Path) -> None:
        self.provider, self.market, self.key_file = provider, market, key_file
        self.url = ""
        self.exchanges: list[Exchange] = []
        self._api = VastRoutes(market) if provider == "vast" else RunPodRoutes(market)

    @property
    def flags(self) -> list[str]:
        """The flags that point a voter at it."""
        key, url = (f"{self.provider}={value}" for value in (self.key_file, self.url))
        return ["--set", f"scaling.credentials={key}", "--set", f"scaling.endpoints={url}"]

    def count(self, call: str) -> int:
        return sum(exchange.call == call for exchange in self.exchanges)

    async def listen(self, port: int) -> web.AppRunner:
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._serve)
        runner = web.AppRunner(app, access_log=None, handler_cancellation=True, shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", port).start()
        self.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        return runner

    async def _serve(self, request: web.Request) -> web.Response:
        key = request.headers.get("Authorization", "").removeprefix("Bearer ")
        body = json.loads(await request.read() or "null")
        answer = await self.answer(request.method, request.path, request.query, body, key)
        if answer is None and request.transport is not None:
            request.transport.close()
        return web.Response(status=502) if answer is None else answer

    async def answer(
        self, method: str, path: str, query: Mapping[str, str], body: Any, key: str
    ) -> web.Response | None:
        """Handle a request; None closes the connection. A test on virtual time calls this in place of a socket."""
        number = re.search(r"(?<=/)\d+(?=/?$|/action$)", path)
        route = path if number is None else f"{path[: number.start()]}{{id}}{path[number.end() :]}"
        routes = {(verb, pattern): (call, handler) for call, verb, pattern, handler in self._api.routes}
        call, handler = routes.get((method, route), ("other", None))
        exchange = Exchange(call, method, route, dict(query), body)
        self.exchanges = [*self.exchanges[-EXCHANGES_MAX:], exchange]
        if handler is None:
            is_near = (method, f"{route}/") in routes
            return web.Response(status=308, headers={"Location": f"{path}/"}) if is_near else web.Response(status=404)
        asked = Asked(query, body, 0 if number is None else int(number[0]))
        if not self._is_allowed(call, asked, key):
            answer = self._api.refusal(call, 401, "the key is not valid")
        elif (objection := self._api.objection(call, key)) is not None:
            answer = objection
        elif (fault := self.market.next_fault(call)) is None:
            answer = handler(asked)
        elif fault in (Fault.RATE_LIMIT, Fault.NO_CREDIT):
            status, text = (429, "too many requests") if fault is Fault.RATE_LIMIT else (402, "insufficient balance")
            answer = self._api.refusal(call, status, text)
        else:
            if fault.endswith("_after"):
                handler(asked)
            return await self._spoilt(fault)
        exchange.status, exchange.answer = answer.status, json.loads(answer.text or "null")
        return answer

    def _is_allowed(self, call: str, asked: Asked, key: str) -> bool:
        """A machine's own key can only end that machine."""
        own = next((one.id for one in list(self.market.rentals.values()) if one.key == key), None)
        return key == self.market.key or (call in ("delete", "stop") and own == asked.id)

    async def _spoilt(self, fault: Fault) -> web.Response | None:
        match fault:
            case Fault.HANG | Fault.HANG_AFTER:
                await asyncio.Event().wait()
            case Fault.DROP_AFTER:
                return None
            case Fault.EMPTY_AFTER:
                return web.json_response({})
            case Fault.FAILURE_AFTER:
                return web.json_response({"success": False})
            case Fault.REDIRECT:
                return web.Response(status=307, headers={"Location": f"{self.url}/elsewhere"})
            case Fault.IGNORE:
                return self._api.deleted()
        return web.Response(status=502, text="<html>Bad Gateway</html>", content_type="text/html")


@contextlib.contextmanager
def stand_in(provider: str, directory: Path, *, boots: bool = True, port: int = 0) -> Iterator[StandIn]:
    """Run a mock of ``vast`` or ``runpod``. Its machines end with it; without ``boots`` they run nothing."""
    market = Market(directory / "machines" if boots else None)
    directory.mkdir(parents=True, exist_ok=True)
    server = StandIn(provider, market, directory / f"{provider}.key")
    # Whoever has the key can run commands as this user.
    server.key_file.touch(mode=0o600)
    server.key_file.write_text(market.key + "\n")
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        thread = threading.Thread(target=loop.run_forever, name="mock", daemon=True)
        thread.start()
        try:
            runner = asyncio.run_coroutine_threadsafe(server.listen(port), loop).result()
            try:
                yield server
            finally:
                asyncio.run_coroutine_threadsafe(runner.cleanup(), loop).result()
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            for rental in market.history:
                market.stop(rental)

"""Scripted HTTP servers for the tests of the client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestServer

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def problem(status: int, code: str, *, outcome: str = "not_applied", **members: Any) -> web.Response:
    retryable = status in (429, 503, 504)
    body = {"code": code, "detail": f"it is {code}", "retryable": retryable, "outcome": outcome, **members}
    return web.json_response(body, status=status, content_type="application/problem+json")


@asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[str]:
    """Start an HTTP server that passes every request to ``handler``, and yield its address."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handler)
    async with TestServer(app) as server:
        yield str(server.make_url("")).rstrip("/")

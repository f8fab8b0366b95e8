"""A client that times out early, loses responses and retries with the same idempotency key.

Each request is one record of the history (``chaos.checkers.history``), timed on the test harness's monotonic clock.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any
from urllib.parse import urlencode

import aiohttp

from chaos.checkers.history import Ending, Op, Violation
from chaos.workloads.context import WorkloadContext

TIMEOUTS_S = (0.3, 1.0, 3.0, 8.0)
"""Request time-outs. Some are deliberately shorter than an election."""
TRIES_MAX = 5
PAUSE_S_MAX = 0.25
REPEAT_SHARE = 0.15
NOT_APPLIED_STATUSES = (429, 503)
"""HTTP statuses which mean that the request was not applied."""
LOCK_PATHS = {"lock": "/lease/request", "lock_renew": "/lease/renew", "unlock": "/lease/release"}


class Caller:
    """A client that runs one operation at a time, and takes a new name after an unknown outcome."""

    def __init__(self, context: WorkloadContext, name: str) -> None:
        self.context = context
        self.rng = context.rng
        self.name = name
        self._generation = 0
        self._number = 0
        self._keys = 0

    async def call(self, verb: str, body: dict[str, Any], *, is_keyed: bool = False) -> dict[str, Any] | None:
        """Send a request, and retry a few times until it succeeds or is rejected.

        Returns the response on success, and None otherwise.
        """
        if is_keyed:
            self._keys += 1
            body = {**body, "idempotency_key": f"{self.name}-k{self._keys}"}
        for _ in range(self.rng.randint(1, TRIES_MAX)):
            op = await self.once(verb, body)
            if op.ending in (Ending.DONE, Ending.REFUSED):
                if is_keyed and self.rng.random() < REPEAT_SHARE:
                    # Retry as if the response had been lost.
                    await self.once(verb, body)
                return op.answer if op.is_done else None
            await asyncio.sleep(self.rng.uniform(0, PAUSE_S_MAX))
        return None

    async def once(
        self, verb: str, body: dict[str, Any], *, node: str | None = None, timeout_s: float | None = None
    ) -> Op:
        """Send one request to ``node``, or to a random node."""
        node = node or self.rng.choice(sorted(self.context.urls))
        client = f"{self.name}.{self._generation}" if self._generation else self.name
        invoked_s = time.monotonic()
        ending, answer = await self._send(node, verb, body, timeout_s or self.rng.choice(TIMEOUTS_S))
        op = Op(client, self._number, verb, body, node, invoked_s, time.monotonic(), ending, answer)
        self._number += 1
        if ending is Ending.UNKNOWN:
            self._generation, self._number = self._generation + 1, 0
        self.context.record.add(op)
        return op

    async def _send(
        self, node: str, verb: str, body: dict[str, Any], timeout_s: float
    ) -> tuple[Ending, dict[str, Any] | None]:
        context = self.context
        fields = {name: value for name, value in body.items() if name != "idempotency_key"}
        headers = {"Idempotency-Key": body["idempotency_key"]} if "idempotency_key" in body else {}
        method, path, sent = _request(verb, fields)
        timeout = aiohttp.ClientTimeout(total=timeout_s)
        try:
            async with context.session.request(
                method, context.urls[node] + path, json=sent, headers=headers, timeout=timeout
            ) as response:
                answer = await response.json(content_type=None)
        except aiohttp.ClientConnectorError:
            return Ending.NOT_APPLIED, None
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError):
            return Ending.UNKNOWN, None
        if response.status < 400:
            return Ending.DONE, answer
        if response.status == 500 or answer.get("outcome") not in ("not_applied", "unknown", "applied"):
            message = f"{verb} on {node} got a response that violates the API contract: {response.status} {answer}"
            context.violations.append(Violation("bad_answer", message))
        if answer.get("outcome") == "unknown":
            return Ending.UNKNOWN, None
        if response.status in NOT_APPLIED_STATUSES:
            return Ending.NOT_APPLIED, None
        return Ending.REFUSED, answer


def _request(verb: str, fields: dict[str, Any]) -> tuple[str, str, dict[str, Any] | None]:
    """Return the HTTP method, the path with its query, and the body of an operation."""
    if verb == "get":
        return "GET", f"/work/item/{fields['work_id']}?consistency={fields['consistency']}", None
    if verb == "lock_status":
        return "GET", f"/lease/status?{urlencode({'name': fields['name']})}", None
    return "POST", LOCK_PATHS.get(verb, f"/work/{verb}"), fields

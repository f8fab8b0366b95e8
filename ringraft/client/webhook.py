"""Events posted to a URL as Standard Webhooks (standardwebhooks.com): signed, in order, again until they are taken."""

from __future__ import annotations

import asyncio
import base64
import binascii
import hashlib
import hmac
import json
import random
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import aiohttp

from ringraft.base.credentials import parse_credentials
from ringraft.reach.backoff import retry_after_s

PREFIX: Final = "whsec_"
SECRET_BYTES: Final = 32
SECRET_BYTES_MIN: Final = 24
POST_S: Final = 15.0
"""How long a receiver may take to answer."""
PAUSE_MAX_S: Final = 300.0
REFUSALS_MAX: Final = 8
"""So often an event is offered to a receiver that refuses it; then the next one has its turn."""
BUSY: Final = (408, 425, 429)
"""Client errors that say nothing against the event."""
GONE: Final = 410


class NotWanted(Exception):
    """The receiver answered 410: it wants no more events."""


class Webhook:
    """Posts events to one receiver. ``secret`` has a ``whsec_…`` a line: two while it is changed."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        url: str,
        secret: str,
        *,
        tell: Callable[[str], None] = lambda _: None,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
        wall_s: Callable[[], float] = time.time,
    ) -> None:
        """``tell`` hears why an event was not taken. Raises ValueError for a secret that is none."""
        self._session = session
        self._url = url
        self._keys = [_key(word) for line in parse_credentials(secret) for word in line.split()]
        self._tell = tell
        self._sleep = sleep
        self._wall_s = wall_s

    async def post(self, event: Mapping[str, Any]) -> bool:
        """Offer an event, as ``/events`` shows it, until it is taken; False when it was refused too often.

        Raises NotWanted. The same event has the same ``webhook-id`` however often and by whom it is posted.
        """
        body = json.dumps(event, separators=(",", ":")).encode()
        message_id = f"{event['seq']}-{hashlib.sha256(body).hexdigest()[:16]}"
        refusals = rounds = 0
        while True:
            status, wait_s = await self._offer(message_id, body)
            if 200 <= status < 300:
                return True
            if status == GONE:
                raise NotWanted(f"{self._url} wants no more events (410)")
            refusals += 300 <= status < 500 and status not in BUSY
            said = f"answered {status}" if status else "did not answer"
            if refusals >= REFUSALS_MAX:
                self._tell(f"{self._url} {said}; event {event['seq']} ({event['type']}) is left out")
                return False
            pause_s = wait_s + min(PAUSE_MAX_S, 2.0 ** min(rounds, 16)) * random.uniform(0.5, 1.0)
            rounds += 1
            self._tell(f"{self._url} {said}; event {event['seq']} is posted again in {pause_s:.0f} s")
            await self._sleep(pause_s)

    async def _offer(self, message_id: str, body: bytes) -> tuple[int, float]:
        """The answer's status, 0 when there was none, and how long it asks to be left alone."""
        at_s = int(self._wall_s())
        headers = {
            "Content-Type": "application/json",
            "webhook-id": message_id,
            "webhook-timestamp": str(at_s),
            "webhook-signature": " ".join(signature(key, message_id, at_s, body) for key in self._keys),
        }
        try:
            async with self._session.post(
                self._url, data=body, headers=headers, allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=POST_S),
            ) as answer:  # fmt: skip
                return answer.status, retry_after_s(answer.headers)
        except (aiohttp.ClientError, OSError, TimeoutError):
            return 0, 0.0


def make_secret() -> str:
    """A new one, as a receiver's library takes it."""
    return PREFIX + base64.b64encode(secrets.token_bytes(SECRET_BYTES)).decode()


def signature(key: bytes, message_id: str, at_s: int, body: bytes) -> str:
    """What the receiver computes too, and compares."""
    signed = f"{message_id}.{at_s}.".encode() + body
    return "v1," + base64.b64encode(hmac.new(key, signed, hashlib.sha256).digest()).decode()


def _key(text: str) -> bytes:
    try:
        key = base64.b64decode(text.removeprefix(PREFIX), validate=True)
    except binascii.Error:
        key = b""
    if not text.startswith(PREFIX) or len(key) < SECRET_BYTES_MIN:
        raise ValueError(f"a secret is {PREFIX} and at least {SECRET_BYTES_MIN} bytes in base64")
    return key

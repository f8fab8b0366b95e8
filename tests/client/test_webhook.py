"""``Webhook``: signatures, and retries when the receiver rejects an event."""

from __future__ import annotations

import base64
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from ringraft.client.webhook import REFUSALS_MAX, NotWanted, Webhook, make_secret, signature

EVENT = {"seq": 7, "type": "WORK_FAILED", "data": {"work_id": "a"}}
SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
KEY = base64.b64decode(SECRET.removeprefix("whsec_"))


class Receiver:
    """A webhook receiver that answers with the scripted ``statuses``, then 204. ``sleep`` uses a virtual clock."""

    def __init__(self) -> None:
        self.statuses: list[int] = []
        self.seen: list[tuple[dict[str, str], bytes]] = []
        self.now_s = 1_700_000_000.0
        self.pauses_s: list[float] = []

    async def take(self, request: web.Request) -> web.Response:
        self.seen.append((dict(request.headers), await request.read()))
        status = self.statuses.pop(0) if self.statuses else 204
        return web.Response(status=status, headers={"Retry-After": "60"} if status == 429 else {"Location": "/other"})

    async def sleep(self, pause_s: float) -> None:
        self.pauses_s.append(pause_s)
        self.now_s += pause_s


@pytest.fixture
async def receiver() -> AsyncIterator[Receiver]:
    yield Receiver()


@pytest.fixture
async def hook(receiver: Receiver) -> AsyncIterator[Webhook]:
    app = web.Application()
    app.router.add_post("/hook", receiver.take)
    async with TestServer(app) as server, aiohttp.ClientSession() as session:
        url = str(server.make_url("/hook"))
        yield Webhook(session, url, SECRET, sleep=receiver.sleep, wall_s=lambda: receiver.now_s)


def test_signature_matches_the_reference_libraries() -> None:
    """The expected value is the test vector of the Standard Webhooks reference libraries."""
    made = signature(KEY, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330, b'{"test": 2432232314}')
    assert made == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="


async def test_an_event_is_retried_with_the_same_id_until_accepted(receiver: Receiver, hook: Webhook) -> None:
    receiver.statuses = [500, 429, 503]
    assert await hook.post(EVENT)
    assert len(receiver.seen) == 4
    assert len({headers["webhook-id"] for headers, _ in receiver.seen}) == 1
    for headers, body in receiver.seen:
        made = signature(KEY, headers["webhook-id"], int(headers["webhook-timestamp"]), body)
        assert headers["webhook-signature"] == made
    first, *_, last = (int(headers["webhook-timestamp"]) for headers, _ in receiver.seen)
    assert last > first + 60, "each retry has a new timestamp, because receivers refuse old ones"
    assert len({body for _, body in receiver.seen}) == 1
    assert receiver.pauses_s[1] > 60, "Retry-After is honoured"
    receiver.statuses = [500] * 30
    assert await hook.post(EVENT)
    assert max(receiver.pauses_s) <= 300


async def test_an_event_that_is_always_rejected_is_skipped(receiver: Receiver, hook: Webhook) -> None:
    receiver.statuses = [400] * 100
    assert not await hook.post(EVENT)
    assert len(receiver.seen) == REFUSALS_MAX
    receiver.statuses = [302]
    assert await hook.post(EVENT), "a redirect is not followed; the same URL is retried"
    receiver.statuses = [410]
    with pytest.raises(NotWanted):
        await hook.post(EVENT)


async def test_a_secret_has_two_lines_during_a_rotation(receiver: Receiver) -> None:
    async with aiohttp.ClientSession() as session:
        for bad in ("", "password", "whsec_c2hvcnQ=", f"{SECRET}!"):
            with pytest.raises(ValueError, match="secret"):
                Webhook(session, "http://x", bad)
        both: Any = Webhook(session, "http://x", f"{make_secret()}\n{SECRET}\n")
        assert len(both._keys) == 2

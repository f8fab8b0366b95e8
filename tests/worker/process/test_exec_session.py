"""The time limits of a session of ``work exec``."""

import asyncio

from ringraft.worker.process import exec_session
from tests.waiting import HANG_S, until


async def test_an_idle_session_ends_and_an_abandoned_one_is_forgotten(monkeypatch):
    for name, seconds in (("CHECK_S", 0.01), ("IDLE_S", 0), ("ABANDONED_S", 10 * HANG_S)):
        monkeypatch.setattr(exec_session, name, seconds)
    forgotten = asyncio.Event()
    session = exec_session.ExecSession("me", forgotten.set)
    await until(lambda: session.why_ended)
    assert "no input or output" in session.why_ended and not forgotten.is_set()
    monkeypatch.setattr(exec_session, "ABANDONED_S", 0)
    await until(forgotten.is_set)

"""Lets a voter that starts with a wrong clock begin with the time of the other voters.

Its own clock then counts as one that has jumped. So the voter can lead without charging or expiring anything, and a
correction of the clock needs no waiting.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime

import aiohttp

from ringraft.api.server.peer_call import ask_voter
from ringraft.api.server.service import Service
from ringraft.base.clock import STEP_S, SteadyTime
from ringraft.duties.copying.peers import PeerError
from ringraft.responses.cluster import Health


def agreed_error_s(errors_s: Sequence[float], voters: int) -> float:
    """The median of ``errors_s`` if that is a jump and a majority of all ``voters`` agrees with it, and else 0."""
    if not errors_s:
        return 0.0
    median_s = sorted(errors_s)[len(errors_s) // 2]
    agreeing = sum(abs(one - median_s) <= STEP_S for one in errors_s)
    return median_s if 2 * agreeing > voters and abs(median_s) > STEP_S else 0.0


async def take_first_time(service: Service, steady: SteadyTime) -> None:
    """Ask the other voters once. Later, a jump of all their clocks must not move this one."""
    names, errors_s = service.node.voter_addresses(), list[float]()

    async def ask(node_id: str) -> None:
        with suppress(PeerError, TimeoutError, aiohttp.ClientError, OSError, KeyError, TypeError, ValueError):
            sent_s = steady.now_s()
            health: Health = await ask_voter(service, node_id, "/health", {})
            at_s = datetime.fromisoformat(health["at"]).timestamp()
            # A slow answer is no difference of the clocks.
            errors_s.append(at_s - min(max(at_s, sent_s), steady.now_s()))

    await asyncio.gather(*(ask(name) for name in names if name != service.node_id))
    if error_s := agreed_error_s(errors_s, len(names)):
        steady.correct(error_s)

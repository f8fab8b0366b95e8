"""Sends operator commands to a simulated node without waiting for their outcome."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable

from chaos.sim.node import Machine, Process
from ringraft.consensus.base import ProposalError

DEADLINE_S = 2.0


def send_admin_command(machine: Machine | None, act: Callable[[Process], Awaitable[object]]) -> None:
    """Run ``act`` in the machine's process, if there is one. Rejections and unknown outcomes are ignored."""
    process = None if machine is None else machine.process
    if process is None or not process.is_ready:
        return

    async def send() -> None:
        with contextlib.suppress(ProposalError):
            await act(process)

    process.loop.create_task(send(), name="order")

"""What an operator asks of a node in the middle of everything, without waiting for what comes of it."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable

from chaos.sim.node import Machine, Process
from ringraft.consensus.base import ProposalError

DEADLINE_S = 2.0


def give_order(machine: Machine | None, act: Callable[[Process], Awaitable[object]]) -> None:
    """Have the machine's process do it, if one runs; a refusal, or an outcome that nobody knows, is the end of it."""
    process = None if machine is None else machine.process
    if process is None or not process.is_ready:
        return

    async def ask() -> None:
        with contextlib.suppress(ProposalError):
            await act(process)

    process.loop.create_task(ask(), name="order")

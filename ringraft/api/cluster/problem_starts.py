"""Keeps the starts of problems in the log, so that a restart or a new leader does not date them anew."""

from __future__ import annotations

from contextlib import suppress

from ringraft.api.server.service import Service
from ringraft.consensus.base import ProposalError
from ringraft.duties.duty import PROPOSE_S
from ringraft.state.model import Command


async def look(service: Service) -> None:
    """Collect the problems, and log which have begun or ended. The next look repeats a write that fails."""
    await service.problems.look()
    if (op := service.problems.unlogged()) is not None:
        with suppress(ProposalError):
            await service.node.replica.submit(Command(op), deadline_s=PROPOSE_S)

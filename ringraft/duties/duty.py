"""What the leader's duties share: the parts of the node that they work with, and the way they propose commands."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from ringraft.base.clock import Clock
from ringraft.consensus.base import Consensus, ProposalError
from ringraft.scheduling.plan import Plan
from ringraft.state.commands import Op
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command, Outcome, Rejected
from ringraft.state.tables import Tables

log = logging.getLogger(__name__)

PROPOSE_S: Final = 5.0
"""The time-out of a duty's proposal or read barrier."""


class StateHolder(Protocol):
    """The replica. Installing a snapshot replaces ``machine``, so do not keep it."""

    @property
    def machine(self) -> StateMachine: ...

    def log_now_ms(self) -> int: ...

    def scheduling_view(self) -> Plan: ...


@dataclass(frozen=True, slots=True)
class DutyContext:
    """The parts of a voter that every duty needs."""

    replica: StateHolder
    consensus: Consensus
    clock: Clock
    leads: Callable[[], bool]


class Duty:
    """Background work that runs on every voter, and acts only on the leader."""

    def __init__(self, context: DutyContext) -> None:
        self._replica, self._consensus, self._clock, self.leads = (
            context.replica,
            context.consensus,
            context.clock,
            context.leads,
        )

    @property
    def _tables(self) -> Tables:
        return self._replica.machine.tables

    async def _propose(self, op: Op) -> Outcome:
        """Raises ProposalError. A rejection means that the state has moved on, which the next round sees."""
        outcome = await self._consensus.propose(Command(op), deadline_s=PROPOSE_S)
        if isinstance(outcome, Rejected):
            log.info("a duty's command was refused action=duty_refused op=%s %s", type(op).__name__, outcome.detail)
        return outcome

    async def _try(self, op: Op) -> Outcome | None:
        """Propose a command that the next round would propose again. None if its outcome is not known."""
        try:
            return await self._propose(op)
        except ProposalError as fault:
            log.info("a duty's command failed action=duty_failed op=%s fault=%s", type(op).__name__, fault)
            return None

    async def _is_current(self) -> bool:
        """Wait until what earlier leaders wrote is applied here. False if this node cannot confirm that it leads."""
        try:
            await self._consensus.read_barrier(deadline_s=PROPOSE_S)
        except ProposalError as fault:
            log.info("a duty waits: the read barrier failed action=duty_waits fault=%s", fault)
            return False
        return True

"""Transfers leadership away from a drained voter, if another voter can lead."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from ringraft.consensus.base import Consensus, ProposalError, Role
from ringraft.state.model import Applied

log = logging.getLogger(__name__)

ROUND_S = 1.0
"""Interval between transfer attempts."""

TRANSFER_S = 2.0


class DrainTransfer:
    """Keeps trying to transfer leadership while this node is drained."""

    def __init__(self, node_id: str, is_drained: Callable[[str], bool], consensus: Consensus) -> None:
        """``is_drained`` looks a node up in the replicated state."""
        self._node_id = node_id
        self._is_drained = is_drained
        self._consensus = consensus
        self._drained = asyncio.Event()

    def applied(self, _applied: Applied) -> None:
        """Check whether the applied entry drained or undrained this node."""
        if self._is_drained(self._node_id):
            self._drained.set()
        else:
            self._drained.clear()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await self._drained.wait()
            await self.transfer_leadership()
            await asyncio.sleep(ROUND_S)

    async def transfer_leadership(self) -> None:
        """Transfer leadership to a voter that is connected and not drained, if there is one."""
        status = self._consensus.status()
        others = [one for one in status.voters if one.node_id != self._node_id and one.connected]
        if status.role is not Role.LEADER or all(self._is_drained(one.node_id) for one in others):
            return
        try:
            leader_id = await self._consensus.transfer(None, deadline_s=TRANSFER_S)
        except ProposalError as fault:
            log.warning("this node is drained, but the leadership transfer failed action=drain_leads fault=%s", fault)
        else:
            log.info("this node is drained and has transferred leadership action=drain_hand_on to=%s", leader_id)

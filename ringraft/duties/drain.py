"""A voter that is drained does not lead while another can."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from ringraft.consensus.base import Consensus, ProposalError, Role
from ringraft.state.model import Applied

log = logging.getLogger(__name__)

ROUND_S = 1.0
"""Between two tries to hand leadership on, and how soon one that a drained node was elected to is."""

TRANSFER_S = 2.0


class Rest:
    """Hands leadership on for as long as this node is drained."""

    def __init__(self, node_id: str, is_drained: Callable[[str], bool], consensus: Consensus) -> None:
        """``is_drained``: whether the log says so of a node."""
        self._node_id = node_id
        self._is_drained = is_drained
        self._consensus = consensus
        self._drained = asyncio.Event()

    def applied(self, _applied: Applied) -> None:
        """An entry was applied: this node may have been drained by it."""
        if self._is_drained(self._node_id):
            self._drained.set()
        else:
            self._drained.clear()

    async def run(self) -> None:
        """Look to it until cancelled."""
        while True:
            await self._drained.wait()
            await self.hand_on()
            await asyncio.sleep(ROUND_S)

    async def hand_on(self) -> None:
        """Let a voter lead that is not drained; without one that is connected leadership stays here."""
        status = self._consensus.status()
        others = [one for one in status.voters if one.node_id != self._node_id and one.connected]
        if status.role is not Role.LEADER or all(self._is_drained(one.node_id) for one in others):
            return
        try:
            leader_id = await self._consensus.transfer(None, deadline_s=TRANSFER_S)
        except ProposalError as fault:
            log.warning("drained, and leadership stays here action=drain_leads fault=%s", fault)
        else:
            log.info("drained, so leadership was handed on action=drain_hand_on to=%s", leader_id)

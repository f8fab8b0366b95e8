"""Selects the leadership policy for the current consensus mode.

The configured mode applies until the log sets one, which the first leader proposes. When an applied entry changes the
mode, the policy is replaced in the same step.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from ringraft.consensus.base import Leadership, ProposalError
from ringraft.consensus.core.messages import WireError
from ringraft.consensus.modes.policy import LeadershipPolicy, LogAccess, PolicyFactory, RaftPolicy, StartingPolicy
from ringraft.state.commands import SetMode
from ringraft.state.model import Command, Epoch, Outcome, Rejected

logger = logging.getLogger(__name__)

PROPOSE_S = 5.0
"""The deadline of the proposal that writes the mode to the log."""
RETRY_S = 1.0
"""The pause before the mode is proposed again, after the proposal was rejected or failed."""


@dataclass(frozen=True, slots=True)
class Modes:
    """The consensus modes that a node supports."""

    policies: Mapping[str, PolicyFactory]
    configured: str
    """The mode from the settings. It applies until the log sets a mode. If empty, no mode is written to the log."""
    on_mode: Callable[[str], None] = lambda mode: None
    """Called with the mode that the log sets, once this node has caught up. Modes in older entries are skipped."""


RAFT_ONLY = Modes({"": RaftPolicy}, "")
"""Plain Raft, without a mode in the log."""


class ModeSwitch:
    """Holds the current policy, replaces it when the mode changes, and publishes changes of leadership."""

    def __init__(self, access: LogAccess, modes: Modes, on_leadership: Callable[[Leadership], None]) -> None:
        self.policy: LeadershipPolicy = StartingPolicy(access)
        self._access = access
        self._modes = modes
        self._on_leadership = on_leadership
        self._mode: str | None = None
        self._leadership = Leadership(None, Epoch(0, 0))
        self._reported_mode = ""
        self._report_at_index: int | None = None
        """The index that must be applied before ``on_mode`` is called."""
        self._proposal: asyncio.Future[Outcome] | None = None
        self._pause_until_s = 0.0

    @property
    def mode(self) -> str:
        return self._mode or self._modes.configured

    def on_message(self, peer_id: str, body: bytes) -> None:
        """Pass a peer's message to the current policy."""
        try:
            self.policy.on_message(peer_id, body)
        except WireError as error:
            logger.warning(
                "invalid election message action=say_refused node=%s peer=%s: %s", self._access.node_id, peer_id, error
            )

    def drive(self) -> float:
        """Follow a change of mode and run the policy. Returns the monotonic time by which to call this again."""
        self.follow_mode()
        self._report_mode()
        due_s = self.policy.drive()
        leadership = self.policy.leadership()
        if leadership != self._leadership:
            self._leadership = leadership
            self._on_leadership(leadership)
        access, configured = self._access, self._modes.configured
        if not access.replicated.mode and configured and access.has_begun() and self._proposal is None:
            if access.clock.monotonic_s() >= self._pause_until_s:
                self._proposal = access.propose(Command(SetMode(configured, "")), PROPOSE_S)
                self._proposal.add_done_callback(self._proposal_done)
            due_s = min(due_s, self._pause_until_s)
        return due_s

    def follow_mode(self) -> None:
        """Replace the policy if the mode has changed. Raises WalDamaged, DiskFailed."""
        mode = self._access.replicated.mode or self._modes.configured
        if mode == self._mode:
            return
        self.policy.end()
        logger.info("using consensus mode %s action=consensus_mode node=%s mode=%s", mode, self._access.node_id, mode)
        self._mode = mode
        self.policy = self._modes.policies[mode](self._access)

    def _report_mode(self) -> None:
        mode, log = self._access.replicated.mode, self._access.log
        if mode in ("", self._reported_mode):
            return
        if self._report_at_index is None:
            if self._access.live_leader_id() is None:
                return
            self._report_at_index = log.last_index() if log.is_leader() else log.leader_last_index
        if log.applied_index() >= self._report_at_index:
            self._reported_mode, self._report_at_index = mode, None
            self._modes.on_mode(mode)

    def _proposal_done(self, future: asyncio.Future[Outcome]) -> None:
        self._proposal = None
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, ProposalError):
            raise error
        if error is not None or future.cancelled() or isinstance(future.result(), Rejected):
            self._pause_until_s = self._access.clock.monotonic_s() + RETRY_S
            logger.info(
                "could not write the consensus mode to the log, retrying action=mode_not_entered node=%s: %s",
                self._access.node_id,
                error,
            )

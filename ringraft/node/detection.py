"""Selects the node's failure detector, and switches it when the membership mode changes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from ringraft.base.clock import Clock
from ringraft.membership.base import MemberState
from ringraft.membership.detector import FailureDetector, HeartbeatDetector
from ringraft.membership.heartbeat import VoterMembership
from ringraft.membership.sightings import HybridDetector, SwimDetector
from ringraft.membership.worker import WorkerMembership
from ringraft.settings.choices import MembershipMode

if TYPE_CHECKING:
    from ringraft.membership.swim import Swim

log = logging.getLogger(__name__)


class Detection:
    """Owns the failure detector and, if the mode needs it, the SWIM instance. Mode changes are serialised."""

    def __init__(
        self,
        *,
        membership: VoterMembership | WorkerMembership,
        make_swim: Callable[[], Awaitable[Swim | None]],
        grace_s: float,
        clock: Clock,
    ) -> None:
        """``make_swim`` returns None if this node cannot take part in SWIM, and may raise SwimRefused."""
        self._membership = membership
        self._make_swim = make_swim
        self._grace_s = grace_s
        self._clock = clock
        self._lock = asyncio.Lock()
        self.mode: MembershipMode | None = None
        """None until the first mode is set. A worker learns the mode from the cluster."""
        self.swim: Swim | None = None
        self.has_run_swim = False
        """True if the SWIM library's thread has run in this process. See ``node.process.exit_immediately``."""

    async def follow(self, mode: MembershipMode) -> None:
        """Switch to ``mode``. On SwimRefused the previous detector stays in use."""
        async with self._lock:
            if mode is self.mode:
                return
            detector = await self._detector(mode)
            log.info("membership mode is %s action=membership_mode before=%s", mode, self.mode)
            self.mode = mode
            self._membership.set_detector(detector, mode=mode.value)

    async def stop(self, *, graceful: bool) -> None:
        """Stop SWIM if it runs."""
        async with self._lock:
            swim, self.swim = self.swim, None
            if swim is not None:
                await swim.stop(graceful=graceful)

    def unreached(self) -> list[str]:
        """Return the nodes whose HTTP heartbeats arrive but whose SWIM datagrams do not."""
        if self.swim is None:
            return []
        members = self._membership.members().values()
        gone = (MemberState.LEFT, MemberState.DEAD)
        own = self._membership.own().node_id
        return sorted(
            member.node_id
            for member in members
            if member.node_id != own and member.state not in gone and not self.swim.sightings.is_live(member.node_id)
        )

    async def _detector(self, mode: MembershipMode) -> FailureDetector:
        if mode is MembershipMode.HTTP:
            if self.swim is not None:
                # Send no leave message: peers that are still in the old mode would think that this node has left.
                await self.swim.stop(graceful=False)
                self.swim = None
                self._membership.announce_swim("")
            return HeartbeatDetector()
        if self.swim is None:
            swim = await self._make_swim()
            if swim is None:
                return HeartbeatDetector()
            self.has_run_swim = True
            self._membership.announce_swim(await swim.start())
            self.swim = swim
        if mode is MembershipMode.SWIM:
            return SwimDetector(self.swim.sightings, begun_s=self._clock.monotonic_s(), grace_s=self._grace_s)
        return HybridDetector(self.swim.sightings)

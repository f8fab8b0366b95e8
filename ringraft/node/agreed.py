"""The membership's mode: what this node was told, what the cluster says, and which of them counts."""

from __future__ import annotations

import logging
from collections.abc import Callable

from ringraft.base.datadir import StartRefused
from ringraft.membership.swim import SwimRefused
from ringraft.node.detection import Detection
from ringraft.node.voter import Voter
from ringraft.settings.choices import MembershipMode
from ringraft.settings.tree import Settings

log = logging.getLogger(__name__)


class AgreedMode:
    """The configured mode counts until the log says one; a new node that insists on another one ends."""

    def __init__(
        self, settings: Settings, detection: Detection, *, is_new: bool, refuse: Callable[[str], None]
    ) -> None:
        """``is_new``: this is the node's first start, so it has agreed to nothing yet."""
        self._said = settings.membership.mode.value
        self._insists = settings.origin("membership.mode") != "default"
        self._detection = detection
        self._is_new = is_new
        self._refuse = refuse

    async def begin(self, voter: Voter) -> None:
        """Judge as the replayed log says, or as configured. Raises StartRefused."""
        logged = voter.membership_mode
        if logged:
            self._is_new = False
            self._compare(logged)
        try:
            await self._detection.follow(MembershipMode(logged or self._said))
        except SwimRefused as fault:
            raise StartRefused(str(fault)) from fault

    async def follow_log(self, voter: Voter) -> None:
        """Judge as the log says, for ever."""
        known = voter.membership_mode
        first = known if known and known != self._current() else None
        while True:
            known = first or await voter.membership_mode_changed(known)
            first = None
            if self._is_new:
                # A log that is read from its beginning says the modes of the past first.
                await voter.catch_up()
                known = voter.membership_mode
                await self.learn(known)
            else:
                self._compare(known)
                await self._follow(known)
            self._is_new = False

    async def learn(self, mode: str) -> None:
        """Judge as the cluster does that this node met, unless it was told otherwise in so many words."""
        if mode != self._said and self._insists:
            self._refuse(
                f"membership.mode is {self._said} here and {mode} in the cluster; set it to {mode}, or leave it out"
            )
            return
        await self._follow(mode)

    def _current(self) -> str:
        return self._detection.mode.value if self._detection.mode is not None else ""

    def _compare(self, logged: str) -> None:
        if logged != self._said and self._insists:
            log.warning(
                "membership.mode is %s here, and the log says %s, which counts action=mode_differs", self._said, logged
            )

    async def _follow(self, mode: str) -> None:
        try:
            await self._detection.follow(MembershipMode(mode))
        except SwimRefused as fault:
            self._refuse(str(fault))

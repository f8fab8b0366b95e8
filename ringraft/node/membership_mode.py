"""Chooses between the configured membership mode and the mode that the cluster uses."""

from __future__ import annotations

import logging
from collections.abc import Callable

from ringraft.identity.datadir import StartRefused
from ringraft.membership.swim_setup import SwimRefused
from ringraft.node.detection import Detection
from ringraft.node.voter import Voter
from ringraft.settings.choices import MembershipMode
from ringraft.settings.tree import Settings

log = logging.getLogger(__name__)


class MembershipModeSelector:
    """Selects the failure detection mode. The configured mode applies until the Raft log has one.

    A new node that is explicitly set to a mode other than the cluster's exits.
    """

    def __init__(
        self, settings: Settings, detection: Detection, *, is_new: bool, refuse: Callable[[str], None]
    ) -> None:
        """``is_new`` is True on the node's first start."""
        self._configured = settings.membership.mode.value
        self._is_explicit = settings.origin("membership.mode") != "default"
        self._detection = detection
        self._is_new = is_new
        self._refuse = refuse

    async def begin(self, voter: Voter) -> None:
        """Start failure detection in the Raft log's membership mode, or else the configured one.

        Raises StartRefused.
        """
        logged = voter.membership_mode
        if logged:
            self._is_new = False
            self._compare(logged)
        try:
            await self._detection.follow(MembershipMode(logged or self._configured))
        except SwimRefused as fault:
            raise StartRefused(str(fault)) from fault

    async def follow_log(self, voter: Voter) -> None:
        """Apply each change of the membership mode in the Raft log, until cancelled."""
        logged = voter.membership_mode
        first = logged if logged and logged != self._current() else None
        while True:
            logged = first or await voter.membership_mode_changed(logged)
            first = None
            if self._is_new:
                # A new node replays past modes first, so catch up before comparing.
                await voter.catch_up()
                logged = voter.membership_mode
                await self.learn(logged)
            else:
                self._compare(logged)
                await self._follow(logged)
            self._is_new = False

    async def learn(self, mode: str) -> None:
        """Adopt the cluster's mode, or refuse to run if another mode was set explicitly."""
        if mode != self._configured and self._is_explicit:
            self._refuse(
                f"membership.mode is {self._configured} here and {mode} in the cluster; "
                f"set it to {mode}, or leave it out"
            )
            return
        await self._follow(mode)

    def _current(self) -> str:
        return self._detection.mode.value if self._detection.mode is not None else ""

    def _compare(self, logged: str) -> None:
        if logged != self._configured and self._is_explicit:
            log.warning(
                "membership.mode is %s here, but the cluster's mode %s applies; "
                "to change it, run: ringraft api /admin/config membership.mode=%s action=mode_differs",
                self._configured,
                logged,
                self._configured,
            )

    async def _follow(self, mode: str) -> None:
        try:
            await self._detection.follow(MembershipMode(mode))
        except SwimRefused as fault:
            self._refuse(str(fault))

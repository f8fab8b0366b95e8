"""A state machine as it is where every voter runs this very program."""

from __future__ import annotations

from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION


def newest(*, strict: bool = True) -> StateMachine:
    """A fresh one by the newest rules, as if its voters had agreed on them."""
    return StateMachine(strict=strict, version=COMMAND_VERSION)

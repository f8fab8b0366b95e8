"""Builds a state machine that uses the newest command version."""

from __future__ import annotations

from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION


def newest(*, strict: bool = True) -> StateMachine:
    """An empty state machine, as if all voters had agreed on the newest command version."""
    return StateMachine(strict=strict, version=COMMAND_VERSION)

"""A state machine as it is where every voter runs this very program."""

from __future__ import annotations

from ringraft.state.encoding.opcodes import COMMAND_VERSION
from ringraft.state.machine import StateMachine


def newest(*, strict: bool = True) -> StateMachine:
    """A fresh one by the newest rules, as if its voters had agreed on them."""
    return StateMachine(strict=strict, version=COMMAND_VERSION)

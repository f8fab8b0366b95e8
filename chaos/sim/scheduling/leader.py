"""The real state machine and scheduler, without a network."""

from __future__ import annotations

from typing import Any

from ringraft.scheduling import engines, reasons
from ringraft.scheduling.revoked import RevokedPrograms
from ringraft.scheduling.scheduler import Scheduler
from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Command, Done, Entry, Epoch


class Leader:
    def __init__(self) -> None:
        self.machine = StateMachine(strict=True, version=COMMAND_VERSION)
        self.tables = self.machine.tables
        self.now_ms = 0
        self._term, self._revoked = 0, RevokedPrograms()
        self.elect()

    def elect(self) -> None:
        """Begin a new leader, which knows only what is in the log."""
        self._term += 1
        self.scheduler = Scheduler()
        self.scheduler.revoked = self._revoked
        self.do(ops.Begin("voter"))

    def do(self, op: ops.Op) -> dict[str, Any]:
        entry = Entry(self.now_ms, self.now_ms, Epoch(1, self._term), (Command(op),))
        applied = self.machine.apply(self.machine.index + 1, entry)
        self.scheduler.applied(entry, applied)
        self._revoked.follow(self.tables, entry, self.machine.revoked)
        [outcome] = applied.outcomes
        assert isinstance(outcome, Done), (op, outcome)
        return outcome.value

    def claim(self, claim: ops.Claim) -> list[tuple[str, int]] | None:
        """Return the ids and tokens of the granted items; None if a long poll would not be woken."""
        if not self.scheduler.has_work(self.tables, claim, self.now_ms):
            return None
        answer = self.do(self.scheduler.choose(self.tables, claim, self.now_ms))
        return list(zip(answer["claimed"], answer["tokens"], strict=True))

    def report(self, work_id: str, engine: engines.Engine) -> tuple[str, str]:
        """Return what the worker should do with the engine, and why."""
        answer = engines.decide(self.tables, self.scheduler, self.tables.items[work_id], engine, self.now_ms)
        return answer.action, answer.why

    def keep_up(self) -> None:
        for op in self.scheduler.run(self.tables, self.now_ms):
            self.do(op)

    def reserved_workers(self) -> dict[str, bool]:
        """Return whether each reserved worker is about to start its item."""
        reservations = sorted(self.tables.logged_reservations, key=lambda one: -one.awaits)
        return {name: not one.awaits for one in reservations for name in one.workers}

    def why(self, work_id: str) -> str:
        standing = reasons.standing_of(self.scheduler.view(self.tables, self.now_ms), self.tables.items[work_id])
        answer = self.machine.why(work_id, standing=standing)
        assert answer is not None
        return "; ".join(reason["detail"] for reason in answer["reasons"])

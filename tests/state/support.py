"""Helpers for tests of the state machine: a queue driven entry by entry, and builders of commands."""

from __future__ import annotations

import hashlib
import os
from typing import Any

import msgpack
from hypothesis import settings

from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.machine import StateMachine
from ringraft.state.model import Applied, Command, Done, Entry, Epoch, Key, Limits, NewItem, Outcome, Rejected
from ringraft.state.records import CampaignOrder, VoterRecord
from ringraft.state.training import loops
from ringraft.training.controller.run import decide
from tests.breadth import examples
from tests.state.newest import newest

settings.register_profile("properties-ci", max_examples=examples(60), derandomize=True, deadline=None)
settings.register_profile("properties-long", max_examples=2000, deadline=None)
PROFILE = settings.get_profile("properties-" + os.environ.get("HYPOTHESIS_PROFILE", "ci"))

LEASE_MS = 5_000
LIMITS = Limits(
    retention_ms=20_000, key_grace_ms=8_000, lease_default_ms=LEASE_MS, backoff_base_ms=1_000, backoff_cap_ms=3_000
)


BASE = msgpack.packb({"board_type": "hex8"})


class Queue:
    """A state machine with its log. The invariants are checked after every entry."""

    def __init__(self, limits: Limits = LIMITS, version: int | None = None) -> None:
        self.machine = newest() if version is None else StateMachine(strict=True, version=version)
        self.entries: list[Entry] = []
        self.log_ms = 0
        self.applied: Applied | None = None
        self.events: list[tuple[str, dict[str, Any]]] = []
        self.do(ops.Begin("v1"))
        self.do(ops.Configure(limits))

    @property
    def index(self) -> int:
        return len(self.entries)

    def do(self, op: Any, step_ms: int = 0, key: str | None = None) -> Outcome:
        stored = Key("p", key, hashlib.sha256(repr(op).encode()).digest()) if key else None
        [outcome] = self.apply((Command(op, stored),), step_ms)
        return outcome

    def apply(self, commands: tuple[Command, ...], step_ms: int = 0) -> tuple[Outcome, ...]:
        self.log_ms += step_ms
        self.entries.append(Entry(self.log_ms, 1_800_000_000_000 + self.log_ms, Epoch(1, 1), commands))
        self.applied = applied = self.machine.apply(self.index, self.entries[-1])
        self.check_invariants()
        self.events += [(event.type, event.data) for event in applied.events]
        return applied.outcomes

    def check_invariants(self) -> None:
        invariants.check(self.machine)

    def done(self, op: Any, step_ms: int = 0, key: str | None = None) -> dict[str, Any]:
        outcome = self.do(op, step_ms, key)
        assert isinstance(outcome, Done), outcome
        return outcome.value

    def claim(self, node_id: str = "n1", max_items: int = 1, step_ms: int = 0) -> list[dict[str, Any]]:
        """Claim items, and return them as the API shows them right afterwards."""
        claimed = self.done(ops.Claim(node_id, None, max_items, None, None), step_ms)["claimed"]
        return [self.item(work_id) for work_id in claimed]

    def control(self, key: str) -> None:
        """Apply the commands of a run's controller until it has none."""
        while commands := decide(self.machine.tables, key, self.machine.wall_ms):
            self.done(commands[0])

    def take_step(self, key: str, result: Any = None, **fields: Any) -> str:
        """End a run's oldest due step with this result in place of the controller's, and return its id."""
        tables = self.machine.tables
        step = loops.due_steps(tables, key, tables.wall_ms)[0]
        revision = loops.revision_of(tables, key, loops.loop_of(tables, step))
        self.done(ops.TakeStep(step.spec.id, revision, msgpack.packb(result), **fields))
        return step.spec.id

    def item(self, work_id: str) -> dict[str, Any]:
        view = self.machine.item(work_id)
        assert view is not None, f"{work_id} is gone"
        return view

    def assert_last_entry_changed_nothing(self) -> None:
        """Compare the digest with that of a machine whose last entry was only a tick."""
        twin = newest()
        for index, entry in enumerate(self.entries[:-1], start=1):
            twin.apply(index, entry)
        last = self.entries[-1]
        twin.apply(self.index, Entry(last.log_ms, last.wall_ms, last.epoch, (Command(ops.Tick()),)))
        assert twin.digest() == self.machine.digest()


def new_item(work_id: str | None = None, **fields: Any) -> NewItem:
    return NewItem(**{"work_type": "selfplay", "config": msgpack.packb({}), "work_id": work_id, **fields})


def code(outcome: Outcome) -> str:
    return outcome.code if isinstance(outcome, Rejected) else "done"


def order(**fields: Any) -> CampaignOrder:
    return CampaignOrder(**{"work_type": "selfplay", "config": BASE, "class_key": "hex8_2p", **fields})


def create(queue: Queue, name: str = "k", **fields: Any) -> dict[str, Any]:
    return queue.done(ops.CreateCampaign(order(**fields), name))


def played(queue: Queue, number: int, games: int) -> None:
    """Add and complete a self-play item with ``games`` games and one game file."""
    queue.done(ops.Add(new_item(f"g{number}", class_key="hex8_2p")))
    [item] = queue.done(ops.Claim("p", ("selfplay",), 1, None, None))["claimed"]
    result = msgpack.packb({"games": games, "sha256": f"{number:064x}"})
    queue.done(ops.Complete(item, queue.item(item)["lease"]["token"], result))


def restored(queue: Queue) -> None:
    """Continue from a snapshot, like a restarted node."""
    before = queue.machine.digest()
    queue.machine = StateMachine.restore(queue.machine.snapshot(), strict=True)
    assert queue.machine.digest() == before
    invariants.check(queue.machine)


def row(name: str, version: int, data_id: str = "d", is_voter: bool = True) -> VoterRecord:
    return VoterRecord(name, f"{name}:1", data_id, 1, is_voter, version)

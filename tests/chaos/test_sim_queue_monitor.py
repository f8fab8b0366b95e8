"""The queue monitor checks that an add's idempotency key is valid exactly as long as one of its items is retained."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from chaos.sim.monitors import InvariantViolated, Monitors
from chaos.sim.queue_monitor import QueueMonitor
from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import Applied, Command, Done, Entry, Epoch, Event, Key, Limits, NewItem

RETENTION_MS = 1000
KEY = Key("anybody", "k", b"b" * 32)
BATCH = ops.AddBatch((NewItem("selfplay", b"\x80", "named"), NewItem("selfplay", b"\x80")))


class MonitoredMachine:
    """A state machine whose entries are all checked by a queue monitor."""

    def __init__(self) -> None:
        self._machine = StateMachine(strict=True)
        self._queue_monitor = Monitors(random.Random(0), lambda kind, text: None).queue_monitor
        self._index = 0
        self.apply(0, ops.Configure(Limits(retention_ms=RETENTION_MS)))

    def apply(self, log_ms: int, op: ops.Op, key: Key | None = None) -> tuple[Entry, Applied]:
        self._index += 1
        entry = Entry(log_ms, log_ms, Epoch(1, 1), (Command(op, key),))
        applied = self._machine.apply(self._index, entry)
        assert isinstance(applied.outcomes[0], Done)
        self.check_entry(entry, applied)
        return entry, applied

    def check_entry(self, entry: Entry, applied: Applied) -> None:
        self._queue_monitor.check_entry(entry, applied, self._machine.log_ms)

    def add(self, log_ms: int) -> tuple[Entry, Applied]:
        return self.apply(log_ms, BATCH, KEY)

    def cancel(self, log_ms: int, added: Applied, *numbers: int) -> None:
        outcome = added.outcomes[0]
        assert isinstance(outcome, Done)
        for number in numbers:
            self.apply(log_ms, ops.Cancel(outcome.value["items"][number]["work_id"]))


def test_retry_is_a_new_add_once_all_items_of_its_key_are_retired() -> None:
    monitored = MonitoredMachine()
    _, first = monitored.add(1)
    monitored.cancel(2, first, 0, 1)
    _, repeat = monitored.add(3)
    assert repeat.outcomes == first.outcomes
    _, again = monitored.add(3 + 2 * RETENTION_MS)
    assert [event.type for event in again.events if event.type != "WORK_RETIRED"] == ["WORK_ADDED"] * 2
    _, repeat = monitored.add(4 + 2 * RETENTION_MS)
    assert repeat.outcomes == again.outcomes


def test_a_key_lives_as_long_as_the_last_of_its_items() -> None:
    monitored = MonitoredMachine()
    _, first = monitored.add(1)
    monitored.cancel(2, first, 0)
    _, repeat = monitored.add(3 + 2 * RETENTION_MS)
    assert repeat.outcomes == first.outcomes


def test_key_that_adds_new_items_while_one_is_retained_is_reported() -> None:
    monitored = MonitoredMachine()
    _, first = monitored.add(1)
    monitored.cancel(2, first, 0)
    monitored.apply(3 + 2 * RETENTION_MS, ops.Tick())
    entry, forgotten = monitored.apply(4 + 2 * RETENTION_MS, BATCH)
    with pytest.raises(InvariantViolated, match="key_twice: idempotency key k of anybody added"):
        monitored.check_entry(replace(entry, commands=(Command(BATCH, KEY),)), replace(forgotten, events=()))


def test_a_key_that_outlives_its_items_is_found() -> None:
    monitored = MonitoredMachine()
    entry, first = monitored.add(1)
    monitored.cancel(2, first, 0, 1)
    monitored.apply(3 + 2 * RETENTION_MS, ops.Tick())
    with pytest.raises(InvariantViolated, match="key_outlived: idempotency key k of anybody still returns named"):
        monitored.check_entry(entry, replace(first, events=()))


@pytest.mark.parametrize(
    ("events", "rule"),
    [
        ([("WORK_COPIED", 3)], "stray_copy"),
        ([("WORK_COPY_ENDED", 2), ("WORK_COMPLETED", 2)], "stale_completion"),
        ([("WORK_CANCELLED", 1), ("WORK_COMPLETED", 2)], "stale_completion"),
        ([("WORK_COMPLETED", 2), ("WORK_COMPLETED", 1)], "completed_twice"),
        ([("WORK_RELEASED", 1), ("WORK_CLAIMED", 3)], "lease_overlap"),
    ],
)
def test_a_copy_excuses_no_third_run_and_no_late_result(events: list[tuple[str, int]], rule: str) -> None:
    broken: list[str] = []
    monitor = QueueMonitor(lambda name, _: broken.append(name))
    for kind, token in [("WORK_ADDED", 0), ("WORK_CLAIMED", 1), ("WORK_COPIED", 2), *events]:
        event = Event(0, 0, kind, 0, {"work_id": "a", "token": token})
        monitor.check_entry(Entry(0, 0, Epoch(1, 1), ()), Applied((), (event,)), 0)
    assert broken == [rule]


@pytest.mark.parametrize(
    ("events", "rules"),
    [
        ([("WORK_RECLAIMED", 1), ("WORK_COMPLETED", 1)], []),
        ([("WORK_RECLAIMED", 1), ("WORK_CLAIMED", 2)], ["lease_overlap"]),
        ([("WORK_CLAIMED", 2), ("WORK_RECLAIMED", 1)], ["stale_reclaim"]),
        ([("WORK_CLAIMED", 2), ("WORK_RELEASED", 2), ("WORK_RECLAIMED", 2)], ["stale_reclaim"]),
        ([("WORK_FAILED", 1), ("WORK_RETRIED", 1), ("WORK_RECLAIMED", 1)], ["stale_reclaim"]),
    ],
)
def test_only_a_lease_that_has_just_expired_may_be_reclaimed(events: list[tuple[str, int]], rules: list[str]) -> None:
    broken: list[str] = []
    monitor = QueueMonitor(lambda name, _: broken.append(name))
    for position, (kind, token) in enumerate([("WORK_ADDED", 0), ("WORK_CLAIMED", 1), ("WORK_EXPIRED", 1), *events]):
        event = Event(0, 0, kind, 0, {"work_id": "a", "token": token})
        monitor.check_entry(Entry(0, 0, Epoch(1, 1), ()), Applied((), (event,)), 0 if position < 2 else 60_000)
    assert broken == rules

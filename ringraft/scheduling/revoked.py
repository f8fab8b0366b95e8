"""The programs that have lost their leases and still run, and the items that are about to return to the queue.

A cancel, a time-out, a preemption or the end of a gang frees resources in the state at once. But the program hears of
it only at its next renewal, and then has its ``grace_s`` to save. The scheduler plans with that room, and starts
nothing in it until the exit. An item that is out of the queue for a moment keeps its turn, because a job that took its
place might run for days. Every voter follows both from the log, so a new leader knows them too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from ringraft.scheduling.room import Demand
from ringraft.scheduling.speeds import ran_ms
from ringraft.state.commands import Complete, CompleteBatch, Fail, Op, RegisterNode, Release, Renew, SaveCheckpoint
from ringraft.state.matching import need_of
from ringraft.state.model import Entry
from ringraft.state.queue.decide.checkpoint import may_have_savers
from ringraft.state.queue.decide.reservations import PREEMPTED
from ringraft.state.records import Grant, Item, Member, QueueKey, source_of
from ringraft.state.tables import Tables
from ringraft.state.training.releases import FIRST_THAT_REPORTS_ALL_EXITS, release_of

SILENCE_MS_MAX: Final = 120_000
"""A program counts as gone when its worker has not named it in a renewal for a lease's length, or for this long."""
SWEEP_MS: Final = 1000
BACKOFF_MS_MAX: Final = 10_000
"""A retry with GPUs keeps its turn during a backoff of up to this length, if it has run for at least as long."""


class Program(NamedTuple):
    work_id: str
    queue: QueueKey
    demand: Demand
    shared_gpu: int | None
    silence_ms: int
    heard_log_ms: int
    due_log_ms: int
    """When its own ``grace_s`` is over, if it has one."""


class RevokedPrograms:
    def __init__(self) -> None:
        self.by_worker: dict[str, dict[int, Program]] = {}
        """By lower-case node id, and then by token."""
        self.returning: set[str] = set()
        self._workers: dict[int, str] = {}
        self._swept_log_ms = 0

    def follow(self, tables: Tables, entry: Entry, revoked: Iterable[Item]) -> set[str]:
        """Take an applied entry with its ``StateMachine.revoked``. Return the workers on which room has come free."""
        for item in revoked:
            self._add(tables, item)
            if _keeps_turn(tables, tables.items.get(item.spec.id)):
                self.returning.add(item.spec.id)
        for save in (command.op for command in entry.commands if type(command.op) is SaveCheckpoint):
            self._follow_save(tables, save)
        exited = {token for command in entry.commands for token in self._exits_in(command.op, tables.log_ms)}
        if tables.log_ms - self._swept_log_ms >= SWEEP_MS:
            self._swept_log_ms = tables.log_ms
            self.returning = {item.spec.id for item in self.returning_items(tables)}
            exited.update(self._silent(tables.log_ms))
        return {self._remove(token) for token in exited if token in self._workers}

    def returning_items(self, tables: Tables) -> list[Item]:
        items = filter(None, map(tables.items.get, sorted(self.returning)))
        return [item for item in items if item.wake_log_ms is not None]

    def _follow_save(self, tables: Tables, save: SaveCheckpoint) -> None:
        """A program that saves takes its item out of the queue, also if that was ready again in between."""
        item = tables.item(save.work_id)
        if save.hold_ms is None or item is None or item.wake_log_ms is None:
            return
        if _keeps_turn(tables, item, is_saving=save.hold_ms > 0):
            self.returning.add(item.spec.id)
        else:
            self.returning.discard(item.spec.id)

    def _add(self, tables: Tables, item: Item) -> None:
        assert item.grant is not None
        if item.has_exited or not any(need_of(item.spec.new.requirements)):
            return
        queue = QueueKey(item.spec.shape, source_of(item.spec))
        leases: list[Grant | Member] = [one for one in item.members if one.is_told and not one.is_done]
        for lease in leases if item.members else [item.grant]:
            name, silence_ms = lease.node_id.lower(), min(lease.lease_ms, SILENCE_MS_MAX)
            if _is_recent(tables, name):
                shared_gpu, due_log_ms = item.shared_gpu_on(name), tables.log_ms + (item.spec.new.grace_ms or 0)
                demand = Demand(item.spec.new.work_type, item.held_on(name))
                program = Program(item.spec.work_id, queue, demand, shared_gpu, silence_ms, tables.log_ms, due_log_ms)
                self.by_worker.setdefault(name, {})[lease.token] = program
                self._workers[lease.token] = name

    def _exits_in(self, op: Op, log_ms: int) -> Iterator[int]:
        """Yield the tokens of the programs that have ended, and note those that go on. A refused report counts too."""
        if isinstance(op, Renew):
            programs = self.by_worker.get(op.node_id.lower(), {})
            for lease in (one for one in op.leases if one.token in programs):
                programs[lease.token] = programs[lease.token]._replace(heard_log_ms=log_ms)
                if lease.has_exited:
                    yield lease.token
        elif isinstance(op, Complete | Fail | Release):
            yield op.token
        elif isinstance(op, CompleteBatch):
            yield from (one.token for one in op.items)
        elif isinstance(op, RegisterNode):
            yield from self.by_worker.get(op.node_id.lower(), ())

    def _silent(self, log_ms: int) -> Iterator[int]:
        for programs in self.by_worker.values():
            yield from (token for token, one in programs.items() if log_ms - one.heard_log_ms >= one.silence_ms)

    def _remove(self, token: int) -> str:
        name = self._workers.pop(token)
        del self.by_worker[name][token]
        if not self.by_worker[name]:
            del self.by_worker[name]
        return name


def _is_recent(tables: Tables, name: str) -> bool:
    """Older workers, and users' own, get their next items at once, as they always have."""
    return name in tables.nodes and (release_of(tables.nodes[name].version) or 0) >= FIRST_THAT_REPORTS_ALL_EXITS


def _keeps_turn(tables: Tables, item: Item | None, *, is_saving: bool = False) -> bool:
    if item is None or item.grant is None or item.wake_log_ms is None or item.grant.verdict == "timeout":
        return False
    if item.grant.verdict == PREEMPTED:
        return True
    limit_ms = min(BACKOFF_MS_MAX, ran_ms(item.grant, tables.log_ms))
    is_soon = is_saving or may_have_savers(tables, item) or item.wake_log_ms - tables.log_ms <= limit_ms
    return is_soon and need_of(item.spec.new.requirements).gpus > 0 and _is_recent(tables, item.grant.node_id.lower())

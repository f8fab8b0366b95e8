"""The programs that have lost their leases and still run.

A cancel, a time-out, a preemption or the end of a gang frees resources in the state at once. But the program hears of
it only at its next renewal, and then has its ``grace_s`` to save. The scheduler plans with that room, and starts
nothing in it until the exit. Every voter follows this from the log, so a new leader knows it too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from ringraft.state.commands import Complete, CompleteBatch, Fail, Op, RegisterNode, Release, Renew
from ringraft.state.matching import need_of
from ringraft.state.model import Entry
from ringraft.state.records import Grant, Item, Member
from ringraft.state.tables import Tables
from ringraft.state.training.releases import release_of

SILENCE_MS_MAX: Final = 120_000
"""A program counts as gone when its worker has not named it in a renewal for a lease's length, or for this long."""
SWEEP_MS: Final = 1000


class Program(NamedTuple):
    work_id: str
    requirements: bytes
    shared_gpu: int | None
    silence_ms: int
    heard_log_ms: int
    due_log_ms: int
    """When its own ``grace_s`` is over, if it has one."""


class RevokedPrograms:
    def __init__(self) -> None:
        self.by_worker: dict[str, dict[int, Program]] = {}
        """By lower-case node id, and then by token."""
        self._workers: dict[int, str] = {}
        self._swept_log_ms = 0

    def follow(self, tables: Tables, entry: Entry, revoked: Iterable[Item]) -> set[str]:
        """Take an applied entry with its ``StateMachine.revoked``. Return the workers on which room has come free."""
        for item in revoked:
            self._add(tables, item)
        exited = {token for command in entry.commands for token in self._exits_in(command.op, tables.log_ms)}
        if tables.log_ms - self._swept_log_ms >= SWEEP_MS:
            self._swept_log_ms = tables.log_ms
            exited.update(self._silent(tables.log_ms))
        return {self._remove(token) for token in exited if token in self._workers}

    def _add(self, tables: Tables, item: Item) -> None:
        assert item.grant is not None
        if item.has_exited or not any(need_of(item.spec.new.requirements)):
            return
        leases: list[Grant | Member] = [one for one in item.members if one.is_told and not one.is_done]
        for lease in leases if item.members else [item.grant]:
            name, silence_ms = lease.node_id.lower(), min(lease.lease_ms, SILENCE_MS_MAX)
            if _reports_exits(tables, name):
                shared_gpu, due_log_ms = item.shared_gpu_on(name), tables.log_ms + (item.spec.new.grace_ms or 0)
                program = Program(
                    item.spec.work_id, item.held_on(name), shared_gpu, silence_ms, tables.log_ms, due_log_ms
                )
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


def _reports_exits(tables: Tables, name: str) -> bool:
    """A user's own worker may not, and gets its next item at once."""
    return name in tables.nodes and release_of(tables.nodes[name].version) is not None

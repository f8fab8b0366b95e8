"""Faults around deposed leaders: stale entries, stale acknowledgements and stale reads.

Elections rarely leave messages in flight for long enough, so this module fabricates them: an entry of the previous
epoch, and acknowledgements of the previous term. Neither may have any effect. It also sends a read to a deposed leader
as soon as a new leader exists.
"""

from __future__ import annotations

import asyncio
import contextlib

from chaos.sim.context import WorldContext
from chaos.sim.node import Machine, Process
from ringraft.consensus.base import ProposalError, Role
from ringraft.consensus.core.messages import Appended
from ringraft.state.commands import Tick
from ringraft.state.model import Command, Entry, Epoch

REFUSED_S = 0.002
"""The time until a connection attempt is refused."""
READ_S = 0.5
"""The deadline of a read on a leader that may be deposed."""


def inject_stale_messages(machine: Machine) -> None:
    """Feed the machine's log an entry of the previous epoch and acknowledgements of the previous term."""
    if machine.process is not None:
        machine.process.loop.call_soon(_inject, machine.process)


def _inject(process: Process) -> None:
    """Inject them only if this node is the Raft leader, its epoch has begun, and its WAL still accepts entries."""
    if not process.is_ready or process.disk.has_failed:
        return
    node, replicated = process.consensus.node, process.replica
    if not node.log.is_leader() or not node.entries.has_begun():
        return
    generation, number = replicated.epoch
    entry = Entry(replicated.log_ms + 1, process.clock.wall_ms(), Epoch(generation, number - 1), (Command(Tick()),))
    encoded = node.entries._encoded(entry)
    assert isinstance(encoded, bytes), "an entry with one command must be within the size limit"
    node.log.append(encoded)
    index, term = node.log.last_index(), node.log.term()
    for peer_id in sorted(process.links.incoming):
        node.inbox.on_messages(peer_id, [Appended(term - 1, index - 1, True, index, 0)])
    node.log.replicate()


def refuse(world: WorldContext, machine: Machine) -> None:
    """Refuse peer connections to the machine, like a firewall. If it was the leader, the peers elect at once."""
    for other in world.machines.values():
        if other is machine:
            continue
        world.network.reset(machine.node_id, other.node_id)
        listener = other.process.links.listener if other.process is not None else None
        if other.process is not None and listener is not None:
            other.process.loop.deliver(world.queue.now_s + REFUSED_S, listener.on_refused, machine.node_id)


def read_from_deposed_leaders(world: WorldContext, leader_id: str) -> None:
    """Send a read to every node that still considers itself the leader after ``leader_id`` has won a newer term."""
    for machine in world.machines.values():
        process = machine.process
        if process is None or not process.is_ready or machine.node_id == leader_id:
            continue
        if process.consensus.status().role is Role.LEADER:
            process.loop.create_task(_read(process), name="read of a replaced leader")


async def _read(process: Process) -> None:
    with contextlib.suppress(ProposalError, asyncio.CancelledError):
        await process.consensus.read_barrier(deadline_s=READ_S)

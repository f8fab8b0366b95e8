"""Leaders that are over: what belongs to their term or epoch and comes all the same, and those who do not know it yet.

Elections seldom leave much on the way for long enough, so it is made: an entry as from a holder whose clock stood
still, and answers as from followers whose copies were replaced since. Nothing may follow from either. And a leader that
its followers take for gone is asked for reads as soon as there is another one.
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
"""A dial into a port that refuses is over so soon."""
READ_S = 0.5
"""How long a leader that may be replaced is given to answer a read."""


def speak(machine: Machine) -> None:
    """Have the machine's log take an entry of the epoch before its own, and answers of the term before."""
    if machine.process is not None:
        machine.process.loop.call_soon(_speak, machine.process)


def _speak(process: Process) -> None:
    """Nothing, unless this node leads the log, its epoch has begun, and its journal takes entries still."""
    if not process.is_ready or process.disk.has_refused:
        return
    node, replicated = process.consensus.node, process.replica
    if not node.log.is_leader() or not node.entries.has_begun():
        return
    generation, number = replicated.epoch
    entry = Entry(replicated.log_ms + 1, process.clock.wall_ms(), Epoch(generation, number - 1), (Command(Tick()),))
    encoded = node.entries._encoded(entry)
    assert isinstance(encoded, bytes), "an entry of one command fits"
    node.log.append(encoded)
    index, term = node.log.last_index(), node.log.term()
    for peer_id in sorted(process.links.incoming):
        node.inbox.on_messages(peer_id, [Appended(term - 1, index - 1, True, index, 0)])
    node.log.replicate()


def refuse(world: WorldContext, machine: Machine) -> None:
    """As a firewall that answers with resets: to the others the port refuses, so they elect at once if it led."""
    for other in world.machines.values():
        if other is machine:
            continue
        world.network.reset(machine.node_id, other.node_id)
        listener = other.process.links.listener if other.process is not None else None
        if other.process is not None and listener is not None:
            other.process.loop.deliver(world.queue.now_s + REFUSED_S, listener.on_refused, machine.node_id)


def ask_the_replaced(world: WorldContext, leader_id: str) -> None:
    """``leader_id`` leads a newer term: whoever takes itself for the leader still is asked for a read at once."""
    for machine in world.machines.values():
        process = machine.process
        if process is None or not process.is_ready or machine.node_id == leader_id:
            continue
        if process.consensus.status().role is Role.LEADER:
            process.loop.create_task(_read(process), name="read of a replaced leader")


async def _read(process: Process) -> None:
    with contextlib.suppress(ProposalError, asyncio.CancelledError):
        await process.consensus.read_barrier(deadline_s=READ_S)

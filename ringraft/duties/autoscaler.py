"""Auto-scaling: says how many workers are wanted, and has an operator's program add and remove them.

The program is called with ``add COUNT GPU`` or ``remove NODE…`` and may be told either twice. A node is drained
before it is removed. That record in the log is all that is kept of a removal under way, so whoever leads next goes on
with it. A new leader adds and drains nothing before it has looked on for as long as one waits between two acts.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from ringraft.base.clock import Clock
from ringraft.consensus.base import Consensus, ProposalError
from ringraft.duties.demand import RunTimes, Wanted, gpu_of, survey, wanted
from ringraft.duties.populator import StateHolder
from ringraft.membership.base import Member, unwell
from ringraft.settings.tree import ScalingSettings
from ringraft.state.commands import DrainNode, UndrainNode
from ringraft.state.matching import unpack_map
from ringraft.state.model import Applied, Command, Rejected
from ringraft.state.records import NodeRecord
from ringraft.state.scheduling.policy import is_drained

log = logging.getLogger(__name__)

BY: Final = "auto_scaling"
"""Who has drained the nodes that are to be removed."""
PROPOSE_S: Final = 5.0
PROGRAM_S: Final = 120.0
"""How long the program may take; it asks for machines and does not wait for them."""
DEADLINE_S: Final = 2 * PROGRAM_S + 60.0
"""Of a round, which calls it twice at most."""
COMING_S: Final = 86_400.0
"""How long a worker that was asked for and has not come counts as one there is: it may be paid for all the same."""


class ProgramFailed(RuntimeError):
    """The operator's program says that it did not do what it was asked; the loop says so until it does."""


class ProgramHung(RuntimeError):
    """It was ended for taking too long, and nobody knows what it has done."""


async def run_program(words: Sequence[str]) -> None:
    """Run it to its end. Raises ProgramFailed and ProgramHung, or OSError when it cannot be started."""
    process = await asyncio.create_subprocess_exec(
        *words, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.DEVNULL, start_new_session=True
    )
    try:
        async with asyncio.timeout(PROGRAM_S):
            code = await process.wait()
    except TimeoutError:
        raise ProgramHung(f"{words[0]} {words[1]} took longer than {PROGRAM_S:g} s and was ended") from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
    if code:
        raise ProgramFailed(f"{words[0]} {words[1]} ended with code {code}")


class Peak:
    """The most workers with one GPU that were wanted lately."""

    def __init__(self, now_s: float) -> None:
        self._since_s = now_s
        self._falling: deque[tuple[float, int]] = deque()
        """(when, how many): each is more than all that came after it."""

    def note(self, now_s: float, workers: int, idle_s: float) -> None:
        """So many are wanted now; what is older than ``idle_s`` is forgotten."""
        falling = self._falling
        while falling and falling[-1][1] <= workers:
            falling.pop()
        falling.append((now_s, workers))
        while falling[0][0] < now_s - idle_s:
            falling.popleft()

    def highest(self, now_s: float, idle_s: float) -> int | None:
        """The most within ``idle_s``; None before it was looked at for so long."""
        return self._falling[0][1] if now_s - self._since_s >= idle_s else None


class Scaler:
    """Of one voter; does something only while that leads."""

    def __init__(
        self,
        *,
        replica: StateHolder,
        consensus: Consensus,
        settings: ScalingSettings,
        usual_s: float,
        clock: Clock,
        leads: Callable[[], bool],
        members: Callable[[], Mapping[str, Member]] = dict,
        run: Callable[[Sequence[str]], Awaitable[None]] = run_program,
    ) -> None:
        """``usual_s``: how long an item runs of which nothing is known."""
        self._replica = replica
        self._consensus = consensus
        self._settings = settings
        self._clock = clock
        self._leads = leads
        self._members = members
        self.every_s = settings.every_s
        self._run = run
        self._runs = RunTimes(usual_s)
        self._acted_s: float | None = None
        """When something was added or drained last, or this node began to lead."""
        self._peaks: dict[str, Peak] = {}
        """By GPU."""
        self._asked_s: dict[str, float] = {}
        """By GPU: when more were asked for."""
        self._coming_s: deque[float] = deque()
        """When each worker was asked for that has not come yet."""
        self._up: set[str] = set()
        """The workers that were up in the newest round."""
        self._is_full = False
        """The log says that more are wanted than there may be."""
        self._told_s: dict[str, float] = {}
        """When the program was told to remove a node (lower-case id)."""
        self.last: Mapping[str, Wanted] = {}
        """By GPU, as of the newest round; empty where this node does not lead."""

    def applied(self, applied: Applied) -> None:
        """Called in apply: neither blocks nor raises."""
        self._runs.applied(self._replica.machine.tables, applied)

    async def run(self) -> None:
        """Look once, and do one thing about it at most. Raises what the program does, see ``run_program``."""
        if not self._leads():
            self.last, self._acted_s = {}, None
            self._peaks, self._asked_s, self._told_s = {}, {}, {}
            self._coming_s.clear()
            return
        settings, now_s = self._settings, self._clock.monotonic_s()
        if self._acted_s is None:
            self._acted_s = now_s
        found = survey(
            self._replica.machine.tables,
            self._runs,
            wait_s=settings.wait_s,
            rates=settings.target_rates,
            wall_ms=self._clock.wall_ms(),
            unwell=unwell(self._members()),
        )
        # Up to a second where both work and workers are of many kinds: not on the loop.
        self.last = await asyncio.to_thread(wanted, found)
        self._note_peaks(now_s)
        self._note_arrivals(now_s)
        if not settings.command:
            return
        await self._finish_removals(now_s)
        await self._take_back()
        # The program may have taken so long that somebody else leads by now.
        if self._leads() and now_s - self._acted_s >= settings.cooldown_s and not await self._add(now_s):
            await self._drain(now_s)

    def _note_peaks(self, now_s: float) -> None:
        for name, one in self.last.items():
            self._peaks.setdefault(name, Peak(now_s)).note(now_s, one.workers, self._settings.idle_s)
        for name in self._peaks.keys() - self.last.keys():
            del self._peaks[name]

    def _note_arrivals(self, now_s: float) -> None:
        up = {node.node_id for node in self._workers()}
        arrived, self._up = len(up - self._up), up
        while self._coming_s and (arrived > 0 or now_s - self._coming_s[0] >= COMING_S):
            self._coming_s.popleft()
            arrived -= 1

    # More.

    async def _take_back(self) -> None:
        """Let nodes that were to be removed go on where they are wanted again: those still at work, for of the others
        the program may have been told."""
        tables = self._replica.machine.tables
        lacking = {name: one.workers - one.there for name, one in self.last.items()}
        for name, record in list(tables.drained.items()):
            node = tables.nodes.get(name)
            if record.by != BY or name not in tables.indexes.leases or node is None or not node.is_up:
                continue
            gpu, _ = gpu_of(node.capabilities)
            if lacking.get(gpu, 0) > 0:
                lacking[gpu] -= 1
                log.info("a worker is wanted after all action=scale_take_back node=%s gpu=%s", node.node_id, gpu)
                await self._say(UndrainNode(node.node_id))

    async def _add(self, now_s: float) -> bool:
        """Ask for more workers with one GPU; whether that was done."""
        lacking = {name: one.workers - one.there for name, one in self.last.items() if one.workers > one.there}
        if not lacking:
            return False
        # By turns, so that one GPU that cannot be had does not keep the others from coming.
        name = min(lacking, key=lambda name: (self._asked_s.get(name, 0.0), -lacking[name], name))
        settings, one = self._settings, self.last[name]
        coming = len(self._coming_s)
        count = min(lacking[name], settings.step_max, settings.workers_max - len(self._workers()) - coming)
        was_full, self._is_full = self._is_full, count <= 0
        if self._is_full:
            log.log(
                logging.DEBUG if was_full else logging.INFO,
                "more workers are wanted than there may be action=scale_full gpu=%s wanted=%d there=%d coming=%d"
                " workers_max=%d", name, one.workers, one.there, coming, settings.workers_max,
            )  # fmt: skip
            return False
        log.info(
            "adds workers action=scale_add gpu=%s count=%d wanted=%d there=%d dry_run=%s",
            name, count, one.workers, one.there, settings.dry_run,
        )  # fmt: skip
        # Before it is known how that ends: what is asked for twice is paid for twice.
        self._acted_s = self._asked_s[name] = now_s
        if not settings.dry_run:
            await self._ask_for(count, name, now_s)
        return True

    async def _ask_for(self, count: int, gpu: str, now_s: float) -> None:
        self._coming_s.extend([now_s] * count)
        try:
            await self._tell("add", str(count), gpu)
        except (ProgramFailed, OSError):
            for _ in range(count):
                self._coming_s.pop()
            raise

    # Less.

    async def _drain(self, now_s: float) -> None:
        """Give no more work to nodes that nobody has wanted for ``idle_s``, those with the least to finish first."""
        leases, settings = self._replica.machine.tables.indexes.leases, self._settings
        left = min(settings.step_max, sum(one.there for one in self.last.values()) - settings.workers_min)
        for name, one in self.last.items():
            highest = self._peaks[name].highest(now_s, settings.idle_s)
            spare = 0 if highest is None else min(left, one.there - highest)
            able = [node for node in self._workers() if self._may_go(node) and gpu_of(node.capabilities)[0] == name]
            able.sort(key=lambda node: (len(leases.get(node.node_id.lower(), ())), node.node_id))
            for node in able[: max(0, spare)]:
                log.info(
                    "drains a worker to remove it action=scale_drain node=%s gpu=%s wanted=%d there=%d dry_run=%s",
                    node.node_id, name, one.workers, one.there, settings.dry_run,
                )  # fmt: skip
                left, self._acted_s = left - 1, now_s
                await self._say(DrainNode(node.node_id, BY))

    def _may_go(self, node: NodeRecord) -> bool:
        """Whether it is one that may be removed: it says so by its label, and keeps no log."""
        tables, labels = self._replica.machine.tables, unpack_map(node.capabilities).get("labels") or {}
        is_free = not is_drained(tables, node.node_id) and node.node_id.lower() not in tables.voters
        return is_free and self._settings.label in labels

    async def _finish_removals(self, now_s: float) -> None:
        """Have those removed that were drained for it and have nothing left to finish."""
        tables, ready = self._replica.machine.tables, []
        self._told_s = {name: told_s for name, told_s in self._told_s.items() if name in tables.drained}
        for name, record in list(tables.drained.items()):
            if record.by != BY or name in tables.indexes.leases:
                continue
            told_s, node = self._told_s.get(name), tables.nodes.get(name)
            if told_s is None or (now_s - told_s >= self._settings.cooldown_s and node is not None and node.is_up):
                ready.append(record.node_id)
            elif node is None or not node.is_up:
                # It is gone. Another machine of its name is to have work.
                await self._say(UndrainNode(record.node_id))
        if ready:
            log.info("removes workers action=scale_remove nodes=%s", ",".join(ready))
            if not self._settings.dry_run:
                await self._tell("remove", *ready)
            self._told_s.update((node_id.lower(), now_s) for node_id in ready)

    # Both.

    def _workers(self) -> list[NodeRecord]:
        return [node for node in self._replica.machine.tables.nodes.values() if node.is_worker and node.is_up]

    async def _tell(self, *words: str) -> None:
        assert self._settings.command is not None
        await self._run([*self._settings.command, *words])

    async def _say(self, op: DrainNode | UndrainNode) -> None:
        """Propose it; what is not done now is seen again in the next round."""
        if self._settings.dry_run:
            return
        try:
            outcome = await self._consensus.propose(Command(op), deadline_s=PROPOSE_S)
        except ProposalError as fault:
            log.info("the log did not hear it action=scale_unheard op=%s fault=%s", type(op).__name__, fault)
            return
        if isinstance(outcome, Rejected):
            log.warning("was refused action=scale_refused op=%s %s", type(op).__name__, outcome.detail)

"""The autoscaler: computes how many workers are needed, and calls the operator's program to add or remove them.

The program is called with ``add COUNT GPU`` or ``remove NODE…``, and may receive the same call twice. A node is drained
before it is removed. The drain record in the log is the only state of a removal in progress, so the next leader
continues it. A new leader waits for one cooldown before it adds or drains a node.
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

from ringraft.duties.duty import Duty, DutyContext
from ringraft.membership.base import Member, health_faults
from ringraft.pools.demand import Peak, RunTimes, WorkerDemand, gpu_of, survey, wanted
from ringraft.scheduling.headroom import Headroom
from ringraft.settings.tree import ScalingSettings
from ringraft.state.commands import DrainNode, UndrainNode
from ringraft.state.matching import unpack_map
from ringraft.state.model import Applied
from ringraft.state.queue.scheduling.policy import is_drained
from ringraft.state.records import NodeRecord

log = logging.getLogger(__name__)

BY: Final = "auto_scaling"
"""The actor recorded in the drains that the autoscaler makes."""
PROGRAM_S: Final = 120.0
"""Timeout of the program. It should request machines and not wait for them to boot."""
DEADLINE_S: Final = 2 * PROGRAM_S + 60.0
"""Timeout of one round, which calls the program at most twice."""
PENDING_WORKER_S: Final = 86_400.0
"""Time for which a requested worker that has not registered still counts, because it may be costing money."""


class ProgramFailed(RuntimeError):
    """The operator's scaling program exited with an error. The failure is reported until a call succeeds."""


class ProgramHung(RuntimeError):
    """The operator's scaling program was killed after its timeout, so its effect is unknown."""


async def run_program(words: Sequence[str]) -> None:
    """Run the operator's scaling program to its end. Raises ProgramFailed, ProgramHung, or OSError at its start."""
    process = await asyncio.create_subprocess_exec(
        *words, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.DEVNULL, start_new_session=True
    )
    try:
        async with asyncio.timeout(PROGRAM_S):
            code = await process.wait()
    except TimeoutError:
        raise ProgramHung(f"{words[0]} {words[1]} took longer than {PROGRAM_S:g} s and was killed") from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
    if code:
        raise ProgramFailed(f"{words[0]} {words[1]} exited with code {code}")


class Autoscaler(Duty):
    """Adds and removes workers to match demand."""

    def __init__(
        self,
        context: DutyContext,
        *,
        settings: ScalingSettings,
        default_run_s: float,
        members: Callable[[], Mapping[str, Member]] = dict,
        run: Callable[[Sequence[str]], Awaitable[None]] = run_program,
    ) -> None:
        """``default_run_s`` is the assumed run time for a work type and variant with no completed item."""
        super().__init__(context)
        self._settings = settings
        self._members = members
        self.every_s = settings.every_s
        self._run = run
        self.runs = RunTimes(default_run_s)
        self._acted_s: float | None = None
        """Time of the last add or drain, or the time at which this node became leader."""
        self._peaks: dict[str, Peak] = {}
        """Peak demand by GPU model."""
        self._asked_s: dict[str, float] = {}
        """Time of the last request for more workers, by GPU model."""
        self._requested_s: deque[float] = deque()
        """Request time of each worker that has not registered yet."""
        self._up: set[str] = set()
        """The workers that were up in the last round."""
        self._is_full = False
        """True after logging that demand exceeds ``workers_max``."""
        self._removal_requested_s: dict[str, float] = {}
        """Time at which the program was asked to remove a node, by lower-case node id."""
        self.last: Mapping[str, WorkerDemand] = {}
        """Demand by GPU model in the last round. Empty unless this node is the leader."""

    def applied(self, applied: Applied) -> None:
        """Update the measured run times from an entry. Called during apply; does not block or raise."""
        self.runs.applied(self._tables, applied)

    async def run(self) -> None:
        """Run one round, which adds or drains workers at most once. Raises the errors of ``run_program``."""
        if not self.leads():
            self.last, self._acted_s = {}, None
            self._peaks, self._asked_s, self._removal_requested_s = {}, {}, {}
            self._requested_s.clear()
            return
        settings, now_s = self._settings, self._clock.monotonic_s()
        if self._acted_s is None:
            self._acted_s = now_s
        demand = survey(
            Headroom(self._replica.scheduling_view()),
            self.runs,
            wait_s=settings.wait_s,
            rates=settings.target_rates,
            wall_ms=self._clock.wall_ms(),
            unwell=health_faults(self._members()),
        )
        # With many kinds of work and workers this takes up to a second, so it runs in a thread.
        self.last = await asyncio.to_thread(wanted, demand)
        self._note_peaks(now_s)
        self._note_arrivals(now_s)
        if not settings.command:
            return
        await self._finish_removals(now_s)
        await self._undrain_needed()
        # Leadership may have changed while the program ran.
        if self.leads() and now_s - self._acted_s >= settings.cooldown_s and not await self._add(now_s):
            await self._drain(now_s)

    def _note_peaks(self, now_s: float) -> None:
        for name, one in self.last.items():
            self._peaks.setdefault(name, Peak(now_s)).note(now_s, one.workers, self._settings.idle_s)
        for name in self._peaks.keys() - self.last.keys():
            del self._peaks[name]

    def _note_arrivals(self, now_s: float) -> None:
        up = {node.node_id for node in self._workers()}
        arrived, self._up = len(up - self._up), up
        while self._requested_s and (arrived > 0 or now_s - self._requested_s[0] >= PENDING_WORKER_S):
            self._requested_s.popleft()
            arrived -= 1

    # Scaling up.

    async def _undrain_needed(self) -> None:
        """Undrain nodes that are needed again, if they are busy: the scaling program may be removing idle ones."""
        tables = self._tables
        missing = {name: one.workers - one.there for name, one in self.last.items()}
        for name, record in list(tables.drained.items()):
            node = tables.nodes.get(name)
            if record.by != BY or name not in tables.indexes.leases or node is None or not node.is_up:
                continue
            gpu, _ = gpu_of(node.capabilities)
            if missing.get(gpu, 0) > 0:
                missing[gpu] -= 1
                log.info("a draining worker is needed again action=scale_take_back node=%s gpu=%s", node.node_id, gpu)
                await self._change(UndrainNode(node.node_id))

    async def _add(self, now_s: float) -> bool:
        """Request more workers of one GPU model. Return True if a request was made."""
        missing = {name: one.workers - one.there for name, one in self.last.items() if one.workers > one.there}
        if not missing:
            return False
        # Round robin, so that an unavailable GPU model does not block requests for the others.
        name = min(missing, key=lambda name: (self._asked_s.get(name, 0.0), -missing[name], name))
        settings, need = self._settings, self.last[name]
        requested = len(self._requested_s)
        count = min(missing[name], settings.step_max, settings.workers_max - len(self._workers()) - requested)
        was_full, self._is_full = self._is_full, count <= 0
        if self._is_full:
            log.log(
                logging.DEBUG if was_full else logging.INFO,
                "demand exceeds the maximum number of workers action=scale_full gpu=%s wanted=%d there=%d coming=%d"
                " workers_max=%d", name, need.workers, need.there, requested, settings.workers_max,
            )  # fmt: skip
            return False
        log.info(
            "adding workers action=scale_add gpu=%s count=%d wanted=%d there=%d dry_run=%s",
            name, count, need.workers, need.there, settings.dry_run,
        )  # fmt: skip
        # Record the request before its outcome is known, because a duplicate request costs money.
        self._acted_s = self._asked_s[name] = now_s
        if not settings.dry_run:
            await self._ask_for(count, name, now_s)
        return True

    async def _ask_for(self, count: int, gpu: str, now_s: float) -> None:
        self._requested_s.extend([now_s] * count)
        try:
            await self._call_program("add", str(count), gpu)
        except (ProgramFailed, OSError):
            for _ in range(count):
                self._requested_s.pop()
            raise

    # Scaling down.

    async def _drain(self, now_s: float) -> None:
        """Drain nodes that were not needed for ``idle_s``, starting with those that hold the fewest leases."""
        leases, settings = self._tables.indexes.leases, self._settings
        left = min(settings.step_max, sum(one.there for one in self.last.values()) - settings.workers_min)
        for name, need in self.last.items():
            highest = self._peaks[name].highest(now_s, settings.idle_s)
            spare = 0 if highest is None else min(left, need.there - highest)
            able = [
                node for node in self._workers() if self._is_removable(node) and gpu_of(node.capabilities)[0] == name
            ]
            # The demand leaves copies out, and one may be all that gets a hung loop going again.
            able = [node for node in able if node.node_id.lower() not in self._tables.indexes.copies]
            able.sort(key=lambda node: (len(leases.get(node.node_id.lower(), ())), node.node_id))
            for node in able[: max(0, spare)]:
                log.info(
                    "draining a worker for removal action=scale_drain node=%s gpu=%s wanted=%d there=%d dry_run=%s",
                    node.node_id, name, need.workers, need.there, settings.dry_run,
                )  # fmt: skip
                left, self._acted_s = left - 1, now_s
                await self._change(DrainNode(node.node_id, BY))

    def _is_removable(self, node: NodeRecord) -> bool:
        """Return True if the node is labelled for autoscaling, and is not a voter, a pool's or drained already."""
        tables, labels = self._tables, unpack_map(node.capabilities).get("labels") or {}
        is_free = not is_drained(tables, node.node_id) and node.node_id.lower() not in tables.voters
        return is_free and self._settings.label in labels and node.node_id.lower() not in tables.machines

    async def _finish_removals(self, now_s: float) -> None:
        """Ask the operator's scaling program to remove the drained nodes that hold no more leases."""
        tables, ready = self._tables, []
        self._removal_requested_s = {
            name: requested_s for name, requested_s in self._removal_requested_s.items() if name in tables.drained
        }
        for name, record in list(tables.drained.items()):
            if record.by != BY or name in tables.indexes.leases:
                continue
            requested_s, node = self._removal_requested_s.get(name), tables.nodes.get(name)
            if requested_s is None or (
                now_s - requested_s >= self._settings.cooldown_s and node is not None and node.is_up
            ):
                ready.append(record.node_id)
            elif node is None or not node.is_up:
                # The node is gone. Undrain its id, so that a new machine with that name gets work.
                await self._change(UndrainNode(record.node_id))
        if ready:
            log.info("removing workers action=scale_remove nodes=%s", ",".join(ready))
            if not self._settings.dry_run:
                await self._call_program("remove", *ready)
            self._removal_requested_s.update((node_id.lower(), now_s) for node_id in ready)

    # Shared by both directions.

    def _workers(self) -> list[NodeRecord]:
        return [node for node in self._tables.nodes.values() if node.is_worker and node.is_up]

    async def _call_program(self, *words: str) -> None:
        assert self._settings.command is not None
        await self._run([*self._settings.command, *words])

    async def _change(self, op: DrainNode | UndrainNode) -> None:
        if not self._settings.dry_run:
            await self._try(op)

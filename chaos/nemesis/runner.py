"""Executes a schedule: starts and heals each fault on time, and records its effect."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from chaos.nemesis.base import ClusterUnderTest, Effect, Nemesis, now_s
from chaos.nemesis.schedule import Schedule, ScheduledFault


@dataclass(slots=True)
class FaultEvent:
    """The execution of one scheduled fault. Times are on the harness's clock, and None until they occur."""

    number: int
    fault: ScheduledFault
    started_s: float | None = None
    healed_s: float | None = None
    effect: Effect | None = None


@dataclass(slots=True)
class ScheduleRunner:
    """Executes one schedule. ``events`` has the state of each fault, in the schedule's order."""

    schedule: Schedule
    cluster: ClusterUnderTest
    on_event: Callable[[FaultEvent], None] = lambda _played: None
    """Called when a fault starts and when it has healed."""
    events: list[FaultEvent] = field(default_factory=list, init=False)
    _running: dict[int, Nemesis] = field(default_factory=dict, init=False)
    _tasks: dict[int, asyncio.Task[None]] = field(default_factory=dict, init=False)

    async def run(self) -> None:
        """Run until all faults have healed and all nodes were restarted. Check ``problems`` afterwards."""
        began_s = now_s()
        self.events = [FaultEvent(number, fault) for number, fault in enumerate(self.schedule.faults)]
        supervising = asyncio.create_task(self.cluster.supervise())
        try:
            for step in self.schedule.steps():
                await asyncio.sleep(max(0.0, began_s + step.at_s - now_s()))
                before = self._tasks.get(step.fault_index)
                act = self._start if step.action == "start" else self._heal
                # Healing waits only for the same fault's start, so a slow fault delays no other.
                self._tasks[step.fault_index] = asyncio.create_task(act(step.fault_index, before))
            await asyncio.gather(*self._tasks.values())
        finally:
            await self._heal_all()
            supervising.cancel()
            await asyncio.gather(supervising, return_exceptions=True)
        await self.cluster.restart_exited()

    def problems(self) -> list[str]:
        """Return the faults that had no effect, and the unexplained exits of nodes."""
        silent = [
            f"{event.fault.describe()} at {event.fault.at_s:g} s had no effect: {event.effect.describe()}"
            for event in self.events
            if event.effect is not None and event.effect.is_missing
        ]
        return silent + self.cluster.failures

    async def _start(self, number: int, _before: asyncio.Task[None] | None) -> None:
        event = self.events[number]
        nemesis = event.fault.nemesis()
        self._running[number] = nemesis
        event.started_s = now_s()
        self.on_event(event)
        self.cluster.log(f"▼ {event.fault.describe()}")
        await nemesis.start(self.cluster)

    async def _heal(self, number: int, before: asyncio.Task[None] | None) -> None:
        if before is not None:
            await before
        nemesis = self._running.pop(number, None)
        if nemesis is None:
            return
        event = self.events[number]
        await nemesis.heal(self.cluster)
        event.healed_s, event.effect = now_s(), nemesis.effect()
        self.on_event(event)
        self.cluster.log(f"▲ {event.fault.name}: {event.effect.describe()}")

    async def _heal_all(self) -> None:
        """Heal all active faults, also after an error."""
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        for number in list(self._running):
            await self._heal(number, None)

"""Executes a schedule: starts and heals each fault on time, and records its effect."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from chaos.nemesis.base import Arena, Effect, Nemesis, now_s
from chaos.nemesis.schedule import Schedule, Strike


@dataclass(slots=True)
class Played:
    """The execution of one scheduled fault. Times are on the harness's clock, and None until they occur."""

    number: int
    strike: Strike
    started_s: float | None = None
    healed_s: float | None = None
    effect: Effect | None = None


@dataclass(slots=True)
class Play:
    """Executes one schedule. ``events`` has the state of each fault, in the schedule's order."""

    schedule: Schedule
    arena: Arena
    see: Callable[[Played], None] = lambda _played: None
    """Called when a fault starts and when it has healed."""
    events: list[Played] = field(default_factory=list, init=False)
    _running: dict[int, Nemesis] = field(default_factory=dict, init=False)
    _tasks: dict[int, asyncio.Task[None]] = field(default_factory=dict, init=False)

    async def run(self) -> None:
        """Run until all faults have healed and all nodes were restarted. Check ``faultless`` afterwards."""
        began_s = now_s()
        self.events = [Played(number, strike) for number, strike in enumerate(self.schedule.strikes)]
        reviving = asyncio.create_task(self.arena.keep_alive())
        try:
            for step in self.schedule.steps():
                await asyncio.sleep(max(0.0, began_s + step.at_s - now_s()))
                before = self._tasks.get(step.strike)
                act = self._start if step.do == "start" else self._heal
                # Healing waits only for the same fault's start, so a slow fault delays no other.
                self._tasks[step.strike] = asyncio.create_task(act(step.strike, before))
            await asyncio.gather(*self._tasks.values())
        finally:
            await self._heal_all()
            reviving.cancel()
            await asyncio.gather(reviving, return_exceptions=True)
        await self.arena.revive()

    def faultless(self) -> list[str]:
        """Return the faults that had no effect, and the unexplained exits of nodes."""
        silent = [
            f"{played.strike.told()} at {played.strike.at_s:g} s had no effect: {played.effect.told()}"
            for played in self.events
            if played.effect is not None and played.effect.is_missing
        ]
        return silent + self.arena.faults

    async def _start(self, number: int, _before: asyncio.Task[None] | None) -> None:
        played = self.events[number]
        nemesis = played.strike.nemesis()
        self._running[number] = nemesis
        played.started_s = now_s()
        self.see(played)
        self.arena.say(f"▼ {played.strike.told()}")
        await nemesis.start(self.arena)

    async def _heal(self, number: int, before: asyncio.Task[None] | None) -> None:
        if before is not None:
            await before
        nemesis = self._running.pop(number, None)
        if nemesis is None:
            return
        played = self.events[number]
        await nemesis.heal(self.arena)
        played.healed_s, played.effect = now_s(), nemesis.effect()
        self.see(played)
        self.arena.say(f"▲ {played.strike.name}: {played.effect.told()}")

    async def _heal_all(self) -> None:
        """Heal all active faults, also after an error."""
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        for number in list(self._running):
            await self._heal(number, None)

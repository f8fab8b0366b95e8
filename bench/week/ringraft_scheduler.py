"""Schedules the week with ringraft's real state machine and populator."""

from __future__ import annotations

from collections.abc import Coroutine, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, cast

import msgpack

from bench.week.bound import StarvationBound
from bench.week.plan import DAY_S, Config, Job, Machine, Week
from bench.week.scheduler import Grant
from ringraft.archive.results import Results
from ringraft.base.clock import ManualClock
from ringraft.config import load_settings
from ringraft.consensus.base import Consensus
from ringraft.duties.populator import Populator
from ringraft.state import commands as ops
from ringraft.state.commands import CreateCampaign
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Command, Done, Entry, Epoch, NewItem, Outcome
from ringraft.state.records import CampaignOrder
from ringraft.training.ratings.elo import Rating

LEASE_MS: Final = 600_000
"""Leases are renewed twice in this time. Shorter leases would only slow the simulation."""
ATTEMPTS_MAX: Final = 100
"""High, because only machine losses use up attempts here."""
REWEIGHT_EVERY_TICKS: Final = 6
"""The number of ``tick`` calls between weight updates: half an hour."""
BATCH_ITEMS: Final = 1000


class RingraftScheduler:
    """One voter's state machine, which applies each command at once."""

    name = "ringraft"

    def __init__(self, week: Week, weights: Mapping[str, int] = MappingProxyType({})) -> None:
        """``weights`` are the operator's weights of work types."""
        settings = load_settings(env={})
        self.machine = StateMachine(strict=True, version=COMMAND_VERSION)
        self.bound = StarvationBound(self.machine.tables)
        self._clock = ManualClock()
        self._kinds: dict[str, Job] = {}
        self._game_s = {config.name: config.game_s for config in week.configs}
        self._incarnations: dict[str, int] = {}
        self._ticks = 0
        self._populator = Populator(
            replica=self,
            consensus=cast(Consensus, self),
            results=cast(Results, _FakeRatings(week.configs, self._clock)),
            settings=settings.campaign,
            clock=self._clock,
            leads=lambda: True,
        )
        self._do(ops.Begin("n1"))
        self._do(ops.Configure(settings.limits()))
        for config in week.configs:
            order = CampaignOrder("selfplay", b"\x80", config.name, 75, requirements=_needs(config.selfplay_gb))
            self._do(CreateCampaign(order, config.name))

        self._do(ops.SetWeights(tuple(weights.items())))

    # The Scheduler interface

    def join(self, machine: Machine, at_s: float) -> None:
        self._advance_clock(at_s)
        number = self._incarnations[machine.name] = self._incarnations.get(machine.name, 0) + 1
        gpus = [{"name": machine.model.name, "vram_gb": machine.model.vram_gb}] * machine.gpus
        offered = msgpack.packb({"gpus": gpus})
        self._do(ops.RegisterNode(machine.name, number, ("worker",), None, offered, (), "1"))
        self._do(ops.NodeStatus(machine.name, number, True))

    def leave(self, machine: Machine, held: Sequence[Grant], at_s: float, *, is_graceful: bool) -> None:
        self._advance_clock(at_s)
        for grant in held if is_graceful else ():
            self._do(ops.Release(grant.item, grant.token))
        self._do(ops.NodeStatus(machine.name, self._incarnations[machine.name], False))

    def add(self, jobs: Sequence[Job], at_s: float) -> None:
        self._advance_clock(at_s)
        self._kinds.update((job.name, job) for job in jobs)
        for at in range(0, len(jobs), BATCH_ITEMS):
            batch = jobs[at : at + BATCH_ITEMS]
            self._do(ops.AddBatch(tuple(_item(job) for job in batch), by=batch[0].submitter))

    def claim(self, machine: Machine, at_s: float) -> Grant | None:
        self._advance_clock(at_s)
        waiting = self.bound.waiting(machine.model.vram_gb)
        answer = self._do(ops.Claim(machine.name, None, 1, LEASE_MS, None))
        if not answer["claimed"]:
            return None
        [name], [token] = answer["claimed"], answer["tokens"]
        self._do(ops.Start(name, token))
        spec = self.machine.tables.items[name].spec
        self.bound.granted(spec.shape, waiting)
        if spec.minted is None:
            job = self._kinds[name]
            return Grant(name, token, job.kind, job.work_type, job.config, job.work_s)
        games, config = spec.minted[2], spec.new.class_key
        return Grant(name, token, "selfplay", "selfplay", config, games * self._game_s[config], games)

    def done(self, machine: Machine, grant: Grant, at_s: float) -> None:
        self._advance_clock(at_s)
        self._do(ops.Complete(grant.item, grant.token))
        self._kinds.pop(grant.item, None)

    def tick(self, held: Sequence[tuple[Machine, Sequence[Grant]]], at_s: float) -> None:
        self._advance_clock(at_s)
        for machine, grants in held:
            leases = tuple(ops.LeaseRef(grant.item, grant.token) for grant in grants)
            if leases and not all(lease["ok"] for lease in self._do(ops.Renew(machine.name, leases))["leases"]):
                raise AssertionError(f"{machine.name} lost a lease that it renewed in time")
        if self._ticks % REWEIGHT_EVERY_TICKS == 0:
            _finish(self._populator.run())
        self._ticks += 1

    # The consensus interface that the populator uses

    async def propose(self, command: Command, *, deadline_s: float) -> Outcome:
        return self._apply(command)

    def _advance_clock(self, at_s: float) -> None:
        self._clock.advance_ms(max(0.0, at_s * 1000 - self._clock.monotonic_s() * 1000))

    def _do(self, op: Any) -> dict[str, Any]:
        outcome = self._apply(Command(op))
        assert isinstance(outcome, Done), outcome
        return outcome.value

    def _apply(self, command: Command) -> Outcome:
        entry = Entry(self._clock.monotonic_ms(), self._clock.wall_ms(), Epoch(0, 1), (command,))
        return self.machine.apply(self.machine.index + 1, entry).outcomes[0]


class _FakeRatings:
    """Stands in for the Elo results. Each config has two models, which differ by the config's daily Elo gain."""

    def __init__(self, configs: Sequence[Config], clock: ManualClock) -> None:
        self._configs = {config.name: config for config in configs}
        self._clock = clock

    async def leaderboard(self, config: str) -> list[Rating]:
        known = self._configs[config]
        first, best = known.elo, known.elo + known.elo_per_day
        return [Rating(config, name, elo, 10.0, 100, 0, 0, 0, False) for name, elo in (("a", first), ("b", best))]

    async def first_seen(self, config: str) -> dict[str, int]:
        now_ms = self._clock.wall_ms()
        return {"a": now_ms - 2 * round(DAY_S * 1000), "b": now_ms}


def _finish(coroutine: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine that never suspends, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration:
        return
    raise AssertionError("the populator suspended, but the simulation has no event loop to resume it")


def _needs(vram_gb: int) -> bytes:
    packed: bytes = msgpack.packb({"gpu": {"min_vram_gb": vram_gb}})
    return packed


def _item(job: Job) -> NewItem:
    return NewItem(
        job.work_type,
        b"\x80",
        job.name,
        priority=job.priority,
        max_attempts=ATTEMPTS_MAX,
        requirements=_needs(job.vram_gb),
        class_key=job.config,
    )

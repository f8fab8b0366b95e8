"""Training loops, gauntlets, tournaments and searches. Each is a plan: a chain of steps that add work items."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Final, Generic, TypedDict, TypeVar, final

from ringraft.client.errors import ApiError
from ringraft.client.fields import fields_of, if_given
from ringraft.client.items import Items
from ringraft.client.outages import outlasting_outages
from ringraft.client.subject import Subject

if TYPE_CHECKING:
    from ringraft.requests.loops import LoopRecovery, NamedLoop
    from ringraft.requests.plans import GauntletsQuery, NamedPlan, PlanPriority
    from ringraft.responses import training

POLL_S: Final = 1.0
CANCEL_ROUNDS_MAX: Final = 5
"""A step may complete while it is being cancelled, and the next round cancels its successor."""
ENDED: Final = ("done", "failed", "cancelled")

Row = TypeVar("Row")
Status = TypeVar("Status", bound="training.PlanStatus")


@final
class PlanCancelled(TypedDict):
    id: str
    status: str
    count: int


class Plans(Subject, Generic[Row, Status]):
    """What all kinds of plans have in common."""

    kind: ClassVar[str]

    async def start(
        self, settings: Mapping[str, Any] | None = None, /, *, key: str | None = None, **more: Any
    ) -> training.PlanStarted:
        """Start one, and return its ``id`` and ``warnings``. Give the settings as for ``dict``."""
        return await self._write(f"/{self.kind}/start", {**(settings or {}), **more}, key)

    async def all(self, limit: int | None = None, *, consistency: str | None = None) -> list[Row]:
        """Unfinished and recent ones come first. All unfinished loops are listed, even beyond ``limit``."""
        return await self._all(f"/{self.kind}/list", limit, consistency=consistency)

    async def status(self, plan_id: str, *, consistency: str | None = None) -> Status:
        """Its ``state``, progress and results."""
        return await self._get_known(f"/{self.kind}/status", id=plan_id, consistency=consistency)

    async def follow(self, plan_id: str) -> AsyncIterator[Status]:
        """Yield its status every second. The last one has the state ``done``, ``failed`` or ``cancelled``."""
        import asyncio

        while True:
            with outlasting_outages():
                report = await self.status(plan_id)
            yield report
            if report["state"] in ENDED:
                return
            await asyncio.sleep(POLL_S)

    async def wait(self, plan_id: str, *, wait_s: float | None = None) -> Status:
        """Wait until it has ended, and return its status. Raises TimeoutError after ``wait_s`` (None: no limit)."""
        import asyncio

        async with asyncio.timeout(wait_s):
            async for report in self.follow(plan_id):
                last = report
        return last

    async def cancel(self, plan_id: str) -> PlanCancelled:
        """Cancel it. Returns the ``count`` of cancelled items, and as ``status`` its state afterwards."""
        count, report = 0, await self.status(plan_id, consistency="linearizable")
        plan_id = report["id"]  # A loop may have been given by its name.
        for _ in range(CANCEL_ROUNDS_MAX):
            if report["state"] in ENDED:
                break
            try:
                count += await self._cancel_once(plan_id, report)
            except ApiError as error:
                if error.code != "already_final":
                    raise
            report = await self.status(plan_id, consistency="linearizable")
        return {"id": plan_id, "status": report["state"], "count": count}

    async def _cancel_once(self, plan_id: str, report: Status) -> int:
        # A step's items share the step's group. The first step is cancelled by id instead, because its group may be
        # that of the item that started the plan.
        items = Items(self.client, **self._options)
        if "next" not in report:
            return (await items.cancel(plan_id))["count"]
        step = await items.get(report["next"], consistency="linearizable")
        return (await items.cancel(group=step["group"]))["count"]


class StreamingPlans(Plans[Row, Status]):
    """What gauntlets and SPSA tunings have in common."""

    async def pause(self, plan_id: str, *, key: str | None = None) -> training.PlanChanged:
        """Start no more games. Those that run finish, and count."""
        return await self._write(f"/{self.kind}/pause", fields_of(lambda: NamedPlan)(id=plan_id), key)

    async def resume(self, plan_id: str, *, key: str | None = None) -> training.PlanChanged:
        """Go on after a pause."""
        return await self._write(f"/{self.kind}/resume", fields_of(lambda: NamedPlan)(id=plan_id), key)

    async def set_priority(self, plan_id: str, priority: int, *, key: str | None = None) -> training.PlanChanged:
        """Give its waiting and later games this priority, from 0 to 100."""
        body = fields_of(lambda: PlanPriority)(id=plan_id, priority=priority)
        return await self._write(f"/{self.kind}/set", body, key)


class Gauntlets(StreamingPlans["training.GauntletRow", "training.Gauntlet"]):
    """Tests of a candidate against opponents."""

    kind = "gauntlet"

    async def tests(self, limit: int | None = None) -> list[training.GauntletRow]:
        """Like ``all``, without the gates of loops and campaigns."""
        return await self._all("/gauntlet/list", limit, **fields_of(lambda: GauntletsQuery)(gates=False))


class Tunings(StreamingPlans["training.TuningRow", "training.Tuning"]):
    """Tunings of an agent's options with SPSA."""

    kind = "spsa"


class Tournaments(Plans["training.TournamentRow", "training.Tournament"]):
    """Matches between several agents."""

    kind = "tournament"


class CmaesRuns(Plans["training.SearchRow", "training.Search"]):
    """Searches for heuristic weights with CMA-ES."""

    kind = "cmaes"


class Loops(Plans["training.LoopRow", "training.Loop"]):
    """Self-play, training and matches in a loop. Its run, ``GAME[:NAME]``, can stand for a loop's id."""

    kind = "loop"

    async def pause(self, plan_id: str, *, key: str | None = None) -> training.LoopChanged:
        """Stop the engines, let other items finish, and start none."""
        return await self._write("/loop/pause", fields_of(lambda: NamedLoop)(id=plan_id), key)

    async def resume(self, plan_id: str, *, key: str | None = None) -> training.LoopChanged:
        """Continue a paused or failed loop, with its newest code."""
        return await self._write("/loop/resume", fields_of(lambda: NamedLoop)(id=plan_id), key)

    async def recover(self, plan_id: str, *, to: int | None = None, key: str | None = None) -> training.LoopRecovered:
        """Go on from a generation, by default the strongest, with the settings and the code that trained it."""
        return await self._write("/loop/recover", fields_of(lambda: LoopRecovery)(id=plan_id, to=if_given(to)), key)

    async def change(
        self, plan_id: str, settings: Mapping[str, Any] | None = None, /, *, key: str | None = None, **more: Any
    ) -> training.LoopChanged:
        """Change settings, which are given as for ``start``. Items that exist keep theirs."""
        return await self._write("/loop/set", {**(settings or {}), **more, "id": plan_id}, key)

    async def _cancel_once(self, plan_id: str, report: training.Loop) -> int:
        if "busy_s" not in report:  # The cluster has no record of the loop, because it is not yet upgraded.
            return await super()._cancel_once(plan_id, report)
        done: training.LoopChanged = await self._write("/loop/cancel", fields_of(lambda: NamedLoop)(id=plan_id), None)
        return done["count"]

"""The self-play workload: real workers play real games while faults are injected.

The workers' calls are not recorded, so only the final state is checked: each acknowledged item must be completed with
the requested number of games.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from chaos.checkers.history import Ending, FinalState, Violation
from chaos.workloads.caller import Caller
from chaos.workloads.context import WorkloadContext

PREFIX = "play-"
GAMES = 4
SIMULATIONS = 4
PAUSE_S = (0.2, 1.0)
ATTEMPTS = 50
"""Enough attempts that worker kills do not fail an item."""


class SelfPlay:
    """Periodically adds a self-play item for the real workers."""

    def __init__(self) -> None:
        self._acknowledged: dict[str, int] = {}

    async def run(self, context: WorkloadContext) -> None:
        """Run until submission stops."""
        adder, number = Caller(context, "player"), 0
        while context.is_submitting:
            item = self._item(number)
            # The fixed id and body make a retry after a lost response idempotent.
            op = await adder.once("add", item)
            if op.ending is Ending.DONE:
                self._acknowledged[item["work_id"]] = GAMES
                number += 1
            await asyncio.sleep(context.rng.uniform(*PAUSE_S))

    @staticmethod
    def _item(number: int) -> dict[str, Any]:
        config = {"board_type": "connect_four", "num_players": 2, "num_games": GAMES, "simulations": SIMULATIONS}
        return {
            "work_id": f"{PREFIX}{number}",
            "work_type": "selfplay",
            "max_attempts": ATTEMPTS,
            "config": {**config, "seed": number},
        }

    def owns(self, work_id: str) -> bool:
        return work_id.startswith(PREFIX)

    def check(self, context: WorkloadContext, finals: list[FinalState]) -> list[Violation]:
        violations = []
        for state in finals:
            for work_id, games in self._acknowledged.items():
                item = state.items.get(work_id)
                if item is None:
                    violations.append(
                        Violation("lost_add", f"{work_id} was acknowledged but is missing on {state.node}")
                    )
                elif item["state"] != "COMPLETED":
                    message = f"{work_id} is {item['state']} on {state.node} instead of COMPLETED: {item.get('error')}"
                    violations.append(Violation("unplayed", message))
                elif (item["result"] or {}).get("games") != games:
                    message = f"{work_id} has the result {item['result']} on {state.node}; expected {games} games"
                    violations.append(Violation("unplayed", message))
        context.counters["games played"] = sum(self._acknowledged.values())
        return violations

    def coverage(self, context: WorkloadContext) -> Mapping[str, int]:
        return {"games played": context.counters.get("games played", 0)}

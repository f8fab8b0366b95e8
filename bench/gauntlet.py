"""Measures how often a gauntlet passes a candidate of known strength, with simulated games on a simulated fleet.

    python -m bench.gauntlet                    1,000 gauntlets for each row; six minutes, and 35 more for retried
    python -m bench.gauntlet --runs 200 --only late

It runs the gauntlet's own planner, and is seeded, so the figures do not depend on the machine.
"""

from __future__ import annotations

import argparse
import heapq
import json
import math
import random
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Final, NamedTuple

from rich.console import Console
from rich.progress import track

from ringraft.state.model import ATTEMPTS_DEFAULT
from ringraft.training.planners import streams
from ringraft.training.planners.planning import PLANNERS
from ringraft.training.planners.standing import Standing, Stream
from ringraft.training.planners.steps import FinishedItem
from ringraft.training.ratings.statistics import NORMALIZED_SCALE, expected_score

BOUND: Final = 30
"""``elo1`` of the tests of pairs, in normalized Elo."""
LOPSIDED: Final = 0.6
"""In those, the side that an opening favours wins this share of the games, and the rest are draws."""
LOSS_S, GAME_S = 1.0, 20.0
"""A game that the candidate loses is far shorter than others, so that early results are misleading."""

Play = Callable[[Mapping[str, Any]], tuple[dict[str, Any] | None, float]]
"""Returns the result of an attempt with this config, or None for a crash, and its seconds at normal speed."""


@dataclass(frozen=True, slots=True)
class Case:
    """A candidate's true gain: in logistic Elo with single games, and in normalized Elo with pairs."""

    name: str
    elo: int
    has_pairs: bool = False
    slots: int = 1
    slowdown: float = 1.0
    """Every third slot needs this many times as long."""
    crash_share: float = field(default=0.0, repr=False)
    """The share of the candidate's losses in which it takes the match down, which is then tried again."""
    games_per_item: int | None = field(default=None, repr=False)
    """Neither is a part of the seed."""


CASES: Final = (
    *(Case("default", elo) for elo in (0, 25, 50)),
    *(Case("pairs", elo, has_pairs=True, slots=12) for elo in (0, BOUND)),
    *(Case("late", elo, has_pairs=True, slots=120, slowdown=10) for elo in (0, BOUND)),
    *(Case("retried", 0, True, 12, crash_share=share, games_per_item=2) for share in (0.0, 0.1, 0.3)),
    Case("retried", BOUND, True, 12, crash_share=0.003),
)


class Simulated(NamedTuple):
    result: Mapping[str, Any]
    busy_share: float


def run_plan(config: Mapping[str, Any], play: Play, slowdowns: Sequence[float], name: str = "g") -> Simulated:
    """Run a plan to its end on slots of these speeds. Its steps are due as the controller would find them."""
    planner, idle = PLANNERS[config["planner"]], deque(range(len(slowdowns)))
    waiting: deque[Mapping[str, Any]] = deque()
    running: list[tuple[float, int, str, FinishedItem]] = []
    has_ended: dict[str, bool] = {}
    results: dict[str, FinishedItem] = {}
    now_s = added_s = busy_s = 0.0
    while True:
        if all(has_ended.values()) or streams.is_due(config, has_ended, len(slowdowns), int(1000 * (now_s - added_s))):
            done = {work_id: results.pop(work_id) for work_id in streams.to_count(config, has_ended)}
            has_ended = {work_id: value for work_id, value in has_ended.items() if work_id not in done}
            stream = Stream(len(slowdowns), len(has_ended) - len(results), len(has_ended))
            step = planner(name, config, done, Standing(stream=stream))
            if step.then is None:
                return Simulated(step.result, busy_s / now_s / len(slowdowns))
            if not step.keeps_items:
                has_ended, results, waiting, running, idle = {}, {}, deque(), [], deque(range(len(slowdowns)))
            name, config, added_s = step.then["work_id"], step.then["config"], now_s
            has_ended |= {item["work_id"]: False for item in step.spawn}
            waiting += step.spawn
            continue
        while idle and waiting:
            match, slot = waiting.popleft(), idle.popleft()
            finished, seconds = _attempt(match["config"], play)
            heapq.heappush(running, (now_s + seconds * slowdowns[slot], slot, match["work_id"], finished))
        busy_s += (running[0][0] - now_s) * len(running)
        now_s, slot, work_id, finished = heapq.heappop(running)
        has_ended[work_id], results[work_id] = True, finished
        idle.append(slot)


def _attempt(config: Mapping[str, Any], play: Play) -> tuple[FinishedItem, float]:
    """Play an item until an attempt has a result. Also return the seconds of all attempts."""
    crashes: tuple[str, ...] = ()
    total_s = 0.0
    while len(crashes) < ATTEMPTS_DEFAULT:
        result, seconds = play(config)
        total_s += seconds
        if result is not None:
            return FinishedItem("COMPLETED", result, config=config, crashes=crashes), total_s
        crashes += ("the engine crashed",)
    return FinishedItem("FAILED", error=crashes[-1], config=config, crashes=crashes), total_s


def result_of(scores: Sequence[float], *, has_pairs: bool) -> dict[str, Any]:
    result: dict[str, Any] = {"wins": scores.count(1), "draws": scores.count(0.5), "losses": scores.count(0)}
    return result | ({"pairs": [sum(scores[at : at + 2]) for at in range(0, len(scores), 2)]} if has_pairs else {})


def lopsided_pairs(games: int, normalized_elo: float, rng: random.Random) -> list[float]:
    """Return the candidate's scores. Each opening favours one side, so the two games of a pair tend to cancel."""
    # It wins with the favoured side with LOPSIDED + shift, and loses with the other with LOPSIDED - shift.
    lead = normalized_elo / NORMALIZED_SCALE
    shift = lead * math.sqrt(LOPSIDED * (1 - LOPSIDED) / (1 + lead**2))
    scores: list[float] = []
    for _ in range(games // 2):
        scores += [1 if rng.random() < LOPSIDED + shift else 0.5, 0 if rng.random() < LOPSIDED - shift else 0.5]
    return scores


def simulate(case: Case, rng: random.Random) -> Simulated:
    """Run one gauntlet to its end."""

    def play(config: Mapping[str, Any]) -> tuple[dict[str, Any] | None, float]:
        if case.has_pairs:
            scores = lopsided_pairs(config["num_games"], case.elo, rng)
        else:
            scores = [float(rng.random() < expected_score(case.elo)) for _ in range(config["num_games"])]
        seconds = sum(GAME_S if score else LOSS_S for score in scores)
        if case.crash_share and any(rng.random() < case.crash_share for _ in range(scores.count(0))):
            return None, seconds
        return result_of(scores, has_pairs=case.has_pairs), seconds

    config = {"planner": "gauntlet", "board_type": "hex5", "candidate": "mcts-8", "opponents": ["mcts-4"]}
    test = {"elo1": BOUND, "elo_model": "normalized"} if case.has_pairs else {}
    if case.games_per_item:
        test["games_per_item"] = case.games_per_item
    return run_plan(config | test, play, [1 if slot % 3 else case.slowdown for slot in range(case.slots)])


def measure(case: Case, runs: int) -> dict[str, Any]:
    rng = random.Random(str(case))
    results = [simulate(case, rng).result for _ in range(runs)]
    return asdict(case) | {
        "passed": sum(result["passed"] for result in results) / runs,
        "undecided": sum(result["decision"] == "undecided" for result in results) / runs,
        "mean_games": round(sum(result["games"] for result in results) / runs),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=1000, help="gauntlets for each row (1,000)")
    parser.add_argument("--only", choices=sorted({case.name for case in CASES}), help="only the rows of this case")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if options.runs < 1:
        parser.error(f"--runs {options.runs}: must be at least 1")
    console, chosen = Console(stderr=True), [case for case in CASES if options.only in (None, case.name)]
    cases = track(chosen, "simulating", console=console, transient=True, disable=not console.is_terminal)
    rows = [measure(case, options.runs) for case in cases]
    if options.json:
        print(json.dumps(rows, indent=2))
        return 0
    print("| Case | True gain | Crashes in losses | Passed | Undecided | Mean games |\n|---|--:|--:|--:|--:|--:|")
    for row in rows:
        case = f"{row['name']} | {row['elo']} | {row['crash_share']:.1%}"
        print(f"| {case} | {row['passed']:.1%} | {row['undecided']:.1%} | {row['mean_games']} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())

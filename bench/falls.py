"""Checks a run's safeguards against known strengths.

    python -m bench.falls alarms     false alarms in healthy runs of 3,000 generations
    python -m bench.falls power      how soon a fall is confirmed, and what checks cost a healthy run
    python -m bench.falls pairing    the intervals with opponents chosen by their age, and by their ratings
    python -m bench.falls circles    "Yes" for models that beat only their last three ancestors

Only the games are simulated. ``alarms`` cannot afford a fit for each generation, so it checks all of them: against
the ancestor with the highest of noisy ratings, and against the one that truly is the strongest, which is the worst
case. The others use the planners and the fit.
"""

from __future__ import annotations

import argparse
import json
import random
import statistics
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import numpy as np
from rich.console import Console
from rich.progress import track

from bench.verdicts import ANCHOR, ANCHOR_ELO, FIRST_ELO, GAME, Case, Run
from ringraft.training.plan_item import plan_item
from ringraft.training.ratings import decline
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.fit import rate_pool
from ringraft.training.ratings.statistics import ELO_SCALE, Decision, Sprt, Tally
from ringraft.training.ratings.verdict import State, verdict

LONG_RUN: Final = 3000
OWN_GAMES, PEAK_GAMES = 100, 12
"""In a default loop: the rating games of a model in all, and those of the strongest in each generation."""
GAME_ERROR_ELO: Final = 347.0
"""The standard error of a rating from one game between equals."""
FALL_AFTER: Final = 15
LOOP_GATE: Final = {"threshold": 0.55, "num_games": 40}
"""The default gate of a loop."""

Row = dict[str, Any]


class WatchedRun(Run):
    """A run whose models have the given strengths, and whose ratings are read after each generation."""

    def __init__(self, elos: Sequence[float], seed: int, *, gate: bool = False) -> None:
        super().__init__(Case("campaign", gate, "", len(elos), options=LOOP_GATE), seed)
        self._elos = elos
        self._bests: list[str] = []
        self.distant_games = 0

    def ratings(self) -> Ratings:
        return rate_pool(self.pool, {ANCHOR: ANCHOR_ELO})

    def watch(self) -> decline.Assessment:
        """Do what the leader does with the ratings."""
        if self.best is not None and self.best not in self._bests:
            self._bests.insert(0, self.best)
        ratings, earlier = self.ratings(), [model for _, model in self.earlier]
        contenders = (self.best, *earlier, self.facts.get("strength", {}).get("strongest"))
        found = decline.assess(ratings, self.models[-1], [model for model in self._bests if model in contenders])
        distant = decline.distant_opponents(ratings, self._bests, [*earlier, ANCHOR])
        self.facts = {"strength": {"strongest": found.strongest[0], "distant": distant}}
        return found

    def check(self) -> tuple[bool, int]:
        """Return whether the newest model is found to have fallen, and the games that this took."""
        found, newest = self.watch(), self.models[-1]
        if not found.is_suspect or len(self.models) <= decline.WARM_UP_GENERATIONS:
            return False, 0
        players = {"candidate": next(one for one in found.strongest if one != newest), "opponents": [newest]}
        config = {**GAME, **decline.CHECK, **players, "planner": "gauntlet"}
        *_, last = self._follow(plan_item(f"check{len(self.models)}", "check", config))
        return last["passed"], last["games"]

    def _train(self, parent: str | None) -> str:
        model = super()._train(parent)
        self.strength[model] = FIRST_ELO + self._elos[len(self.models) - 1]
        return model

    def _play(self, work_id: str, config: Mapping[str, Any]) -> dict[str, int]:
        if abs(self.lead(config["candidate"], config["opponent"])) > decline.DISTANT_ELO:
            self.distant_games += config["num_games"]
        return super()._play(work_id, config)


class CircularRun(WatchedRun):
    """Each model scores 64 % against its last three ancestors, and 50 % against all others."""

    def lead(self, model: str, opponent: str) -> float:
        return 100.0 if opponent != ANCHOR and 0 < int(model, 16) - int(opponent, 16) <= 3 else 0.0


def confirmed_falls(gaps: np.ndarray[Any, Any], rng: np.random.Generator) -> np.ndarray[Any, Any]:
    """Play a check for each of these true falls, and return which were confirmed."""
    elo0, elo1, alpha, beta = (decline.CHECK[name] for name in ("elo0", "elo1", "alpha", "beta"))
    test, size = Sprt(elo0, elo1, alpha, beta), int(decline.CHECK["games_per_round"])
    chances = 1 / (1 + 10 ** (-gaps / ELO_SCALE))
    wins, is_open, is_confirmed = np.zeros(gaps.shape, int), np.ones(gaps.shape, bool), np.zeros(gaps.shape, bool)
    for games in range(size, int(decline.CHECK["num_games"]) + 1, size):
        decisions = [test.decide(Tally(won, 0, games - won)) for won in range(games + 1)]
        wins[is_open] += rng.binomial(size, chances[is_open])
        is_confirmed |= is_open & np.array([one is Decision.BETTER for one in decisions])[wins]
        is_open &= np.array([one is Decision.UNDECIDED for one in decisions])[wins]
    return is_confirmed


def alarms(runs: int) -> Iterator[Row]:
    """``scatter`` is the standard deviation of the models' true strengths around their curve."""
    rng, generations = np.random.default_rng(0), np.arange(LONG_RUN)
    curves = {"plateau": 0 * generations, "gain, then plateau": 10 * generations.clip(0, 300), "gain": 2 * generations}
    for name, curve in curves.items():
        for scatter in (0, 15, 25, 40):
            elos = curve + rng.normal(0, scatter, (runs, LONG_RUN))
            row = Row(curve=name, scatter=scatter)
            for case, peaks in (("rated", _rated_peaks(elos, rng)), ("worst", np.maximum.accumulate(elos, axis=1))):
                gaps = peaks[:, :-1] - elos[:, 1:]
                row[f"{case}_alarmed_runs"] = int(confirmed_falls(gaps, rng).any(axis=1).sum())
            yield row | {"deepest_dip": round(gaps.max())}


def _rated_peaks(elos: np.ndarray[Any, Any], rng: np.random.Generator) -> np.ndarray[Any, Any]:
    """Return the true strength of the highest rated model after each generation. It goes on playing."""
    peaks = elos.copy()
    peak, rating, games = elos[:, 0], elos[:, 0], np.full(len(elos), OWN_GAMES)
    for generation in range(1, LONG_RUN):
        performance = rng.normal(peak, GAME_ERROR_ELO / PEAK_GAMES**0.5)
        rating = (games * rating + PEAK_GAMES * performance) / (games + PEAK_GAMES)
        new_rating = rng.normal(elos[:, generation], GAME_ERROR_ELO / OWN_GAMES**0.5)
        is_new = new_rating > rating
        peak = peaks[:, generation] = np.where(is_new, elos[:, generation], peak)
        rating, games = np.maximum(new_rating, rating), np.where(is_new, OWN_GAMES, games + PEAK_GAMES)
    return peaks


def power(runs: int) -> Iterator[Row]:
    for gate in (False, True):
        for fall in (300, 600):
            elos = [*range(0, 30 * FALL_AFTER, 30), 30 * (FALL_AFTER - 1) - fall]
            checks = [_checks(WatchedRun(elos, seed, gate=gate)) for seed in _seeds(runs)]
            confirmed, games = zip(*(one[-1] for one in checks), strict=True)
            early = sum(passed for one in checks for passed, _ in one[:-1])
            yield {
                "gate": gate,
                "fall": fall,
                "at_once": sum(confirmed),
                "games": statistics.median(games),
                "false": early,
            }
        plateaus = [WatchedRun(_scattered(seed), seed, gate=gate) for seed in range(-(-runs // 10))]
        confirmed, games = zip(*(check for run in plateaus for check in _checks(run)), strict=True)
        share = round(100 * sum(games) / sum(run.games for run in plateaus), 2)
        yield {"gate": gate, "plateau_generations": len(games), "false": sum(confirmed), "percent_of_games": share}


def _checks(run: WatchedRun) -> list[tuple[bool, int]]:
    return [run.check() for _ in run.generations()]


def _scattered(seed: int) -> list[float]:
    rng = random.Random(seed)
    return [rng.gauss(0, 25) for _ in range(60)]


def pairing(runs: int) -> Iterator[Row]:
    for gain, generations in ((250, 8), (100, 20), (30, 40)):
        for by in ("age", "ratings"):
            found = [_margins(WatchedRun(range(0, gain * generations, gain), seed), by) for seed in _seeds(runs)]
            means = {name: round(statistics.fmean(one[name] for one in found)) for name in found[0]}
            yield {"gain": gain, "generations": generations, "by": by, **means}


def _margins(run: WatchedRun, by: str) -> Row:
    """Return half of the 95 % intervals of the newest model's lead over the first one and over its parent."""
    for _ in run.generations():
        if by == "ratings":
            run.watch()
    ratings, newest, row = run.ratings(), run.models[-1], Row(games=run.rating_games, distant=run.distant_games)
    for name, older in (("first", run.models[0]), ("parent", run.models[-2])):
        lead = ratings.difference(newest, older)
        assert lead is not None
        row[f"over_{name}"] = lead.high - lead.value
        row[f"{name}_held_percent"] = 100 * (lead.low <= run.lead(newest, older) <= lead.high)
    return row


def circles(runs: int) -> Iterator[Row]:
    """``by_ratings`` counts the verdicts that the ratings alone would make "Yes"."""
    for name, kind, share in (("circle", CircularRun, 0.2), ("circle", CircularRun, 0.5), ("gain", WatchedRun, 0.2)):
        found = []
        for seed in _seeds(runs):
            run = kind(range(0, 12 * 50, 50), seed)
            run.case = Case("campaign", False, "", 12, options={"rating_share": share})
            for generation in run.generations():
                run.watch()
                if generation > 1:
                    found.append(verdict(run.ratings(), run.models, run.best))
        yes = sum(one.state is State.GAINING for one in found)
        by_ratings = yes + sum(one.is_contradicted for one in found)
        yield {"case": name, "rating_share": share, "verdicts": len(found), "by_ratings": by_ratings, "yes": yes}


def _seeds(runs: int) -> Iterable[int]:
    console = Console(stderr=True)
    return track(range(runs), "runs", console=console, transient=True, disable=not console.is_terminal)


PARTS: Final[Mapping[str, tuple[Callable[[int], Iterator[Row]], int]]] = {
    "alarms": (alarms, 1000),
    "power": (power, 50),
    "pairing": (pairing, 20),
    "circles": (circles, 20),
}


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--runs", type=int, help="seeded runs of each case")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(arguments)
    part, runs = PARTS[options.part]
    for found in part(options.runs or runs):
        row = {"runs": options.runs or runs, **found}
        print(
            json.dumps(row) if options.json else "  ".join(f"{key} {value}" for key, value in row.items()), flush=True
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())

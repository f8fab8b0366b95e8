"""Checks the choice of opponents for rating games against known strengths, with the planners and the fit.

python -m bench.opponents pairing    the intervals with opponents chosen by their age, and by their ratings
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from rich.console import Console
from rich.progress import track

from bench.verdicts import ANCHOR, ANCHOR_ELO, FIRST_ELO, Case, Run
from ringraft.state.legacy.ids import is_of_milestone
from ringraft.training.ratings import decline
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.fit import rate_sums

Row = dict[str, Any]


class WatchedRun(Run):
    """A run whose models have the given strengths, and whose ratings are read after each generation."""

    def __init__(self, elos: Sequence[float], seed: int) -> None:
        super().__init__(Case("campaign", False, "", len(elos)), seed)
        self._elos = elos
        self._bests: list[str] = []
        self.distant_games = 0

    def ratings(self) -> Ratings:
        return rate_sums(self.sums, {ANCHOR: ANCHOR_ELO})

    def watch(self) -> None:
        """Do what the leader does with the ratings."""
        if self.best is not None and self.best not in self._bests:
            self._bests.insert(0, self.best)
        ratings, earlier = self.ratings(), [model for _, model in self.earlier]
        contenders = (self.best, *earlier, self.facts.get("strongest"))
        strongest = max((model for model in self._bests if model in contenders), key=ratings.elo_of)
        distant = decline.distant_opponents(ratings, self._bests, [*earlier, ANCHOR])
        self.facts = {"strongest": strongest, "distant": distant}

    def _train(self, parent: str | None) -> str:
        model = super()._train(parent)
        self.strength[model] = FIRST_ELO + self._elos[len(self.models) - 1]
        return model

    def _play(self, work_id: str, config: Mapping[str, Any]) -> dict[str, int]:
        is_distant = abs(self.lead(config["candidate"], config["opponent"])) > decline.DISTANT_ELO
        if is_distant and not is_of_milestone(work_id):
            self.distant_games += config["num_games"]
        return super()._play(work_id, config)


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


def _seeds(runs: int) -> Iterable[int]:
    console = Console(stderr=True)
    return track(range(runs), "runs", console=console, transient=True, disable=not console.is_terminal)


PARTS: Final[Mapping[str, tuple[Callable[[int], Iterator[Row]], int]]] = {
    "pairing": (pairing, 20),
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

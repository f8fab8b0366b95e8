"""Measures the false alarms of the test for outliers on simulated honest workers, and how soon it finds a faulty one.

    python -m bench.outliers                    about two minutes
    python -m bench.outliers --scale 0.1        a tenth of the runs

A month has 3,000 gates. Each is followed by four rating matches, against opponents up to 600 Elo weaker. A random
worker plays each item. The test sees the results as the leader does, in windows of the newest ones. It covers every
stretch of matches in a window, and is also run after 4, 8, 16 … results, when little is known of the dispersion.
The runs are seeded, so the figures do not depend on the machine.
"""

from __future__ import annotations

import argparse
import statistics
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np

from ringraft.config import use_one_blas_thread
from ringraft.training.history.workers import RESULTS_KEPT
from ringraft.training.ratings.agreement import Share, checked
from ringraft.training.ratings.outliers import ALARM, Items, search, weigh
from ringraft.training.ratings.statistics import Tally, expected_score

GATES: Final = 3000
GAMES: Final = 20
RATING_MATCHES: Final = 4
FAULTY: Final = 0
POWER_RUNS, ROUT_RUNS = 10, 200
GROWTH: Final = 1.25
"""The search for a faulty worker is repeated whenever the results have grown by this factor."""


class Case(NamedTuple):
    name: str
    months: int = 0
    workers: int = 50
    gate_items: int = 2
    draws: float = 0.0
    correlation: float = 0.0
    """Between two games of one item."""
    players: int = 2
    fault_elo: float = 0.0
    """What the faulty worker adds to the candidate's strength."""


HONEST: Final = (
    Case("Gates of 40 games", 300),
    Case("Gates of 400 games, half drawn", 30, gate_items=20, draws=0.5),
    Case("An item's games correlate by 0.2", 60, correlation=0.2),
    Case("An item repeats one game and does not say so", 60, correlation=0.999),
    Case("Four players", 30, players=4),
    Case("Three workers", 60, workers=3),
)
FAULTS: Final = (
    *(Case("50 workers, gates of 400 games", gate_items=20, fault_elo=elo) for elo in (-2000, -200, -100, -50)),
    *(Case("50 workers, gates of 40 games", fault_elo=elo) for elo in (-2000, -200, -100)),
    *(Case("3 workers, gates of 40 games", workers=3, fault_elo=elo) for elo in (-2000, -100, -50)),
)


def simulate(case: Case, rng: np.random.Generator, gates: int = GATES) -> Items:
    """Return the results, oldest first. Gates have the match numbers that ``RATING_MATCHES + 1`` divides."""
    sizes = np.tile([case.gate_items, *[max(1, case.gate_items // 4)] * RATING_MATCHES], gates)
    gaps = np.column_stack((rng.normal(10, 50, gates), rng.uniform(0, 600, (gates, RATING_MATCHES)))).ravel()
    match = np.repeat(np.arange(len(sizes)), sizes)
    worker = rng.integers(case.workers, size=len(match))
    score = 1 / (1 + (case.players - 1) * 10 ** (-(gaps[match] + case.fault_elo * (worker == FAULTY)) / 400))
    if case.correlation:
        weight = 1 / case.correlation - 1
        score = rng.beta(weight * score, weight * (1 - score))
    drawn = case.draws * 2 * np.minimum(score, 1 - score)
    counts = rng.multinomial(GAMES, np.column_stack((score - drawn / 2, drawn, 1 - score - drawn / 2)))
    ones = np.ones(len(match))
    return Items(match, 0 * match, worker, np.arange(len(match)), counts.astype(np.float64), ones, case.players * ones)


def windows(items: Items) -> Iterator[Items]:
    count = len(items.match)
    early = (4 << power for power in range(9))
    for end in (*early, *range(count, 0, -RESULTS_KEPT)):
        yield items.rows(slice(max(0, end - RESULTS_KEPT), end))


def doubted_gates(case: Case, items: Items) -> int:
    """Count the gates that would play more games before they decide."""
    gates = items.rows(items.match % (RATING_MATCHES + 1) == 0)
    count = 0
    for first in range(0, len(gates.match), case.gate_items):
        shares: dict[str, Tally] = {}
        for at in range(first, first + case.gate_items):
            name = str(gates.worker[at])
            wins, draws, losses = map(int, gates.counts[at])
            shares[name] = shares.get(name, Tally()) + Tally(wins, draws, losses)
        known = {name: Share(tally, 0) for name, tally in shares.items()}
        found = checked(sum(shares.values(), Tally()), known, {}, compare=True)
        count += bool(found.set_aside) or found.is_disputed
    return count


def false_alarms(case: Case, months: int) -> tuple[int, float, float]:
    """Return the months with an alarm, the highest evidence, and the share of gates in doubt in the first months."""
    rng, highest, doubted = np.random.default_rng(HONEST.index(case)), [], []
    for month in range(months):
        items = simulate(case, rng)
        highest.append(max(one.ratio for window in windows(items) for one in weigh(window).values()))
        if month * case.gate_items < 6:
            doubted.append(doubted_gates(case, items) / GATES)
    return sum(one >= ALARM for one in highest), max(highest), statistics.mean(doubted)


def games_until_found(case: Case, rng: np.random.Generator) -> tuple[int | None, bool]:
    """Return the faulty worker's games until it is an outlier, and whether an honest one was taken for one."""
    items, end = simulate(case, rng, GATES // case.gate_items * 2), 4
    while end < GROWTH * len(items.match):
        window = items.rows(slice(max(0, end - RESULTS_KEPT), end))
        if found := {one.evidence.worker for one in search(window) if one.rival is None}:
            return GAMES * int((items.worker[:end] == FAULTY).sum()) if FAULTY in found else None, found != {FAULTY}
        end = int(GROWTH * end) + 1
    return None, False


def finds_rout(rng: np.random.Generator) -> bool:
    """Whether the first match of a cluster shows a worker on which a candidate with 100 Elo more loses every game."""
    worker = np.array([1, 2] * 6 + [FAULTY] * 4)
    wins, ones = rng.binomial(GAMES, expected_score(100) * (worker != FAULTY)), np.ones(len(worker))
    counts = np.column_stack((wins, 0 * ones, GAMES - wins))
    found = search(Items(0 * worker, 0 * worker, worker, np.arange(len(worker)), counts, ones, 2 * ones))
    return [(one.evidence.worker, one.rival) for one in found] == [(FAULTY, None)]


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the number of runs")
    scale = parser.parse_args(argv).scale
    if not scale > 0:
        parser.error(f"--scale is {scale}; it must be above 0")
    use_one_blas_thread()
    print(f"| Honest workers | Months | With an alarm | Highest evidence (alarm: {ALARM:.1f}) | Gates in doubt |")
    print("|---|--:|--:|--:|--:|")
    for case in HONEST:
        months = max(1, round(scale * case.months))
        alarms, highest, doubted = false_alarms(case, months)
        print(f"| {case.name} | {months} | {alarms} | {highest:.1f} | {doubted:.2%} |", flush=True)
    rng, runs = np.random.default_rng(99), max(1, round(scale * ROUT_RUNS))
    print(f"\n0 of 80 beside 240 games of two workers: found in {sum(finds_rout(rng) for _ in range(runs))} of {runs}")
    print("\n| One faulty worker among | Its error in Elo | Found | Its games until then (median) | Others accused |")
    print("|---|--:|--:|--:|--:|")
    for number, case in enumerate(FAULTS):
        rng = np.random.default_rng(100 + number)
        ends = [games_until_found(case, rng) for _ in range(max(1, round(scale * POWER_RUNS)))]
        games = [count for count, _ in ends if count is not None]
        median, wrong = f"{statistics.median(games):,.0f}" if games else "", sum(wrong for _, wrong in ends)
        print(f"| {case.name} | {case.fault_elo:,.0f} | {len(games)} of {len(ends)} | {median} | {wrong} |", flush=True)


if __name__ == "__main__":
    main()

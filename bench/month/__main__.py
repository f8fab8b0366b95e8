"""Plays whole months of the examples' loops with all safeguards on virtual time, and plants faults into copies of them.

    python -m bench.month                                       about five minutes
    python -m bench.month quick --months 100                    only quick months of 300 generations
    python -m bench.month --check                               the short run of CI, which fails on a broken promise

The state machine, controller, planners, ratings, verdict, problems and notices are the real ones. Workers and games are
simulated. Strength follows KataGo's published curve, with heavy-tailed scatter, and the settings change twice. In a
*full* month one item in 200 hangs. A *quick* month leaves out the queue, and so can be played often enough for a rate.
The runs are seeded, so the figures do not depend on the machine.
"""

from __future__ import annotations

import argparse
import copy
import json
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import product
from typing import Any, Final, NamedTuple

from bench.month import faults
from bench.month.full import FullMonth
from bench.month.month import DAY_MS, KNOBS, Month
from bench.month.quick import QuickMonth
from bench.month.truth import DAYS
from bench.scenarios import parse_with_scenario
from ringraft.state.records import ACTIVE

SCENARIOS: Final = {"quick": "--kinds quick --generations 300"}
KINDS: Final[Mapping[str, type[Month]]] = {"quick": QuickMonth, "full": FullMonth}
MONTHS: Final = {("quick", 300): 20, ("quick", 3000): 4, ("full", 300): 1, ("full", 3000): 0}
"""By kind and generations: how many months each example plays. A full one of 3,000 takes minutes."""
MESSAGES_MAX: Final = 2
FALLS_SHARE_MIN: Final = 0.75
"""Scatter hides about one fall in twenty, and the short run plants eight."""
LONGER_TRAINING_DAY, LONGER_PLAY_DAY = 11, 21
LAST_DAY: Final = 2 * DAYS
"""A loop that has not reached the curve's end by then is stuck."""
PLANTED: Final[Mapping[str, Mapping[int, Sequence[faults.Fault]]]] = {
    "quick": {
        1: [faults.typing_error],
        6: [faults.fall],
        8: [faults.plateau],
        14: [faults.fall, faults.larger_network],
        24: [faults.fall],
    },
    "full": {1: [faults.typing_error], 5: [faults.double_hang], 10: [faults.spent_budget], 14: [faults.fall]},
}
"""By kind, and by the day of the curve."""


class Played(NamedTuple):
    is_left_alone: bool
    """The loop reached the end of the month without a pause or a rollback."""
    messages: list[str]
    hangs: int
    caught: list[tuple[str, bool]]


def play(month: Month, planted: Mapping[int, Sequence[faults.Fault]]) -> Played:
    leader, knobs = month.leader, month.knobs
    caught: list[tuple[str, bool]] = []
    for day in range(1, DAYS + 1):
        month.run_until(lambda: month.day >= day or leader.now_ms >= LAST_DAY * DAY_MS)  # noqa: B023 - it runs at once
        if month.day < day or leader.loop.state != ACTIVE:
            break
        if day == LONGER_TRAINING_DAY:
            leader.set(params={knobs.training: 10 * leader.game.params[knobs.training]})
        if day == LONGER_PLAY_DAY:
            leader.set(params={knobs.selfplay: 2 * leader.game.params[knobs.selfplay]})
        for fault in planted.get(day, ()):
            caught += fault(copy.deepcopy(month)).items()
    is_left_alone = month.day >= DAYS and not leader.loop.stops and leader.loop.recovery is None
    return Played(is_left_alone, leader.messages, month.hangs, caught)


def summary(months: Sequence[Played]) -> dict[str, Any]:
    planted = Counter(name for month in months for name, _ in month.caught)
    caught = Counter(name for month in months for name, is_caught in month.caught if is_caught)
    return {
        "months": len(months),
        "left_alone": sum(month.is_left_alone for month in months),
        "most_messages": max(len(month.messages) for month in months),
        "messages": dict(Counter(title for month in months for title in month.messages)),
        "hangs": sum(month.hangs for month in months),
        "faults": {name: {"caught": caught[name], "planted": planted[name]} for name in sorted(planted)},
    }


def keeps_promises(found: Mapping[str, Any]) -> bool:
    """Whether a few months show no false alarm and miss no fault."""
    for name, count in found["faults"].items():
        share = FALLS_SHARE_MIN if name == faults.FOUND_BY.format(faults.AT_LAST) else 1
        if name not in faults.MEASURED_ONLY and count["caught"] < share * count["planted"]:
            return False
    return bool(found["left_alone"] == found["months"] and found["most_messages"] <= MESSAGES_MAX)


def text_of(found: Mapping[str, Any]) -> str:
    lines = [
        f"{found['example']}, {found['kind']} months of {found['generations']} generations",
        f"  no pause and no rollback: {found['left_alone']} of {found['months']} months, with {found['hangs']} hangs",
        f"  most messages in a month: {found['most_messages']}",
        *(f"    {count} in all: {title}" for title, count in found["messages"].items()),
        *(f"  caught {name}: {count['caught']} of {count['planted']}" for name, count in found["faults"].items()),
    ]
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--examples", nargs="+", choices=KNOBS, default=list(KNOBS))
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=list(KINDS))
    parser.add_argument("--generations", type=int, nargs="+", choices=(300, 3000), default=[300, 3000])
    parser.add_argument("--months", type=int, help=f"of each example; by default {MONTHS}")
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--healthy", action="store_true", help="plant no faults")
    parser.add_argument("--read-always", action="store_true", help="fit the ratings after every match, which is slow")
    parser.add_argument("--check", action="store_true", help="play one short month of each kind and example")
    parser.add_argument("--json", action="store_true")
    options = parse_with_scenario(parser, SCENARIOS, arguments)
    if options.check:
        options.generations, options.months = [300], 1
    all_played: list[Played] = []
    for kind, generations, example in product(options.kinds, options.generations, options.examples):
        seeds = range(options.first_seed, options.first_seed + (options.months or MONTHS[kind, generations]))
        months = (KINDS[kind](example, generations, seed, reads_always=options.read_always) for seed in seeds)
        if played := [play(month, {} if options.healthy else PLANTED[kind]) for month in months]:
            found = {"example": example, "kind": kind, "generations": generations, **summary(played)}
            print(json.dumps(found) if options.json else text_of(found), flush=True)
            all_played += played
    return int(options.check and not keeps_promises(summary(all_played)))


if __name__ == "__main__":
    sys.exit(main())

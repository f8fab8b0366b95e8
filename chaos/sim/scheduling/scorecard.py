"""The scheduler's scorecard: what users feel, over a fixed distribution of simulated worlds.

    python -m chaos.sim.scheduling.scorecard run new.jsonl 2000 2150      adds a row for each of these seeds
    python -m chaos.sim.scheduling.scorecard table chaos/sim/scheduling/recorded/0.11.0.jsonl new.jsonl

Seeds below 1000 are for tuning, and 2000 to 2149 for the result. A rule stays only if the scorecard is worse without
it, or a promise breaks. One world that comes out badly is no fault. ``scores.py`` explains the rows.
"""

from __future__ import annotations

import argparse
import gc
import json
import math
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean, stdev
from typing import Any, Final

from chaos.sim.scheduling.scores import METRICS, score
from chaos.sim.scheduling.typical import Scenario, draw_halves, draw_long, draw_typical
from chaos.sim.scheduling.worlds import draw_combined
from ringraft.node.gc import YOUNG, YOUNG_COLLECTIONS

Rows = Mapping[int, Mapping[str, Any]]
"""By seed."""
Z_95: Final = 1.96
WIDTH: Final = 26


def _combined(seed: int) -> Scenario:
    world = draw_combined(seed)
    feature = "quota" if world.quotas else "preemption" if world.preempt_margin else "plain"
    return Scenario(world, {}, feature, str(len(world.loops)))


WORLDS: Final = {"typical": draw_typical, "long": draw_long, "halves": draw_halves, "combined": _combined}


def load(path: Path) -> Rows:
    return {row["seed"]: row for row in map(json.loads, path.read_text().splitlines())}


def record(path: Path, seeds: range, worlds: str) -> None:
    """Append the rows that the file lacks."""
    gc.set_threshold(YOUNG, YOUNG_COLLECTIONS)
    recorded = load(path) if path.exists() else {}
    for seed in (seed for seed in seeds if seed not in recorded):
        scenario, started_s = WORLDS[worlds](seed), time.process_time()
        values = score(scenario, seed) | {"cpu_s": time.process_time() - started_s}
        rounded = {name: None if value is None else round(value, 3) for name, value in values.items()}
        with path.open("a") as file:
            print(json.dumps({"seed": seed, "fleet": scenario.fleet, "loops": scenario.loops, **rounded}), file=file)


def table(files: Mapping[str, Rows], seeds: Sequence[int]) -> Iterator[str]:
    """Yield the lines: each file's means, and its paired differences from the first with their 95% intervals."""
    yield f"{f'{len(seeds)} worlds':18}" + "".join(f"{name:>{WIDTH}}" for name in files)
    first, *others = files.values()
    for metric in (*METRICS, "cpu_s"):
        shown = [seed for seed in seeds if all(rows[seed][metric] is not None for rows in files.values())]
        if len(shown) < 2:
            continue
        cells = [f"{fmean(first[seed][metric] for seed in shown):.2f}"]
        for rows in others:
            differences = [rows[seed][metric] - first[seed][metric] for seed in shown]
            mean, interval = fmean(rows[seed][metric] for seed in shown), Z_95 * stdev(differences)
            cells.append(f"{mean:.2f} ({fmean(differences):+.2f} ± {interval / math.sqrt(len(shown)):.2f})")
        yield f"{f'{metric} ({len(shown)})':18}" + "".join(f"{cell:>{WIDTH}}" for cell in cells)


def print_tables(paths: Sequence[Path], label: str | None) -> None:
    files = {path.name.removesuffix(".jsonl"): load(path) for path in paths}
    first, *others = files.values()
    groups = defaultdict(list)
    for seed in (seed for seed in sorted(first) if all(seed in rows for rows in others)):
        groups[first[seed][label] if label else ""].append(seed)
    for group, seeds in sorted(groups.items()):
        print(group, *table(files, seeds), sep="\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    run = commands.add_parser("run", help="Play the seeds from FIRST to before END.")
    run.add_argument("file", type=Path)
    run.add_argument("first", type=int)
    run.add_argument("end", type=int)
    run.add_argument("--worlds", choices=WORLDS, default="typical")
    compare = commands.add_parser("table", help="Compare files on the seeds that all of them have.")
    compare.add_argument("files", type=Path, nargs="+")
    compare.add_argument("--by", choices=("fleet", "loops"))
    options = parser.parse_args()
    if options.command == "run":
        record(options.file, range(options.first, options.end), options.worlds)
    else:
        print_tables(options.files, options.by)


if __name__ == "__main__":
    main()

"""The share of an engine's own games that ringraft's trainings get. Each case takes about 4 minutes.

    python -m bench.engine large            a large network, whose games take 40 minutes, on steady machines
    python -m bench.engine small            a small one, whose games take 5 s
    python -m bench.engine interruptible    the large one, on machines that vanish after 12 hours on average
    python -m bench.engine slurm            the large one, in jobs that get SIGTERM after 4 hours
    python -m bench.engine variants         four games that share the 12 GPUs
    python -m bench.engine fifty            one run on 50 GPUs, for the lag
    python -m bench.engine one_gpu          the large network with its trainings and matches on one GPU; 20 minutes
    python -m bench.engine one_machine      the same on one machine of four GPUs; 7 minutes
    python -m bench.engine week             KataGo's real run for a week of virtual time; see bench/week.py

The engine is a mock that sleeps as a GPU computes (``stand_in.py``), many times as fast as it would. An endless
loop with default settings runs it as continuous self-play, or with --items as ordinary items. Each slot stands for one
card. Trainings run on a further worker, as they do under an engine's own scripts. In the last two cases they use the
same GPUs. The engine alone then loses only the trainings' time, and is never restarted.
It does not wait for its first model, so the loop has one setting that is no default: lead_games=0.

Only the mock is sped up. Every delay of ringraft counts at its full length, and report_s is at least 1 s, which is
10 minutes at a speed of 600. The one exception is the start of a machine's worker, which is sped up like the mock.
With --slower, those delays count for less, and the run takes longer.

The engine alone has the same lives of machines, writes its files as often, and plays no matches. It keeps every file
that is complete when its machine vanishes, and all finished games after SIGTERM. The mock's times follow from its
seed, so that part is computed and not slept. At the end every machine gets SIGTERM.

The share counts the games in the datasets, less those that left the window before any training had them. A run has
no matches before its first training, so a short one flatters. By default the runs play about six generations in all.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import math
import os
import random
import secrets
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

from rich.console import Console

from bench import stand_in, week
from bench.cluster import plan_nodes, run_command
from chaos.live.processes import NodeProcess
from chaos.machine import machine_line
from ringraft.client import Client

HOUR_S = 3600
POLL_S = 1.0
SPARE_WORKERS = 100
LAST_REPORTS_S = 30.0


@dataclass(frozen=True)
class Case:
    engine: str = "large"
    speed: float = 600
    report_s: float = 1
    """On the benchmark's clock. The mock writes a file as often."""
    workers: int = 4
    slots: int = 3
    games: int = 1
    life_s: float = math.inf
    """On the engine's clock."""
    vanishes: bool = False
    """Whether a life ends without a warning, after an exponentially distributed time."""
    has_trainer: bool = True
    """Whether trainings have a worker of their own."""
    seconds: float = 200

    def slower(self, factor: float) -> Case:
        return replace(self, speed=self.speed / factor, report_s=self.report_s * factor)


CASES = {
    "large": Case(report_s=2),
    "small": Case("small", speed=5, report_s=12, slots=1),
    "interruptible": Case(life_s=12 * HOUR_S, vanishes=True),
    "slurm": Case(life_s=4 * HOUR_S),
    "variants": Case(report_s=2, games=4),
    "fifty": Case(speed=120, report_s=5, workers=5, slots=10),
    "one_gpu": Case(workers=1, slots=1, has_trainer=False, seconds=1250),
    "one_machine": Case(workers=1, slots=4, has_trainer=False, seconds=420),
}


class Life(NamedTuple):
    """How long one GPU played, on the benchmark's clock."""

    seconds: float
    has_vanished: bool


def games_alone(engine: stand_in.Engine, lives: Sequence[Life], file_s: float) -> int:
    """Return the games that the engine keeps by itself."""
    total = 0
    for seed, life in enumerate(lives):
        until_s = life.seconds // file_s * file_s if life.has_vanished else life.seconds
        total += sum(1 for _ in itertools.takewhile(until_s.__ge__, stand_in.schedule(engine, math.inf, seed)))
    return total


def account(lines: Sequence[dict[str, Any]], card_s: float, end_s: float) -> dict[str, Any]:
    """Return what the journal says of the GPUs' time, starts and the lag. A program lasts until its last line."""
    last_s = {line["pid"]: min(end_s, line["at_s"]) for line in lines}
    match_s, selfplay_s = (
        sum(max(0.0, last_s[line["pid"]] - line["at_s"]) for line in lines if line["stage"] == stage)
        for stage in ("match", "selfplay")
    )
    trainings = [line for line in lines if line["stage"] == "train"]
    lags: dict[str, tuple[int, int]] = {}
    for training in trainings:
        for name, games, generation in training["window"]:
            lags.setdefault(name, (training["generation"] - 1 - generation, games))
    return {
        "match_share": match_s / card_s,
        "idle_share": 1 - (match_s + selfplay_s) / card_s,
        "games_written": sum(line["games"] for line in lines if line["stage"] == "file"),
        "starts": sum(line["stage"] == "selfplay" for line in lines),
        "trainings": len(trainings),
        "lag_mean": fmean(*zip(*lags.values(), strict=True)) if lags else None,
        "lag_max": max((lag for lag, _ in lags.values()), default=None),
    }


def write_game(directory: Path, name: str, case: Case, *, has_items: bool) -> Path:
    (game := directory / name).mkdir()
    shutil.copy(stand_in.__file__, game)
    placeholders = {
        "selfplay": ["{seed}", "{out}", *(("{model}", "{num_games}") if has_items else ("{models_dir}",))],
        "train": ["{out}", "{files_list}", "{model}"],
        "match": ["{num_games}", "{seed}", "{candidate}", "{opponent}"],
    }
    common = [str(directory / "journal"), case.engine, str(case.speed), str(case.report_s), name]
    stages: dict[str, dict[str, Any]] = {
        stage: {"command": [sys.executable, "-IS", "stand_in.py", stage, *common, *arguments]}
        for stage, arguments in placeholders.items()
    }
    stages["selfplay"]["parallel_games"] = stand_in.PARALLEL_GAMES
    stages["selfplay"] |= {"grace_s": 5} if has_items else {"continuous": True, "report_s": case.report_s}
    stages["match"]["grace_s"] = 0  # Otherwise a stopping worker lets it run on for hours of the engine's clock.
    (game / "game.yaml").write_text(json.dumps({"name": name, **stages}))
    return game


async def run_machines(
    first: NodeProcess, spares: Iterator[NodeProcess], case: Case, end_s: float, rng: random.Random
) -> list[Life]:
    """Replace a machine at the end of each life. The last one is left running."""
    worker, lives, start_s = first, list[Life](), 0.0
    while True:
        begun_s, life_s = time.monotonic() - start_s / case.speed, case.life_s / case.speed
        life_s = rng.expovariate(1 / life_s) if case.vanishes else life_s
        await asyncio.sleep(max(0.0, min(begun_s + life_s, end_s) - time.monotonic()))
        is_last = begun_s + life_s >= end_s
        lives.append(Life(time.monotonic() - begun_s, case.vanishes and not is_last))
        if is_last:
            return lives
        worker.signal(signal.SIGKILL if case.vanishes else signal.SIGTERM)
        worker, asked_s = next(spares), time.monotonic()
        await worker.start()
        await worker.ready()
        start_s = time.monotonic() - asked_s
        if time.monotonic() >= end_s:
            return lives


async def count_games(client: Client, names: Sequence[str]) -> dict[str, int]:
    """Return the games of each run that a training has had or is going to get, once the last reports are in."""
    deadline_s = time.monotonic() + LAST_REPORTS_S
    query = {"work_type": "selfplay", "state": "RUNNING"}
    while time.monotonic() < deadline_s and (await client.get("/work/items", params=query))["items"]:  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)
    datasets = {row["dataset"].partition("_")[0]: row["dataset"] for row in (await client.get("/datasets"))["items"]}
    games = dict.fromkeys(names, 0)
    for name, key in datasets.items():
        dataset = await client.get(f"/datasets/{key}")
        games[name] = dataset["games"] - (dataset["use"] or {}).get("unused_games", 0)
    return games


async def measure(directory: Path, case: Case, options: argparse.Namespace) -> dict[str, Any]:
    (secret := directory / "secret").touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    count = 1 + case.workers + (SPARE_WORKERS if case.life_s < math.inf else 0)
    cluster = plan_nodes(directory, 3, count, secret, {"worker.allow_code": "true", "worker.lease_s": "10"})
    trainer, *players = cluster.workers
    trainer.arguments += ("--set", 'worker.work_types=["training"]', "--set", f"worker.slots={case.games}")
    work_types = ["selfplay", "evaluation"]
    if not case.has_trainer:
        del cluster.nodes[trainer.node_id]
        work_types.append("training")
    for worker in players:
        worker.arguments += ("--set", f"worker.work_types={json.dumps(work_types)}")
        worker.arguments += ("--set", f"worker.slots={case.slots}")
    first, spares = players[: case.workers], players[case.workers :]
    for worker in spares:
        del cluster.nodes[worker.node_id]
    names = [f"engine{number}" for number in range(case.games)]
    async with cluster.running(), Client(cluster.urls, token=token, timeout_s=30) as client:
        cluster.nodes |= {worker.node_id: worker for worker in spares}
        await client.post("/work/types/selfplay/pause")
        for name in names:
            game = write_game(directory, name, case, has_items=options.items)
            await run_command("game", "add", str(game), "--addr", cluster.urls[0], "--token-file", str(secret))
            await client.post("/loop/start", {"board_type": name, "endless": True, "lead_games": 0})
        await client.post("/work/types/selfplay/resume")
        end_s, unused = time.monotonic() + options.seconds, iter(spares)
        rngs = [random.Random(f"{options.seed} {number}") for number in range(case.workers)]
        machines = (run_machines(one, unused, case, end_s, rng) for one, rng in zip(first, rngs, strict=True))
        lives = [life for own in await asyncio.gather(*machines) for life in own * case.slots]
        for worker in (*first, *spares):
            worker.signal(signal.SIGTERM)
        load, games = os.getloadavg()[1], await count_games(client, names)
        lines = [json.loads(line) for line in (directory / "journal").read_text().splitlines()]
    alone = games_alone(stand_in.ENGINES[case.engine].faster(case.speed), lives, case.report_s)
    card_s = sum(life.seconds for life in lives)
    figures = account(lines, card_s, end_s)
    if not case.has_trainer:
        training_share = figures["trainings"] * stand_in.ENGINES[case.engine].training_s / case.speed / card_s
        alone = round(alone * (1 - training_share))
        figures["idle_share"] -= training_share
    card_days = card_s * case.speed / (24 * HOUR_S)
    return figures | {
        "share": sum(games.values()) / alone,
        "games": sum(games.values()),
        "games_alone": alone,
        "shares_of_runs": [count / max(1, sum(games.values())) for count in games.values()],
        "card_days": card_days,
        "lives": len(lives),
        "restarts_per_card_day": None if options.items else max(0, figures["starts"] - len(lives)) / card_days,
        "load": load,
    }


def show(figures: dict[str, Any]) -> None:
    print(f"{machine_line()}, load {figures['load']:.1f}")
    print(f"{figures['card_days']:.2f} days of a GPU, {figures['lives']} lives, {figures['trainings']} trainings")
    print(f"{figures['share']:.1%} of the {figures['games_alone']:,} games that the engine keeps alone")
    print(f"{figures['match_share']:.1%} of the GPUs' time went to matches, and {figures['idle_share']:.1%} to nothing")
    print(f"{1 - figures['games'] / max(1, figures['games_written']):.1%} of the written games reach no training")
    if len(figures["shares_of_runs"]) > 1:
        print("the runs' shares of the games: " + ", ".join(f"{share:.1%}" for share in figures["shares_of_runs"]))
    if figures["restarts_per_card_day"] is not None:
        print(f"{figures['restarts_per_card_day']:.2f} restarts of the engine a GPU and day, besides new machines")
    if figures["lag_mean"] is not None:
        print(f"lag at a game's first training: {figures['lag_mean']:.2f} on average, at most {figures['lag_max']}")


def main() -> None:
    if sys.argv[1:2] == ["week"]:
        return week.main(sys.argv[2:])
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("case", choices=CASES)
    parser.add_argument("--seconds", type=float, help="how long the loops run; by default 200, or what the case needs")
    parser.add_argument("--slower", type=float, default=1, help="play the same games in so many times the seconds")
    parser.add_argument("--items", action="store_true", help="play ordinary items, and not continuously")
    parser.add_argument("--seed", type=int, default=0, help="for the lives of machines")
    parser.add_argument("--journal", help="keep what each program did and when in this file, as lines of JSON")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    options.seconds = options.seconds or CASES[options.case].seconds
    if not 10 <= options.seconds <= HOUR_S or not 1 <= options.slower <= CASES[options.case].speed:
        parser.error(f"--seconds must be from 10 to 3600, and --slower from 1 to {CASES[options.case].speed:g}")
    case = CASES[options.case].slower(options.slower)
    options.seconds *= options.slower
    if 2 * case.workers * options.seconds * case.speed / case.life_s > SPARE_WORKERS:
        parser.error(f"these lives may need more than {SPARE_WORKERS} machines; lower --seconds")
    with Console(stderr=True).status("sleeping"), tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        figures = asyncio.run(measure(Path(directory), case, options))
        if options.journal:
            shutil.copy(Path(directory, "journal"), options.journal)
    if options.json:
        print(json.dumps({"machine": machine_line(), **vars(options), "speed": case.speed, **figures}))
    else:
        show(figures)


if __name__ == "__main__":
    main()

"""A week of the KataGo example's real run on 20 GPUs that vanish, on virtual time. It takes about 2 minutes.

    python -m bench.engine week
    python -m bench.engine week --plain     a trainer without a limit or checkpoints, which shuffles in one process

The state machine, the controller and the scheduler are real, and read examples/katago/real.yaml. The programs are
models: self-play and matches follow ``stand_in``, and a training follows train.sh. Their speeds are assumptions, which
are the constants of this module. Any GPU may train. A lost machine is replaced by a new one, which has no files.

A game counts as trained on if the window of a completed training had it. The games that still wait for a training at
the end of the week count against the share.
"""

from __future__ import annotations

import argparse
import itertools
import json
import math
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any, Final

import msgpack

from bench import stand_in
from bench.month.leader import Leader
from ringraft import __version__
from ringraft.api.server.verbs import games_offer
from ringraft.scheduling.engines import Engine
from ringraft.state import commands as ops
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide.time import is_leased_as
from ringraft.state.training import generations
from ringraft.state.training.datasets import Window, fixed_window, games_of, last_window
from ringraft.state.training.results import PLAYED_BY
from ringraft.training.history.pace import engines_view, pace_view
from ringraft.worker.process.continuous import WARM_UP_FACTOR

HOUR_S: Final = 3600
STEP_S: Final = 120
REPORT_S: Final = 600
"""Ten times the real one, so that the week has fewer items. A training then waits longer for a GPU."""
ENGINE: Final = stand_in.ENGINES["large"]
ROWS_PER_GAME: Final = 60
BYTES_PER_ROW: Final = 285
"""Measured, like ``STATE_BYTES``."""
SAMPLES_PER_S: Final = 600
SHUFFLED_ROWS_PER_S: Final = 4200
"""Of one process: an hour for a full window."""
DOWNLOAD_BYTES_PER_S: Final = 200e6 / 8 / 1.5
STATE_BYTES: Final = 317_000_000
SETUP_S: Final = 600
"""From the loss of a machine until its replacement claims work."""
CAPABILITIES: Final = msgpack.packb({"cpus": 8, "gpus": [{"name": "RTX 4090", "vram_gb": 24}]})


@dataclass
class Playing:
    """An engine."""

    ends_s: Iterator[float]
    next_end_s: float
    warm_up_ms: int
    started_s: float
    games: int = 0
    reported_games: int = 0
    items: int = 1


@dataclass
class Attempt:
    work_id: str
    token: int
    work_type: str
    config: dict[str, Any]
    due_s: float
    playing: Playing | None = None
    saves_s: Sequence[float] = ()
    """When the epochs of a training end."""


@dataclass
class Machine:
    name: str
    ready_s: float
    vanishes_s: float
    attempt: Attempt | None = None
    fetched_rows: int = 0
    """The end of the last window that it has downloaded."""


class Week:
    def __init__(self, gpus: int, life_s: float, seed: int, *, is_plain: bool = False) -> None:
        self._leader = Leader("katago", "real.yaml")
        self._life_s, self._is_plain = life_s, is_plain
        self._rng, self._numbers = random.Random(seed), itertools.count()
        self._now_s = 0
        self._machines = [self._rent() for _ in range(gpus)]
        self._saved_epochs: dict[str, int] = {}
        self._trainings_s: list[float] = []
        """From the creation of each item to its model, with all its attempts."""
        self._lost_machines = self._lost_trainers = self._random_games = self._copied_trainings = 0

    def run(self, days: float) -> dict[str, Any]:
        leader = self._leader
        for now_s in range(0, round(days * 24 * HOUR_S), STEP_S):
            self._now_s, leader.now_ms = now_s, 1000 * now_s
            leader.do(ops.Tick())
            for place, machine in enumerate(self._machines):
                if machine.vanishes_s <= now_s:
                    self._lose(machine)
                    self._machines[place] = self._rent()
                elif machine.ready_s <= now_s:
                    self._work(machine)
            leader.keep_up()
            leader.control()
        return self._figures()

    def _rent(self) -> Machine:
        ready_s = self._now_s + SETUP_S
        machine = Machine(f"w{next(self._numbers)}", ready_s, ready_s + self._rng.expovariate(1 / self._life_s))
        self._register(machine, incarnation=1, is_up=True)
        return machine

    def _register(self, machine: Machine, *, incarnation: int, is_up: bool) -> None:
        name, offer = machine.name, games_offer(None, allow_code=True)
        node = ops.RegisterNode(name, incarnation, ("worker",), None, CAPABILITIES, (), __version__, offer, slots=1)
        self._leader.do(node)
        self._leader.do(ops.NodeStatus(name, incarnation, up=is_up))

    def _lose(self, machine: Machine) -> None:
        """This leader's leases never expire, so a new incarnation ends them."""
        self._register(machine, incarnation=2, is_up=False)
        self._lost_machines += 1
        if (attempt := machine.attempt) is not None and attempt.work_type == "training":
            self._lost_trainers += 1
            self._saved_epochs[attempt.work_id] += sum(save_s <= machine.vanishes_s for save_s in attempt.saves_s)

    def _work(self, machine: Machine) -> None:
        attempt = machine.attempt
        if attempt is not None and not self._is_held(attempt):
            machine.attempt = None
        elif attempt is not None and attempt.due_s <= self._now_s:
            machine.attempt = None
            if attempt.playing is None:
                self._complete(attempt)
            else:
                machine.attempt = self._report(machine, attempt, attempt.playing)
        if machine.attempt is None:
            for work_id, token in self._leader.claim(machine.name, 1):
                machine.attempt = self._start(machine, work_id, token)

    def _is_held(self, attempt: Attempt) -> bool:
        tables, work_id = self._leader.tables, attempt.work_id.lower()
        return is_leased_as(tables, work_id, attempt.token) or tables.copy_with(work_id, attempt.token) is not None

    def _start(self, machine: Machine, work_id: str, token: int, playing: Playing | None = None) -> Attempt:
        self._leader.do(ops.Start(work_id, token))
        new, now_s = self._leader.tables.items[work_id.lower()].spec.new, self._now_s
        attempt = Attempt(work_id, token, new.work_type, unpacked_map(new.config), now_s + REPORT_S, playing)
        if (window := fixed_window(new)) is not None:
            self._copied_trainings += self._leader.tables.copy_with(work_id.lower(), token) is not None
            *attempt.saves_s, attempt.due_s = self._plan_epochs(machine, work_id, window)
        elif new.work_type == "evaluation":
            attempt.due_s = now_s + max(stand_in.schedule(ENGINE, attempt.config["num_games"], token))
        elif playing is None:
            ends_s = (now_s + end_s for end_s in stand_in.schedule(ENGINE, math.inf, token))
            first_s = next(ends_s)
            attempt.playing = Playing(ends_s, first_s, round(1000 * (first_s - now_s)), now_s)
        return attempt

    def _plan_epochs(self, machine: Machine, work_id: str, window: Window) -> list[float]:
        """Return when each epoch that a training has left will end."""
        game, rows, end_rows = self._leader.game, window.totals.rows, window.span.end.rows
        last = last_window(self._leader.tables, self._leader.loop.key)
        old_rows = 0 if last is None else last.span.end.rows
        samples, epochs, processes = game.params["samples_per_row"] * min(rows, end_rows - old_rows), 1, 1
        if not self._is_plain:
            samples = min(samples, game.params["samples_max"])
            epochs = math.ceil(samples / game.params["epoch_samples"])
            processes = (game.stages["train"].requirements or {})["cpus"]
        saved = min(epochs - 1, self._saved_epochs.setdefault(work_id, 0))
        size_bytes = BYTES_PER_ROW * min(rows, end_rows - machine.fetched_rows) + STATE_BYTES * (2 if saved else 1)
        machine.fetched_rows = end_rows
        begun_s = self._now_s + size_bytes / DOWNLOAD_BYTES_PER_S + rows / SHUFFLED_ROWS_PER_S / processes
        epoch_s = ENGINE.start_s + samples / epochs / SAMPLES_PER_S
        return [begun_s + number * epoch_s for number in range(1, epochs - saved + 1)]

    def _report(self, machine: Machine, attempt: Attempt, playing: Playing) -> Attempt | None:
        """Ask what to do with an engine, and return the attempt that it fills next."""
        while playing.next_end_s <= self._now_s:
            playing.next_end_s, playing.games = next(playing.ends_s), playing.games + 1
        games, model = playing.games, attempt.config.get("model")
        question = Engine(games, games > 0, True, True, playing.warm_up_ms, 1)
        action, successor = self._leader.ask(attempt.work_id, attempt.token, question)
        if action == "keep":
            attempt.due_s += REPORT_S
            return attempt
        engine: dict[str, Any] = {"item": playing.items, "warm_up_ms": playing.warm_up_ms}
        playing.reported_games += games
        run_ms = 1000 * (self._now_s - playing.started_s)
        if playing.reported_games < attempt.config["num_games"] or run_ms < WARM_UP_FACTOR * playing.warm_up_ms:
            engine["warms_up"] = True
        else:
            engine["game_us"] = round(1000 * run_ms / playing.reported_games)
        if successor is None:
            engine["stopped"] = "the leader said so"
        counts = {"games": games, "rows": games * ROWS_PER_GAME}
        result = {**counts, "engine": engine, PLAYED_BY: [{"model": model, **counts}]}
        files = [{"name": "games", "sha256": f"{attempt.token:064x}"}] if games else []
        self._leader.do(ops.Complete(attempt.work_id, attempt.token, msgpack.packb(result), msgpack.packb(files)))
        if model is None:
            self._random_games += games
        playing.games, playing.items = 0, playing.items + 1
        return None if successor is None else self._start(machine, *successor, playing)

    def _complete(self, attempt: Attempt) -> None:
        leader, model, state = self._leader, attempt.token.to_bytes(32), None
        result: dict[str, Any] = {"model": model.hex()}
        if attempt.work_type == "training":
            state, item = ((model,), STATE_BYTES), leader.tables.items.get(attempt.work_id.lower())
            if item is not None and item.end is None:
                self._trainings_s.append((leader.wall_ms - item.spec.created_wall_ms) / 1000)
        else:
            wins = round(stand_in.WIN_SHARE * attempt.config["num_games"])
            result = {"wins": wins, "draws": 0, "losses": attempt.config["num_games"] - wins}
        leader.apply(ops.Complete(attempt.work_id, attempt.token, msgpack.packb(result), trainer_state=state))
        leader.control()

    def _figures(self) -> dict[str, Any]:
        tables, loop = self._leader.tables, self._leader.loop
        trained = reached = 0
        for number in generations.numbers(tables, loop.key):
            if (window := fixed_window(tables.generations[loop.key, number])) is not None:
                trained += window.span.end.games - max(reached, window.span.start.games)
                reached = window.span.end.games
        games = games_of(tables, loop.key).totals.games
        return {
            "games": games,
            "trained_share": trained / max(1, games),
            "missed_games": reached - trained,
            "random_games": self._random_games,
            "trainings_h": [round(took_s / HOUR_S, 2) for took_s in self._trainings_s],
            "lost_machines": self._lost_machines,
            "lost_trainers": self._lost_trainers,
            "copied_trainings": self._copied_trainings,
            "pace": pace_view(tables, loop),
            "engines": engines_view(tables.loop_usage[loop.loop_id]),
        }


def show(figures: dict[str, Any]) -> None:
    hours = figures["trainings_h"]
    print(f"{figures['games']:,} games, of which {figures['random_games']:,} without a model")
    print(f"{figures['trained_share']:.1%} were trained on, and {figures['missed_games']:,} left the window unused")
    print(f"{figures['lost_machines']} machines were lost, {figures['lost_trainers']} of them during a training")
    if len(hours) >= 3:
        thirds = (hours[len(hours) * part // 3 : len(hours) * (part + 1) // 3] for part in range(3))
        medians = ", ".join(f"{median(third):.1f} h" for third in thirds)
        print(f"{len(hours)} trainings; the median of each third: {medians}; the longest: {max(hours):.1f} h")
    if pace := figures["pace"]:
        print(f"the bottleneck is {pace['bottleneck']}, and the trainer keeps up with {pace['trainer_slots']} GPUs")


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=float, default=7)
    parser.add_argument("--gpus", type=int, default=20)
    parser.add_argument("--life-h", type=float, default=12, help="the mean life of a machine")
    parser.add_argument(
        "--plain", action="store_true", help="no samples_max, no checkpoints, and one shuffling process"
    )
    parser.add_argument("--seed", type=int, default=0, help="for the lives of machines")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(arguments)
    if min(options.days, options.gpus, options.life_h) <= 0:
        parser.error("--days, --gpus and --life-h must be above 0")
    figures = Week(options.gpus, options.life_h * HOUR_S, options.seed, is_plain=options.plain).run(options.days)
    if options.json:
        print(json.dumps({**vars(options), **figures}))
    else:
        show(figures)

"""A month in which every item goes through the queue. Its workers claim as real ones do, and some items hang.

An engine of continuous self-play reports only as often as an ordinary item ends, or a month would have 300,000 items.
Between its reports, its worker asks about it only while another item hangs.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

import msgpack

from bench.month.month import DAY_MS, SLOTS, WORKERS, Month
from ringraft.games.loop_settings import LoopSettings
from ringraft.scheduling.engines import Engine
from ringraft.state import commands as ops
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide.time import is_leased_as
from ringraft.state.records import ACTIVE
from ringraft.state.training.results import PLAYED_BY
from ringraft.worker.process.continuous import silence_limit_s

HANG_CHANCE: Final = 0.005
BY_SEED_SHARE: Final = 0.2
"""This share of the hangs repeats in each copy and attempt."""
TIME_SPREAD: Final = 0.15
"""The standard deviation of the logarithm of an item's time."""
TRAINING_SHARE: Final = 0.04
"""A training takes this share of a generation's time, until the settings change."""
PLAY_SHARE: Final = 0.55
"""Self-play at first takes this share of the slots' time, so that the generations take about a month in all."""
TICKS_PER_GENERATION: Final = 8
"""While an item hangs, the leader looks this often. Otherwise it looks when something has ended."""
FIRST_REPORT_MS: Final = 2_400_000
"""Until the first model, an engine reports this often. The leader could not know yet that longer items are usual."""


@dataclass(frozen=True, slots=True)
class Playing:
    """The engine of an attempt."""

    items: int
    model: str | None
    """The one with which it began this item's games."""
    since_ms: int
    game_ms: float
    fails_ms: float | None
    """When the worker gives up on it, if it hangs."""


@dataclass(frozen=True, slots=True)
class Attempt:
    work_id: str
    token: int
    worker: str
    work_type: str
    config: Mapping[str, Any]
    state: str | None
    """The trainer's state when it began."""
    end_ms: float
    """For an engine's item, when it is due."""
    playing: Playing | None = None


class FullMonth(Month):
    def __init__(self, example: str, generations: int, seed: int, *, reads_always: bool = False) -> None:
        super().__init__(example, generations, seed, reads_always=reads_always)
        self.attempts: dict[int, Attempt] = {}
        """The running ones, by their tokens."""
        self.hanging_type = ""
        """The next item of this work type hangs by its seed."""
        self.hanging_ids: set[str] = set()

    def run_until(self, is_reached: Callable[[], bool]) -> None:
        tick_ms = self.generation_ms // TICKS_PER_GENERATION
        leader = self.leader
        while not is_reached():
            has_hang = any(attempt.end_ms == math.inf for attempt in self.attempts.values())
            self._claim()
            if not self.attempts and leader.loop.state != ACTIVE:
                break
            first = min(self.attempts.values(), key=lambda attempt: attempt.end_ms, default=None)
            end_ms = math.inf if first is None else first.end_ms
            if first is not None and end_ms <= leader.now_ms + (tick_ms if has_hang else DAY_MS):
                leader.now_ms = int(end_ms)
                if first.playing is None:
                    self._complete(first)
                else:
                    self._report(first, first.playing)
            else:
                leader.now_ms += tick_ms
                leader.do(ops.Tick())
                for attempt in list(self.attempts.values()):
                    if attempt.playing is not None and self._is_held(attempt):
                        self._report(attempt, attempt.playing)
                self._claim()
                self._look()
            self.attempts = {token: one for token, one in self.attempts.items() if self._is_held(one)}
        leader.notify()

    def _is_held(self, attempt: Attempt) -> bool:
        tables, work_id = self.leader.tables, attempt.work_id.lower()
        return is_leased_as(tables, work_id, attempt.token) or tables.copy_with(work_id, attempt.token) is not None

    def _look(self) -> None:
        self.leader.keep_up()
        self.leader.control()
        self.leader.notify()

    def _claim(self) -> None:
        busy = Counter(attempt.worker for attempt in self.attempts.values())
        for worker in sorted(WORKERS, key=busy.__getitem__):
            # The leader may grant one item at a time, if it could be an engine's.
            while busy[worker] < SLOTS and (granted := self.leader.claim(worker, SLOTS - busy[worker])):
                busy[worker] += len(granted)
                for work_id, token in granted:
                    self.attempts[token] = self._start(work_id, token, worker)

    def _start(self, work_id: str, token: int, worker: str, before: Attempt | None = None) -> Attempt:
        """``before`` is the attempt whose engine this one takes over."""
        leader, rng = self.leader, self.truth.rng
        leader.do(ops.Start(work_id, token))
        new = leader.tables.items[work_id.lower()].spec.new
        config = unpacked_map(new.config)
        if new.work_type == self.hanging_type:
            self.hanging_type = ""
            self.hanging_ids.add(work_id)
        by_seed = random.Random(f"{self.name} {work_id}").random() < HANG_CHANCE * BY_SEED_SHARE
        took_ms = self._usual_ms(new.work_type, config) * rng.lognormvariate(0, TIME_SPREAD)
        hangs = by_seed or work_id in self.hanging_ids or rng.random() < HANG_CHANCE * (1 - BY_SEED_SHARE)
        self.hangs += hangs
        dataset = leader.tables.datasets.get(leader.loop.key)
        state = dataset.state[0].hex() if dataset is not None and dataset.state else None
        attempt = Attempt(work_id, token, worker, new.work_type, config, state, leader.now_ms + took_ms)
        if new.work_type != "selfplay" or not leader.game.is_continuous:
            return replace(attempt, end_ms=math.inf) if hangs else attempt
        items, fails_ms = (before.playing.items, before.playing.fails_ms) if before and before.playing else (0, None)
        if hangs and fails_ms is None:
            fails_ms = leader.now_ms + 1000 * silence_limit_s(None if before is None else took_ms / 1000)
        model, game_ms = (before or attempt).config.get("model"), took_ms / config["num_games"]
        end_ms = leader.now_ms + (took_ms if leader.newest else min(took_ms, FIRST_REPORT_MS))
        return replace(attempt, end_ms=end_ms, playing=Playing(items + 1, model, leader.now_ms, game_ms, fails_ms))

    def _usual_ms(self, work_type: str, config: Mapping[str, Any]) -> float:
        defaults = self.leader.game.params
        params = {**defaults, **config.get("params", {})}
        generation_ms = self.generation_ms
        if work_type == "training":
            return float(TRAINING_SHARE * generation_ms * params[self.knobs.training] / defaults[self.knobs.training])
        games = LoopSettings.of(self.leader.game.loop or {}).num_games
        game_ms = PLAY_SHARE * generation_ms * len(WORKERS) * SLOTS / games
        if work_type == "selfplay":
            game_ms *= params[self.knobs.selfplay] / defaults[self.knobs.selfplay]
        return float(game_ms * config["num_games"])

    def _report(self, attempt: Attempt, playing: Playing) -> None:
        """Ask what to do with an engine. One that hangs has no games, but still follows the models and is stopped."""
        leader = self.leader
        del self.attempts[attempt.token]
        if playing.fails_ms is not None and playing.fails_ms <= leader.now_ms:
            leader.do(ops.Fail(attempt.work_id, attempt.token, "selfplay has announced no games"))
            self._look()
            return
        games = round((leader.now_ms - playing.since_ms) / playing.game_ms) if playing.fails_ms is None else 0
        is_over = leader.now_ms >= int(attempt.end_ms)
        engine = Engine(games, is_over and games > 0, True, True, FIRST_REPORT_MS, SLOTS)
        action, successor = leader.ask(attempt.work_id, attempt.token, engine)
        if action == "keep":
            end_ms = leader.now_ms + FIRST_REPORT_MS if is_over else attempt.end_ms
            self.attempts[attempt.token] = replace(attempt, end_ms=end_ms)
            return
        if successor is not None:
            following = self._start(*successor, attempt.worker, attempt)
            self.attempts[following.token] = following
        about = {"item": playing.items, **({} if successor else {"stopped": "the leader said so"})}
        result: dict[str, Any] = {"games": games, "engine": about}
        files = [{"name": "games", "sha256": f"{attempt.token:064x}"}] if games else []
        if games:
            result[PLAYED_BY] = [{"model": playing.model, "games": games}]
        leader.do(ops.Complete(attempt.work_id, attempt.token, msgpack.packb(result), msgpack.packb(files)))

    def _complete(self, attempt: Attempt) -> None:
        leader, config = self.leader, attempt.config
        del self.attempts[attempt.token]
        state = None
        result: dict[str, Any]
        if attempt.work_type == "selfplay":
            result = {"games": config["num_games"], "sha256": f"{attempt.token:064x}"}
        elif attempt.work_type == "training":
            model = self.truth.train(attempt.state, self.loss_elo(config.get("params", {})))
            result, state = {"model": model}, ((bytes.fromhex(model),), 1)
        else:
            result = self._play_match(config)
        item = leader.tables.items.get(attempt.work_id.lower())
        is_first = item is not None and item.end is None
        leader.apply(ops.Complete(attempt.work_id, attempt.token, msgpack.packb(result), trainer_state=state))
        if attempt.work_type == "evaluation" and is_first:
            leader.rate(leader.machine.item(attempt.work_id))
            leader.control()
            if self._read_if_due():
                self._look()
        if attempt.work_type == "training":
            self._look()
        elif leader.tables.copies:
            leader.keep_up()

"""A month whose self-play, trainings and gates do not go through the queue, which takes most of a full month's time.

Each generation is written to the state, and the planner's games are played at once. So nothing hangs. All that follows
from the ratings is as in a full month.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import msgpack

from bench.month.leader import NOTIFY
from bench.month.month import WORKERS, Month
from ringraft.state import commands as ops
from ringraft.state.model import NewItem, Origin, Purpose, Rejected
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decision import EntryContext
from ringraft.state.records import ACTIVE, GenerationRecord, LineageRecord
from ringraft.state.training import generations
from ringraft.state.training.decide.promotion import promote_in
from ringraft.state.training.loops import game_version
from ringraft.state.training.milestones import with_milestone
from ringraft.training.controller import inputs
from ringraft.training.history.loops import settings_of
from ringraft.training.planners import gauntlet
from ringraft.training.planners.steps import FinishedItem


class QuickMonth(Month):
    def run_until(self, is_reached: Callable[[], bool]) -> None:
        leader = self.leader
        while not is_reached() and leader.loop.state == ACTIVE:
            leader.now_ms += self.generation_ms
            self._judge(self._train())
            if self._read_if_due():
                self._play_checks()
                self._notify()

    def _train(self) -> str:
        leader, tables, key = self.leader, self.leader.tables, self.leader.loop.key
        parent = generations.generation(tables, key, generations.head(tables, key))
        loss_elo = self.loss_elo(settings_of(leader.loop).params or {})
        model = bytes.fromhex(self.truth.train(None if parent is None else parent.model.hex(), loss_elo))
        ancestry, number = generations.ancestry_of(tables, key), leader.newest + 1
        generation = GenerationRecord(key, number, model, leader.wall_ms, has_state=True, state=(model,))
        work_id, version = f"{leader.loop.loop_id}.g{number}.train", game_version(tables, leader.loop)
        generation = replace(generation, work_id=work_id, game_version=version)
        leader.write(
            {
                ("generation", (key, number)): replace(generation, parent=0 if parent is None else parent.number),
                ("ancestry", key): replace(
                    ancestry, newest=number, states=number, kept=(*ancestry.kept, (number, number))
                ),
                ("lineage", key): LineageRecord(key, (model,), (), leader.wall_ms),
            }
        )
        return model.hex()

    def _judge(self, model: str) -> None:
        """Run a model's gate, and the rating games that follow it."""
        leader, tables, loop = self.leader, self.leader.tables, self.leader.loop
        assert loop.order is not None
        standing = inputs.with_strength(inputs.read_models(tables, loop.key), tables, loop)
        standing = replace(standing, has_gate=leader.game.gate)
        config = unpacked_map(loop.order.gate) | {"candidate": model, "played": loop.order.train.games}
        step = gauntlet.plan(f"g{leader.newest}", config, {}, standing)
        while step.then is not None:
            done = {item["work_id"]: self._finish(item, Purpose.GATE) for item in step.spawn}
            step = gauntlet.plan(step.then["work_id"], step.then["config"], done, standing)
        if "promote" in step.result:
            at = EntryContext(tables.index, leader.now_ms, leader.wall_ms, tables.epoch)
            promotion = promote_in(tables, loop.key, bytes.fromhex(model), "", at)
            assert not isinstance(promotion, Rejected)
            leader.write(promotion.records)
        origin = Origin(loop.loop_id, 0, Purpose.RATING)
        added = [
            NewItem("evaluation", msgpack.packb(item["config"]), item["work_id"], origin=origin) for item in step.spawn
        ]
        if (ancestry := with_milestone(tables, generations.ancestry_of(tables, loop.key), added)) is not None:
            leader.write({("ancestry", loop.key): ancestry})
        for item in step.spawn:
            self._finish(item, Purpose.RATING)

    def _finish(self, item: Mapping[str, Any], purpose: Purpose) -> FinishedItem:
        result = self._play_match(item["config"])
        finished: Any = {**item, "state": "COMPLETED", "result": result, "origin": {"purpose": purpose}}
        self.leader.rate(finished)
        return FinishedItem("COMPLETED", result, config=item["config"])

    def _play_checks(self) -> None:
        """These matches are the controller's, so they go through the queue. It wants a second worker for a rout."""
        while sum(self._play_item(worker) for worker in WORKERS):
            self.leader.control()

    def _play_item(self, worker: str) -> bool:
        leader = self.leader
        granted = leader.do(ops.Claim(worker, ("evaluation",), 1, None, None))
        for work_id, token in zip(granted["claimed"], granted["tokens"], strict=True):
            result = self._play_match(unpacked_map(leader.tables.items[work_id].spec.new.config))
            leader.do(ops.Complete(work_id, token, msgpack.packb(result)))
            leader.rate(leader.machine.item(work_id))
        return bool(granted["claimed"])

    def _notify(self) -> None:
        """Look twice, so that a problem can have lasted, or have been gone for long enough to be told again."""
        leader = self.leader
        leader.notify()
        leader.now_ms += round(1000 * NOTIFY.clear_s)
        leader.notify()

"""Records what a loop's items have done: their time, their games, the history of models, and failures in a row.

It counts, and ends a loop after its last step. The controller decides what the failures mean.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import msgpack

from ringraft.bounds import COUNT_MAX
from ringraft.payloads.plans import PlanResult
from ringraft.responses.ratings import Interval, MatchPoints
from ringraft.responses.training import LoopGeneration
from ringraft.state.model import ASSIGNED, COMPLETED, OPTIONAL_MATCHES, RUNNING, Done, Purpose, WorkState
from ringraft.state.payloads import unpacked, unpacked_map
from ringraft.state.queue.decision import Change, Decision, EntryContext, PendingEvent
from ringraft.state.queue.records import Item
from ringraft.state.training import engine_stops, failed_items, generations, loops
from ringraft.state.training.campaign_workers import fails_alone
from ringraft.state.training.continuous import CONTINUOUS_SINCE, is_continuous
from ringraft.state.training.datasets import TOTAL_MAX, games_of, span_of
from ringraft.state.training.decide import league
from ringraft.state.training.decide.loop import STAGES, WHY_CHARS_MAX, LoopChanges
from ringraft.state.training.decide.promotion import GAMES
from ringraft.state.training.history_entries import POINTS_SINCE, GateMatch, enter_gate, new_entry
from ringraft.state.training.league import has_failed_against_member
from ringraft.state.training.match_counts import COUNTS, MATCH_DETAILS_SINCE
from ringraft.state.training.records import CANCELLED, DONE, FAILED, EngineUsage, Failures, LeagueRecord, TrainingTables
from ringraft.state.training.results import games_played, trained_model, wants_more_games

HISTORY_MAX = 100
"""The newest generations that an endless loop lists."""
MEMBER_ERROR_CHARS_MAX = 200
WITHOUT_MODEL_SINCE = 11
NO_MODEL = "it completed without a model: write exactly one artifact, or name the model in the result"

LOST_OUTCOMES = ("expired", "released", "superseded")
ATTEMPTS_KEPT = 32
PLAY_MARKS_SINCE = 13
PLAY_MARKS_KEPT = 3


def by_loop(tables: TrainingTables, changes: list[Change], _: Sequence[PendingEvent]) -> list[list[Change]]:
    """The changes of each loop's items."""
    found: dict[str, list[Change]] = {}
    for change in changes if tables.version >= loops.LOOPS_SINCE else ():
        if loop_id := loops.loop_id_of(tables, change[1]):
            found.setdefault(loop_id, []).append(change)
    return [*found.values()]


class LoopHook(LoopChanges):
    """Collects what follows from the changes to one loop's items."""

    @classmethod
    def follow(cls, tables: TrainingTables, changes: Sequence[Change], at: EntryContext) -> Decision | None:
        items = [new for _, new in changes]
        # A step that ends now was still unfinished if an earlier version began its loop.
        loop = cls.of(tables, at, loops.loop_id_of(tables, items[0]), [old or new for old, new in changes])
        if loop is None:
            return None
        for old, new in changes:
            if old is not None and old.is_leased and (not new.is_leased or new.holders()[0] not in old.holders()):
                loop.count_time(old)
                loop.count_attempt(old, new)
                loop.count_failure(old, new)
                loop.count_engine(old, new)
            if old is not None and not old.is_leased and new.is_leased:
                loop.take_back_time(old, new)
            if new.end is None and (old is None or old.end is not None):
                loop.began(new)
            if old is not None and old.state is ASSIGNED and new.state in (RUNNING, COMPLETED):
                loop.started(new)
        for old, new in changes:
            if old is not None and old.end is None and new.end is not None:
                loop.ended(new)
        if loop.record.is_held:
            loop.hold(items)
        return loop.decision(Done({}))

    def count_time(self, leased: Item) -> None:
        """Count an attempt until its report. That is more than its time in a slot, which is free during the upload."""
        grant = leased.grant
        if grant is not None and grant.started_log_ms is not None:
            self._add_time(leased, self._at.log_ms - grant.started_log_ms)

    def take_back_time(self, pending: Item, leased: Item) -> None:
        """A reclaimed attempt was counted until its lease expired, and will be counted again from its start."""
        old, new = pending.grant, leased.grant
        if old is not None and new is not None and old.token == new.token and old.started_log_ms is not None:
            self._add_time(leased, old.started_log_ms - old.expires_log_ms)
            if self._usage.engines is not None and is_continuous(self._tables, leased):
                self._usage = replace(self._usage, engines=engine_stops.take_back_loss(self._usage.engines))
            attempts_ms = self._attempts_ms(leased)
            if lost := [place for place, time_ms in enumerate(attempts_ms) if time_ms < 0]:
                self._set_attempts(leased, attempts_ms[: lost[-1]] + attempts_ms[lost[-1] + 1 :])

    def count_attempt(self, leased: Item, after: Item) -> None:
        """Note an attempt that has completed, or whose work is lost because its worker has gone."""
        grant = leased.grant
        if self._tables.version < CONTINUOUS_SINCE or grant is None or grant.started_log_ms is None:
            return
        outcome = next((entry.outcome for entry in after.history if entry.token == grant.token), "")
        is_lost = outcome in LOST_OUTCOMES and after.checkpoint is None
        if leased.spec.new.work_type in STAGES and (is_lost or after.state is COMPLETED):
            time_ms = max(1, self._at.log_ms - grant.started_log_ms)
            self._set_attempts(leased, (*self._attempts_ms(leased), -time_ms if is_lost else time_ms))

    def count_failure(self, leased: Item, after: Item) -> None:
        counts = failed_items.with_attempt(self._tables, self.record, self._usage.failed_items, leased, after)
        self._usage = replace(self._usage, failed_items=counts)

    def count_engine(self, leased: Item, after: Item) -> None:
        if self._tables.version >= engine_stops.ENGINE_STOPS_SINCE and is_continuous(self._tables, leased):
            engines = engine_stops.count_attempt(self._usage.engines or EngineUsage(), leased, after, self._at.wall_ms)
            self._usage = replace(self._usage, engines=engines)

    def _attempts_ms(self, item: Item) -> tuple[int, ...]:
        return dict(zip(STAGES, self._usage.attempts_ms, strict=False)).get(item.spec.new.work_type, ())

    def _set_attempts(self, item: Item, attempts_ms: tuple[int, ...]) -> None:
        by_stage = list(self._usage.attempts_ms or ((),) * len(STAGES))
        by_stage[STAGES.index(item.spec.new.work_type)] = attempts_ms[-ATTEMPTS_KEPT:]
        self._usage = replace(self._usage, attempts_ms=tuple(by_stage))

    def _add_time(self, item: Item, time_ms: int) -> None:
        if (work_type := item.spec.new.work_type) in STAGES:
            busy_ms = list(self._usage.busy_ms)
            busy_ms[STAGES.index(work_type)] += time_ms
            self._usage = replace(self._usage, busy_ms=tuple(max(0, min(TOTAL_MAX, each)) for each in busy_ms))

    def began(self, item: Item) -> None:
        """Follow a new step. A user may also retry the step that ended the loop."""
        if not self.record.is_endless and loops.is_step(self._tables, item):
            self.record = replace(self.record, step=item.spec.id)
            if self.record.has_ended:
                self._revive()

    def started(self, item: Item) -> None:
        """A back-off is over once the work that could not start has started, with the game's current code."""
        back_off = self.record.back_off
        if back_off is None or self.record.is_backing_off or loops.purpose_of(item) is not back_off.cause.purpose:
            return
        if loops.version_of(item) == loops.game_version(self._tables, self.record):
            self.record = replace(self.record, back_off=None)

    def ended(self, item: Item) -> None:
        assert item.end is not None
        new, record = item.spec.new, self.record
        result = unpacked_map(item.end.result)
        if new.work_type == GAMES and item.state is COMPLETED:
            games = min(COUNT_MAX, games_played(result, unpacked(new.config)))
            self._usage = replace(self._usage, games=min(TOTAL_MAX, self._usage.games + games))
        if record.has_ended:
            return
        self._count_end(item, result)

    def _count_end(self, item: Item, result: dict[str, Any]) -> None:
        assert item.end is not None
        purpose, recorded = loops.purpose_of(item), self._league_record()
        if recorded is not None and item.state is COMPLETED:
            self._count_for_league(recorded, item, result)
        if purpose is Purpose.STEP:
            if not self.record.is_endless and loops.is_step(self._tables, item):
                self._step_ended(item, result)
            elif self.record.is_endless and item.end.then is None:
                self._gate_ended(item, result)
        elif purpose is None or item.state is WorkState.CANCELLED:
            return
        elif loops.could_not_start(item):
            if purpose not in OPTIONAL_MATCHES:
                failed_starts = self._one_more(self.record.failed_starts, purpose, item, item.error or "")
                self.record = replace(self.record, failed_starts=failed_starts)
                if purpose is Purpose.TRAIN:
                    self.record = replace(self.record, avoided=failed_starts.node_id)
        elif recorded is not None and has_failed_against_member(self._tables, item):
            failure = self._one_more(None, purpose, item, (item.error or "")[:MEMBER_ERROR_CHARS_MAX])
            self.records["league", recorded.loop_id] = league.with_failure(recorded, item, failure)
            if purpose is Purpose.TRAIN:
                self.record = replace(self.record, avoided=failure.node_id)
        elif purpose is Purpose.PLAY:
            self._played(item)
        elif purpose is Purpose.TRAIN:
            self._trained(item, result)
        elif purpose in OPTIONAL_MATCHES and item.state is COMPLETED:
            self._rated(item, result)

    def _count_for_league(self, recorded: LeagueRecord, item: Item, result: dict[str, Any]) -> None:
        if recorded.faults:
            recorded = league.with_completion(recorded, item)
            self.records["league", recorded.loop_id] = recorded
        if loops.purpose_of(item) in (Purpose.PLAY, Purpose.TRAIN):
            counted = league.with_training_games(self._tables, recorded, item, result)
            if counted is not recorded:
                self.records["league", recorded.loop_id] = counted

    def _rated(self, match: Item, result: dict[str, Any]) -> None:
        if (recorded := self._league_record()) is not None:
            self.records["league", recorded.loop_id] = league.with_match(self._tables, recorded, match, result)

    def _step_ended(self, step: Item, result: dict[str, Any]) -> None:
        assert step.end is not None
        if result:
            if result.get("generation", 0) != unpacked_map(step.spec.new.config).get("generation", 0):
                self.record = replace(self.record, failed_tries=None, avoided="")
            self.record = replace(self.record, report=step.end.result or b"")
        if step.spec.id != self.record.step:
            return
        if step.state is WorkState.CANCELLED:
            self.end(CANCELLED, step.error or "")
        elif (report := PlanResult.of(result)).state == "done":
            self.end(DONE)
        else:
            self.record = replace(self.record, step_config=step.spec.new.config)
            why = _text(report.why) or step.error or "a step ended without a result"
            self.end(FAILED, why, _text(report.failed_item) or step.spec.work_id, _text(report.failed_error))

    def _played(self, item: Item) -> None:
        """Count the failures of a campaign's self-play, except those of a machine that fails alone."""
        campaign = item.spec.campaign
        if campaign is None:
            return
        if item.state is COMPLETED:
            if self.record.failed_plays is not None:
                self.record = replace(self.record, failed_plays=None)
            return
        nodes = {node_id for node_id, _, _ in item.spec.retries.failures} if item.spec.retries else set()
        if len(nodes) != 1 or not fails_alone(self._tables, self._tables.campaigns[campaign.name], min(nodes)):
            failed_plays = self._one_more(self.record.failed_plays, Purpose.PLAY, item, item.error or "")
            self.record = replace(self.record, failed_plays=failed_plays)

    def _trained(self, item: Item, result: dict[str, Any]) -> None:
        end = item.end
        assert end is not None
        model = trained_model(result, unpacked(end.artifacts))
        if model is not None:
            self.record = replace(self.record, without_model=None)
        elif wants_more_games(result) and self._tables.version >= WITHOUT_MODEL_SINCE:
            without_model = self._one_more(self.record.without_model, Purpose.TRAIN, item, "")
            self.record = replace(self.record, without_model=without_model)
        record = self.record
        if model is not None and not record.is_endless:
            return  # The next step enters it in the history.
        number = max(record.trained + 1, generations.newest(self._tables, record.key))
        if model is not None and end.then == loops.gate_id(record, number):
            losses = [_number(result, "policy_loss"), _number(result, "value_loss")]
            seen = max(record.trained_games, self._usage.games - self._games_after_window(item))
            games, positions = seen - record.trained_games, _number(result, "positions")
            entry = new_entry(number - 1, number, model.hex(), games=games, positions=positions, losses=losses)
            self._report(history=[*self._history(), entry][-HISTORY_MAX:])
            self.record = replace(self.record, trained=number, trained_games=seen, gates=record.gates + 1)
            if self._tables.version >= PLAY_MARKS_SINCE:
                marks = (*self._usage.play_marks, (self._usage.games, self._usage.busy_ms[STAGES.index(GAMES)]))
                self._usage = replace(self._usage, play_marks=marks[-PLAY_MARKS_KEPT:])
        elif not wants_more_games(result):
            self.record = replace(record, avoided=item.grant.node_id.lower() if item.grant else "")
            self._count_try(Purpose.TRAIN, item, item.error or NO_MODEL)

    def _games_after_window(self, training: Item) -> int:
        """The games that arrived too late for this training. They count for the next generation."""
        span, dataset = span_of(training.spec.new), games_of(self._tables, self.record.key)
        if self._tables.version < generations.GENERATIONS_SINCE or span is None or span.born != dataset.born:
            return 0
        return dataset.totals.games - span.end.games

    def _gate_ended(self, item: Item, result: dict[str, Any]) -> None:
        number, history = loops.generation_of(self._tables, item), self._history()
        entry = next((one for one in history if one["number"] == number and one["promoted"] is None), None)
        if entry is None:
            return
        matches = result.get("opponents")
        match = matches[0] if isinstance(matches, list) and matches and isinstance(matches[0], dict) else {}
        is_promoted = "promote" in result
        best = self._tables.configs.get(self.record.key)
        against, played = None, None
        if _text(match.get("opponent")) not in ("", entry["model"]) and _number(match, "games"):
            against, played = _text(match.get("opponent")), self._read_match(match)
        elif not is_promoted and best is not None and best.model.hex() == entry["model"]:
            against = entry["model"]
        enter_gate(entry, against, played, errors=_number(result, "errors"), is_promoted=is_promoted)
        self._report(history=history, warning=_text(result.get("warning")) or None)
        self.record = replace(self.record, gates=max(0, self.record.gates - 1))
        self.emit("LOOP_GENERATION", generation=number, model=entry["model"], promoted=entry["promoted"])
        if (report := PlanResult.of(result)).state == "done":
            self.record = replace(self.record, failures=0, failed_tries=None, has_opening=False, avoided="")
        elif item.state is not WorkState.CANCELLED:
            self._count_try(Purpose.GATE, item, _text(report.why) or item.error or "", _text(report.failed_item))

    def _read_match(self, match: dict[str, Any]) -> GateMatch:
        """``match`` is from a gauntlet's result, which a worker may have written."""
        record = None
        if self._tables.version >= MATCH_DETAILS_SINCE:
            record = [int(max(0, _number(match, name) or 0)) for name in COUNTS]
        return GateMatch(
            score=_number(match.get("score"), "value"),
            elo=_number(match.get("elo"), "value") or 0,
            elo_low=_number(match.get("elo"), "low") or 0,
            elo_high=_number(match.get("elo"), "high") or 0,
            record=record,
            is_undecided=match.get("decision") == "undecided",
            points=_points(match.get("points")) if self._tables.version >= POINTS_SINCE else None,
        )

    def _history(self) -> list[LoopGeneration]:
        return list(unpacked_map(self.record.report).get("history", ()))

    def _report(self, **fields: Any) -> None:
        self.record = replace(self.record, report=msgpack.packb(unpacked_map(self.record.report) | fields))

    def _count_try(self, purpose: Purpose, item: Item, error: str, work_id: str = "") -> None:
        """Count a try that gave no model that can play. ``work_id`` names the cause, if that is another item."""
        failed_tries = self._one_more(self.record.failed_tries, purpose, item, error)
        self.record = replace(self.record, failed_tries=replace(failed_tries, work_id=work_id or item.spec.work_id))

    def _one_more(self, earlier: Failures | None, purpose: Purpose, item: Item, error: str) -> Failures:
        count = 1 if earlier is None else earlier.count + 1
        failures = Failures(count, purpose, item.spec.work_id, error[:WHY_CHARS_MAX])
        if item.grant is None:
            return failures
        log_ms = self._at.log_ms
        return replace(
            failures,
            node_id=item.grant.node_id.lower(),
            game_version=loops.version_of(item),
            log_ms=log_ms,
            run_ms=log_ms - (item.grant.started_log_ms or log_ms),
        )


def _text(value: object) -> str:
    return value[:WHY_CHARS_MAX] if isinstance(value, str) else ""


def _points(reported: Any) -> MatchPoints | None:
    """Return the mean points in a gauntlet's result, or None unless they are complete."""
    if not isinstance(reported, dict):
        return None
    candidate, opponent, lead = (_interval(reported.get(side)) for side in ("candidate", "opponent", "lead"))
    if candidate is None or opponent is None or lead is None:
        return None
    return {"candidate": candidate, "opponent": opponent, "lead": lead}


def _interval(reported: object) -> Interval | None:
    value, low, high = (_number(reported, part) for part in ("value", "low", "high"))
    if value is None or low is None or high is None:
        return None
    return {"value": value, "low": low, "high": high}


def _number(result: Any, name: str) -> float | None:
    value = result.get(name) if isinstance(result, dict) else None
    return value if isinstance(value, int | float) and abs(value) <= COUNT_MAX else None

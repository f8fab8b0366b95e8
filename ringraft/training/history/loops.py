"""The status of a training loop, from its record in the state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final, cast

from ringraft.client.plans import ENDED
from ringraft.games.loop_settings import SETTINGS, LoopSettings, changed
from ringraft.games.outcomes import activity_of, outcome_of
from ringraft.games.run_name import players_of
from ringraft.items.setup_wait import setup_wait_in
from ringraft.payloads.games import GameConfig
from ringraft.payloads.plans import PlanConfig, PlanResult
from ringraft.responses.parts import Json
from ringraft.responses.training import Loop, LoopGeneration, LoopReport, LoopSetup
from ringraft.state.model import WindowSize
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.scheduling.policy import OPERATOR
from ringraft.state.records import ACTIVE, FAILED, Item, League, LoopRecord
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.boards import board_of, game_of_variant
from ringraft.state.training.campaigns import awaits_first_model, is_held_back, productive_campaigns
from ringraft.state.training.datasets import Window, games_of, size_of, window_of
from ringraft.state.training.decide.cost import cost_of_loop
from ringraft.state.training.decide.loop import LOOPS_MAX, STAGES
from ringraft.state.training.failed_items import failures_view
from ringraft.state.training.generations import deleted_fork_point
from ringraft.state.training.health import use_view
from ringraft.state.training.lag import window_within
from ringraft.state.training.loops import campaign_id, live_items, why_delayed, with_new_games
from ringraft.state.view import cost_view, rfc3339, seconds, traffic_view
from ringraft.training.history.generations import abandoned_view
from ringraft.training.history.league import league_view
from ringraft.training.history.pace import engines_view, pace_view
from ringraft.training.history.plans import Lookup, progress_of
from ringraft.training.planners import gate
from ringraft.training.planners.loop_progress import AFTER_GATE, AFTER_PLAY, AFTER_TRAINING
from ringraft.training.planners.rounds.reports import report_running
from ringraft.training.ratings.statistics import between_two

SCORE_DIGITS: Final = 4


def run_or_id(tables: Tables, record: LoopRecord) -> str:
    """Name a loop in a command: by its run, or by its id if the run could stand for another loop."""
    game = game_of_variant(tables, record.key)
    if game is not None and game.boards and not board_of(tables, record.key):
        return record.loop_id  # Its game has got boards since, and the run's name may stand for the first.
    for other in tables.loops.values():
        if other.loop_id == record.loop_id or other.key != record.key:
            continue
        if not other.has_ended or (record.has_ended and other.created_wall_ms >= record.created_wall_ms):
            return record.loop_id
    return record.key


def config_of(record: LoopRecord) -> Json:
    """Return a loop's config with its changes, for code that parses it or passes it on."""
    return changed(unpacked_map(record.settings), unpacked_map(record.changes))


def settings_of(record: LoopRecord) -> LoopSettings:
    """Return the settings that a loop has now. Callers share them."""
    return _read_settings(record.settings, record.changes)


@lru_cache(maxsize=LOOPS_MAX)
def _read_settings(settings: bytes, changes: bytes) -> LoopSettings:
    return LoopSettings.of_unchecked(changed(unpacked_map(settings), unpacked_map(changes)))


def is_in_lockstep(record: LoopRecord) -> bool:
    """Whether the loop runs, and its self-play and its trainings take turns."""
    settings = settings_of(record)
    if record.state != ACTIVE or not settings.is_in_lockstep or settings.games_from:
        return False
    return not PlanConfig.of(config_of(record)).trainer_plays


def max_lag_of(tables: Tables, key: str) -> int | None:
    """Return the ``max_lag`` of a run's unfinished loop, if it has one."""
    bounds = (settings_of(loop).max_lag for loop in tables.loops.values() if loop.key == key and not loop.has_ended)
    return next((max_lag for max_lag in bounds if max_lag is not None), None)


def next_window(tables: Tables, key: str, size: WindowSize) -> Window:
    """Return a run's window of this size, within the ``max_lag`` of its unfinished loop."""
    if (max_lag := max_lag_of(tables, key)) is not None:
        return window_within(tables, key, size, max_lag)
    return window_of(tables, games_of(tables, key), size)


def first_generation_of(record: LoopRecord) -> int:
    """Return the run's number of the first generation that a loop trains."""
    first = unpacked_map(record.settings).get("first_generation")
    return first if isinstance(first, int) else 1


def history_of(record: LoopRecord) -> list[LoopGeneration]:
    """Return the stored entries of a loop's newest models. In an endless loop, the last ones may await their gates."""
    entries: list[LoopGeneration] = unpacked_map(record.report).get("history", ())
    # A step that was added by hand may hold anything.
    return [entry for entry in entries if isinstance(entry, dict) and entry.keys() >= LoopGeneration.__required_keys__]


def best_of(tables: Tables, key: str) -> str | None:
    return tables.best_model(key).hex() or None


def always_listed(tables: Tables) -> tuple[dict[str, LoopRecord], list[LoopRecord]]:
    """The loops that need attention by id, and the other endless ones, newest first.

    The former are the unfinished loops, and the failed ones that no other loop has followed.
    """
    records = tables.loops
    newest_ms = {one.key: one.created_wall_ms for one in sorted(records.values(), key=lambda one: one.created_wall_ms)}
    current = {
        name: one
        for name, one in records.items()
        if not one.has_ended or (one.state == FAILED and newest_ms[one.key] <= one.changed_wall_ms)
    }
    ended = [one for name, one in records.items() if one.order and name not in current]
    return current, sorted(ended, key=lambda one: one.created_wall_ms, reverse=True)


def loop_view(tables: Tables, record: LoopRecord, lookup: Lookup, stuck: str | None, league: League | None) -> Loop:
    """``stuck`` is why no worker can run one of its stages, and ``league`` the league that its next item would get."""
    usage, has_failed = tables.loop_usage[record.loop_id], record.state == FAILED
    settings = settings_of(record)
    report = _endless_report(tables, record) if record.order else cast(LoopReport, _step_report(record, lookup))
    if record.state != ACTIVE:
        report["state"] = record.state.lower()
    if not record.is_endless and is_in_lockstep(record):
        report["is_held_back"] = report.get("step") in (AFTER_TRAINING, AFTER_GATE)
    why: str | None = record.why
    if record.state == ACTIVE:
        why = why_delayed(tables, record) or stuck
        if record.back_off is not None:
            report["quoted_item"] = record.back_off.cause.work_id
        elif why is None and (item := _waiting_item(tables, record)) is not None:
            why, report["quoted_item"] = f"its item {item.spec.work_id} is {item.waiting}", item.spec.work_id
    if why:
        report["why"] = why
    if setups := _running_setups(tables, record):
        report["setups"] = setups
    if has_failed:
        report["failed_item"] = record.failed_item
    for entry in report.get("history", ()):
        if generations.is_abandoned(tables, record.key, entry.get("number", 0)):
            entry["is_abandoned"] = True
        if is_overtaken(entry, report["history"]):
            entry["is_overtaken"] = True
        entry["scaled_score"] = scaled_score(entry["score"], record)
    if _has_lost_its_best(tables, record, report.get("best")):
        report["best"] = best_of(tables, record.key)
    if gate.is_needless(report.get("warning") or "", report.get("history", ())):
        del report["warning"]
    if final := report.get("final"):
        final["scaled_score"] = scaled_score(final["score"]["value"], record)
    view: Loop = {
        "id": record.loop_id,
        "error": record.why if has_failed and (record.order or record.failed_item == record.step) else None,
        **complete_report(config_of(record), report),
        "config": record.key,
        "best_generation": _number_of(tables, record, report.get("best")) or None,
        "forked_from": settings.forked_from and (deleted_fork_point(tables, record.key) or settings.forked_from),
        "threshold": settings.threshold,
        "games": usage.games,
        "failures": failures_view(tables, record),
        "unfinished_runs": [],
        "abandoned": abandoned_view(tables, record.key),
        "league": None if league is None else league_view(tables, record, league),
        "use": use_view(tables.datasets.get(record.key)),
        "busy_s": dict(zip(STAGES, map(seconds, usage.busy_ms), strict=True)),
        "match_share": round(usage.busy_ms[-1] / sum(usage.busy_ms), 4) if any(usage.busy_ms) else None,
        **cost_view(cost_of_loop(tables, record)),  # type: ignore[typeddict-item]
        "traffic": traffic_view(usage.traffic),
        "settings": changeable(settings),
        "changes": unpacked_map(record.changes),
        "author": record.by or OPERATOR,
        "created_at": rfc3339(record.created_wall_ms),
        "ended_at": rfc3339(record.changed_wall_ms if record.has_ended else None),
    }
    if view.get("activity") == "training" and not record.is_endless and _only_plays_ahead(tables, record):
        view["activity"] = "self-play"
    if engines := engines_view(usage):
        view["engines"] = engines
    if pace := pace_view(tables, record):
        view["pace"] = pace
    return view


def _has_lost_its_best(tables: Tables, record: LoopRecord, best: str | None) -> bool:
    """Whether a rollback has replaced the best model of a loop's last report."""
    rollbacks = generations.ancestry_of(tables, record.key).rollbacks
    if record.has_ended and rollbacks and rollbacks[-1].wall_ms >= record.changed_wall_ms:
        return True
    return generations.is_abandoned(tables, record.key, _number_of(tables, record, best))


def _number_of(tables: Tables, record: LoopRecord, model: str | None) -> int:
    return generations.number_of(tables, record.key, sha256_of(model) or b"")


def _only_plays_ahead(tables: Tables, record: LoopRecord) -> bool:
    """Whether a training has ended before the games that were added with it. Its gate waits for those."""
    work_types = {item.spec.new.work_type for item in live_items(tables, record.loop_id)}
    return "selfplay" in work_types and "training" not in work_types


def changeable(settings: LoopSettings) -> Json:
    """The settings that ``loop set`` takes, as they were given. The parameters are shown apart."""
    given = settings.given
    return {name: value for name, value in given.items() if SETTINGS[name].traits.can_change and name != "params"}


def complete_report(config: Mapping[str, Any], report: Mapping[str, Any]) -> LoopReport:
    """Return a loop's report with its config's fields, its activity and each generation's outcome."""
    settings = LoopSettings.of_unchecked(config)
    status: Json = {
        "name": settings.name,
        "board_type": settings.board_type,
        "num_players": settings.num_players,
        "params": dict(settings.params or {}),
        "endless": settings.endless,
        "trainer_plays": PlanConfig.of(config).trainer_plays is True,
        "games_from": settings.games_from,
        "forked_from": settings.forked_from,
        "generation": 0,
        "first_generation": config.get("first_generation", 1),
        "best": None,
        **report,
    }
    completed = cast(LoopReport, status)
    if "step" in completed and completed["state"] not in ENDED:
        completed["activity"] = activity_of(completed)
    if isinstance(history := completed.get("history"), list):  # A worker of an earlier release may have written it.
        completed["history"] = [entry | {"outcome": outcome_of(entry)} for entry in history if isinstance(entry, dict)]
    return completed


def _step_report(record: LoopRecord, lookup: Lookup) -> Json:
    stale = ("next", "why", "failed_item", "failed_error")
    report = {key: value for key, value in unpacked_map(record.report).items() if key not in stale}
    step = None if record.has_ended else lookup(record.step)
    if step is None:
        return report
    if not report and step["work_id"] == record.loop_id:
        return PlanResult.fields(state=step["state"].lower())
    step = {**step, "config": changed(step["config"], unpacked_map(record.changes))}
    return report | PlanResult.fields(next=step["work_id"]) | progress_of(step, report_running, lookup)


def scaled_score(points: object, record: LoopRecord) -> float | None:
    """Convert the points per game to the scale of ``threshold``, where 0.5 is even for any number of players."""
    if not isinstance(points, int | float) or not 0 <= points <= 1:
        return None
    return round(between_two(points, players_of(record.class_key)), SCORE_DIGITS)


def is_overtaken(entry: LoopGeneration, history: list[LoopGeneration]) -> bool:
    """Whether a model lost only to a newer one that passed its gate first. Without a gate it played no match."""
    if entry["promoted"]:
        return False
    newer = [other["model"] for other in history if other["promoted"] and other["generation"] > entry["generation"]]
    against = entry["against"]
    return against in newer if against else bool(newer) and entry["errors"] == 0


def _endless_report(tables: Tables, record: LoopRecord) -> LoopReport:
    assert record.order is not None
    orders, report = (record.order.play, record.order.train), unpacked_map(record.report)
    live = live_items(tables, record.loop_id)
    tallies = [tables.tallies[name] for name in map(campaign_id, orders) if name in tables.tallies]
    error = next((tally.error for tally in tallies if tally.error and not record.has_ended), None)
    is_training = any(one.spec.new.work_type == "training" for one in live)
    is_due = not live and any(one.name == campaign_id(orders[1]) for one in productive_campaigns(tables))
    if (is_due or record.order.train.trainer_plays) and not record.gates:
        is_training = True  # It waits only for a worker.
    view: LoopReport = {
        "state": "running",
        "num_players": GameConfig.of(unpacked_map(record.order.play.config)).num_players,
        "generation": record.trained - record.gates,
        "generations": None,
        "step": AFTER_TRAINING if is_training else AFTER_GATE if record.gates else AFTER_PLAY,
        "best": best_of(tables, record.key),
        "files": next_window(tables, record.key, with_new_games(tables, record, size_of(orders[1]))).totals.files,
        "history": [entry for entry in history_of(record) if entry["promoted"] is not None],
        "items": dict(Counter(str(one.state) for one in live)),
        "campaigns": list(map(campaign_id, orders)),
        "is_held_back": record.state == ACTIVE and is_held_back(tables, orders[0]),
    }
    if view["is_held_back"] and awaits_first_model(tables, record):
        view["awaits_first_model"] = True
    if warning := report.get("warning"):
        view["warning"] = warning
    if error:
        view["first_error"] = error
    return view


def _waiting_item(tables: Tables, record: LoopRecord) -> Item | None:
    """Return an item of the loop that needs a missing file, or cannot upload its own."""
    live = live_items(tables, record.loop_id)
    return next((item for item in live if item.waiting and not setup_wait_in(item.waiting)), None)


def _running_setups(tables: Tables, record: LoopRecord) -> list[LoopSetup]:
    """Return one entry for each worker on which items of the loop wait for the setup, the longest first."""
    by_worker: dict[str, LoopSetup] = {}
    for item in live_items(tables, record.loop_id):
        if item.grant is not None and (setup := setup_wait_in(item.waiting)):
            node_id, work_id = item.grant.node_id, item.spec.work_id
            entry = LoopSetup(node_id=node_id, work_id=work_id, ran_s=setup.ran_s, last_line=setup.last_line)
            by_worker.setdefault(node_id, entry)
    return sorted(by_worker.values(), key=lambda entry: entry["ran_s"], reverse=True)

"""Records a loop's pool of opponents, and the results of its rating games."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.queue.records import Item
from ringraft.state.training import commands as ops
from ringraft.state.training import league, loops
from ringraft.state.training.match_counts import SHARERS
from ringraft.state.training.records import LeagueRecord, TrainingTables


@decides(ops.SetLeague)
def set_league(tables: TrainingTables, op: ops.SetLeague, at: EntryContext) -> Decision | Rejected:
    loop = tables.loops.get(op.loop_id)
    if loop is None or op.revision != loops.revision_of(tables, loop.key, loop):
        return Rejected("conflict", "the run has changed since this pool was chosen")
    known = tables.leagues.get(op.loop_id)
    record = None
    if op.league is not None:
        record = LeagueRecord(op.loop_id, op.league, () if known is None else known.rivalries)
    return Decision(Done({}), records={("league", op.loop_id): record})


def with_match(tables: TrainingTables, record: LeagueRecord, match: Item, result: dict[str, Any]) -> LeagueRecord:
    """Count a completed item of the loop's rating games."""
    config = unpacked_map(match.spec.new.config)
    opponent, players = config.get("opponent"), config.get("num_players")
    if not isinstance(opponent, str) or opponent == config.get("candidate"):
        return record
    if type(players) is not int or players not in SHARERS:
        return record
    score = league.score_of(result, loops.generation_of(tables, match), players)
    if score is None:
        return record
    return replace(record, rivalries=league.with_score(record.rivalries, opponent[: league.OPPONENT_CHARS_MAX], score))

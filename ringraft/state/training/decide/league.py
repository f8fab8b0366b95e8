"""Records a loop's league, its results against the members, and the failures against its members."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ringraft.bounds import OPPONENT_CHARS_MAX
from ringraft.payloads.games import MatchConfig, ModelConfig
from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.queue.records import Item
from ringraft.state.training import commands as ops
from ringraft.state.training import generations, league, loops
from ringraft.state.training.datasets import key_of
from ringraft.state.training.match_counts import SHARERS
from ringraft.state.training.protection import TREND_MATCHES_SINCE
from ringraft.state.training.records import Failures, League, LeagueRecord, MemberFault, MemberKind, TrainingTables


@decides(ops.SetLeague)
def set_league(tables: TrainingTables, op: ops.SetLeague, at: EntryContext) -> Decision | Rejected:
    loop = tables.loops.get(op.loop_id)
    if loop is None or op.revision != loops.revision_of(tables, loop.key, loop):
        return Rejected("conflict", "the run has changed since this league was chosen")
    known = tables.leagues.get(op.loop_id)
    record = None
    if op.league is not None:
        record = LeagueRecord(op.loop_id, op.league) if known is None else replace(known, league=op.league)
    return Decision(Done({}), records={("league", op.loop_id): record})


def with_failure(record: LeagueRecord, item: Item, failure: Failures) -> LeagueRecord:
    """Count an item that has failed against a member. The count begins anew with each version of the game."""
    added = MemberFault(unpacked_map(item.spec.new.config)["opponent"], item.spec.new.work_type, failure)
    faults = []
    for fault in record.faults:
        if (fault.agent, fault.work_type) != (added.agent, added.work_type):
            faults.append(fault)
        elif fault.newest.game_version > failure.game_version:
            return record
        elif fault.newest.game_version == failure.game_version:
            added = replace(added, newest=replace(failure, count=fault.newest.count + 1), proofs=fault.proofs)
    return replace(record, faults=(*faults, added)[-league.RIVALRIES_MAX :])


def with_completion(record: LeagueRecord, item: Item) -> LeagueRecord:
    """Clear the fault of a completed item's opponent, and count the item as a proof against the other members."""
    opponent = ModelConfig.of(unpacked_map(item.spec.new.config)).opponent
    faults = []
    for fault in record.faults:
        is_alike = fault.work_type == item.spec.new.work_type and fault.newest.game_version == loops.version_of(item)
        if is_alike and fault.agent == opponent:
            continue
        if is_alike and fault.is_unexplained:
            faults.append(replace(fault, proofs=fault.proofs + 1, is_unexplained=False))
        else:
            faults.append(fault)
    return replace(record, faults=tuple(faults))


def with_match(tables: TrainingTables, record: LeagueRecord, match: Item, result: dict[str, Any]) -> LeagueRecord:
    """Count a completed item of the loop's rating games."""
    key, config = key_of(match.spec.new), unpacked_map(match.spec.new.config)
    played = ModelConfig.of(config)  # Unlike a MatchConfig, it tells an empty opponent from none.
    if not isinstance(played.opponent, str) or played.opponent == config.get("candidate"):
        return record
    if tables.version >= TREND_MATCHES_SINCE and _is_of_rejected_model(tables, key, MatchConfig.of(config)):
        return record
    return _with_games(tables, record, key, played, result, loops.generation_of(tables, match))


def with_training_games(
    tables: TrainingTables, record: LeagueRecord, item: Item, result: dict[str, Any]
) -> LeagueRecord:
    """Count the games of a completed self-play or training against a member, if its result has their counts."""
    key, config = key_of(item.spec.new), ModelConfig.of(unpacked_map(item.spec.new.config))
    opponent, model = config.opponent, config.model
    if tables.version < league.TRAINING_GAMES_SINCE or not isinstance(opponent, str) or opponent == model:
        return record
    generation = generations.number_of(tables, key, sha256_of(model) or b"")
    return _with_games(tables, record, key, config, result, generation)


def _with_games(
    tables: TrainingTables, record: LeagueRecord, key: str, config: ModelConfig, result: dict[str, Any], generation: int
) -> LeagueRecord:
    """Add the games in ``result`` to the score of ``generation`` against the config's opponent."""
    players = config.num_players
    if type(players) is not int or players not in SHARERS:
        return record
    score = league.score_of(result, generation, players)
    if score is None:
        return record
    rivalries = record.rivalries
    for name in _rivals_of(tables, key, record.league, str(config.opponent)[:OPPONENT_CHARS_MAX]):
        rivalries = league.with_score(rivalries, name, score)
    return replace(record, rivalries=rivalries)


def _is_of_rejected_model(tables: TrainingTables, key: str, config: MatchConfig) -> bool:
    """A rejected model plays models of its run too, but a member's score is that of the best models against it."""
    best = tables.configs.get(key)
    if best is None or not generations.number_of(tables, key, sha256_of(config.opponent) or b""):
        return False
    candidate = sha256_of(config.candidate)
    return candidate != best.model and candidate not in best.former


def _rivals_of(tables: TrainingTables, key: str, chosen: League, opponent: str) -> list[str]:
    """Return the names under which a match counts. A followed run may have replaced its model since the match began."""
    if names := [league.rival_name(member) for member in chosen.members if member.agent == opponent]:
        return list(dict.fromkeys(names))
    model = sha256_of(opponent) or b""
    if generations.number_of(tables, key, model):
        return [opponent]
    runs = (member.run for member in chosen.members if member.kind is MemberKind.RUN)
    return [run for run in runs if generations.number_of(tables, run, model)] or [opponent]

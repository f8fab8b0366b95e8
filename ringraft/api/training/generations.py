"""Routes of generations: where each model of a variant or an experiment comes from, and going back to one."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, cast

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.training import rollback_games
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Checker
from ringraft.duties.retention import games_retention_s
from ringraft.requests.runs import RUN_IN_PATH, GenerationsQuery, RollbackRequest
from ringraft.responses.training import Generations, RolledBack
from ringraft.state.commands import RollBack
from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decision import EntryContext
from ringraft.state.records import Exclusion, GenerationRecord, Rollback
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.boards import registered_name
from ringraft.state.training.datasets import games_of, span_of
from ringraft.state.training.decide.rollback import roll_back
from ringraft.state.training.exclusions import rules_of
from ringraft.state.training.games import versions_of
from ringraft.training.controller import recovery
from ringraft.training.history import listed_games, rollbacks, unplaced_games
from ringraft.training.history.experiments import newest_loop
from ringraft.training.history.generations import generation_view, rollback_line
from ringraft.training.history.loops import history_of, scaled_score
from ringraft.training.requests import variants

VERB = Verb("rollback", Role.DEVELOPER, True, False, Checker(RollbackRequest.schema()))


async def list_generations(call: Call) -> Generations:
    """Return a page of generations, oldest first."""
    tables = call.node.replica.machine.tables
    key = variants.used_key(tables, call.params["config"], variants.Use.READ)
    query, numbers = call.query_as(GenerationsQuery), generations.numbers(tables, key)
    start = max(0, len(numbers) - query.limit) if query.first is None else bisect_left(numbers, query.first)
    end = start + query.limit
    rows = [generation_view(tables, tables.generations[key, number]) for number in numbers[start:end]]
    return {"items": rows, "next": numbers[end] if end < len(numbers) else None}


async def rollback(call: Call) -> RolledBack:
    """Go back to a generation. A dry run asks the same decider, and commits nothing."""
    await at_leader(call, Consistency.LINEARIZABLE)
    await at_leader(call)
    tables, asked = call.node.replica.machine.tables, call.body_as(RollbackRequest)
    key, is_dry = variants.used_key(tables, call.params["config"], variants.Use.CHANGE), asked.dry_run
    op = RollBack(key, asked.to, asked.keep_games, call.principal.known_name, asked.best)
    target, best = (generations.generation(tables, key, number) for number in (op.to, op.best or op.to))
    warnings = []
    if target is not None and best is not None:
        warnings = [*check_files(call, target), *_gate_warnings(tables, target, best)]
        if best is not target:
            check_files(call, replace(best, state=()))
    left = generations.head(tables, key)
    way_back = generations.to_go_on_from(tables, key, left)
    can_undo = True
    if left != op.to and isinstance(way_back, Rejected):
        can_undo = False
        warnings.append(f"no rollback can undo this one, because {way_back.detail}")
    if (loop := newest_loop(tables, key)) is not None:
        warnings += recovery.rollback_warnings(tables, loop, op.to, left)
    before, protected_from = rules_of(tables, key), rollback_games.first_protected(tables, key)
    if is_dry:
        answer, rules = try_rollback(tables, op)
    else:
        answer = await commit(call, call.command(VERB, op, {**call.body, "config": key}), VERB)
        rules = rules_of(call.node.replica.machine.tables, key)
    done = await with_games(call, op, answer, before, rules, protected_from)
    if target is not None and not op.keeps_games:
        done["warnings"] += await _code_warnings(call.node.replica.machine.tables, target, rules)
    done = {**done, "dry_run": is_dry, "can_undo": can_undo, "warnings": warnings + done["warnings"]}
    return {**done, "effects": rollbacks.effects(tables, done), "undo": rollbacks.undo_command(done)}


def try_rollback(tables: Tables, op: RollBack) -> tuple[Mapping[str, Any], Sequence[Exclusion]]:
    """Return the answer that a rollback would get now, and the run's exclusions after it. Raises Problem."""
    decision = roll_back(tables, op, EntryContext(tables.index + 1, tables.log_ms, tables.wall_ms, tables.epoch))
    if isinstance(decision, Rejected):
        raise Problem(decision.code, decision.detail, members=decision.members)
    assert isinstance(decision.outcome, Done)
    changed = decision.records.get(("exclusions", op.key), tables.exclusions.get(op.key))
    return decision.outcome.value, changed.rules if changed else ()


async def with_games(
    call: Call,
    op: RollBack,
    answer: Mapping[str, Any],
    before: Sequence[Exclusion],
    after: Sequence[Exclusion],
    protected_from: int,
) -> RolledBack:
    """Add the counts of games, and the warnings about them, to the state machine's answer."""
    tables, unplaced = call.node.replica.machine.tables, unplaced_games.ItemRange()
    done = cast(RolledBack, answer)
    games, earlier = await rollback_games.counts(call, op.key, before, after)
    target = generations.generation(tables, op.key, op.to)
    if target is not None and not op.keeps_games:
        abandoned = tuple((span["first"], span["last"]) for span in done["abandoned"])
        unplaced = await unplaced_games.unplaced(tables, target, abandoned, after)
    warnings = unplaced_games.unplaced_warnings(op.key, unplaced)
    warnings += await rollback_games.gone_warnings(call, op.key, after, protected_from)
    return done | {
        "excluded_games": games,
        "already_excluded_games": earlier,
        "unplaced_items": unplaced.totals.items,
        "dry_run": False,
        "warnings": warnings,
    }


async def _code_warnings(tables: Tables, target: GenerationRecord, rules: Sequence[Exclusion]) -> list[str]:
    """Name the games of code that was taken back. With a gate, the last good model plays those of a bad version."""
    versions = [one.version for one in versions_of(tables, registered_name(tables, target.key))]
    newest = generations.generation(tables, target.key, generations.newest(tables, target.key)) or target
    withdrawn = [
        one
        for one in versions[:-1]
        if one == newest.game_version or one > min(versions[-1], target.game_version or versions[-1])
    ]
    dataset = games_of(tables, target.key)
    if dataset.key != target.key:
        rules = rules_of(tables, dataset.key)
    span = span_of(target)
    first = span.start.items if span is not None and span.born == dataset.born else 0
    kept = await listed_games.kept_by_version(tables, dataset, rules, withdrawn, first)
    return [
        f"trainings can still get the {games:,} games of version {version} of the code, which was replaced; if its "
        f"self-play was wrong, run ringraft dataset exclude {dataset.key} --version {version}"
        for version, games in sorted(kept.items())
    ]


def _gate_warnings(tables: Tables, target: GenerationRecord, best: GenerationRecord) -> list[str]:
    """Say if the rollback's generation or its best model has passed no gate.

    Only the newest gates of loops are on record. Of other models it is known whether they have been the best.
    """
    key, record = target.key, tables.configs.get(target.key)
    were_best = {record.model, *record.former, *record.recalled} if record else set()
    scores = {
        entry.get("number"): scaled_score(entry["score"], loop)
        for loop in tables.loops.values()
        if loop.key == key
        for entry in history_of(loop)
        if entry["promoted"] is False and entry["score"] is not None
    }

    def fault(one: GenerationRecord) -> str:
        if one.number in scores:
            return f"the gate rejected generation {one.number}, which scored {scores[one.number]:.0%}"
        is_known = one.model in were_best or not one.work_id
        return "" if is_known else f"the gate rejected generation {one.number}, or has not decided on it"

    warnings = []
    if best is not target and (why := fault(target)):
        warnings.append(f"{why}; the training goes on from it, and generation {best.number} is the best model")
    if why := fault(best):
        why += ", but this rollback makes it the best model"
        ancestry = generations.ancestry_of(tables, key)
        abandoned = generations.abandoned_by((*ancestry.rollbacks, Rollback(target.number, ancestry.newest, 0, 0)))
        line = (one for one in reversed(generations.numbers(tables, key)) if not generations.is_within(abandoned, one))
        if passed := next((one for one in line if not fault(tables.generations[key, one])), None):
            why += f"; {rollback_line(key, f'{target.number} --best {passed}')} takes the last one that passed"
        warnings.append(why)
    return warnings


def check_files(call: Call, target: GenerationRecord) -> list[str]:
    """Return the warnings about a generation's files. Raises Problem if its model or its state is known to be gone."""
    node, name = call.node, f"generation {target.number} of {target.key}"
    if (replicator := node.replicator) is not None:
        lost, model = replicator.missing.files, target.model.hex()
        if any(sha256.hex() in lost for sha256 in target.state):
            kept = generations.kept(node.replica.machine.tables, target.key)
            others = ", ".join(str(one) for one in kept if one != target.number) or "no other"
            raise Problem("conflict", f"a file of the trainer's state of {name} is lost; states are kept for {others}")
        is_listed = replicator.has_settled() and not replicator.untracked
        is_found = replicator.catalog.holders(model) is not None or (
            node.objects and node.objects.size(model) is not None
        )
        if model in lost or (is_listed and not is_found and not _is_protected(node.replica.machine.tables, target)):
            fix = "upload it with 'ringraft data put FILE', or choose a generation that was the best"
            raise Problem("conflict", f"no node has the model {model} of {name} any more: {fix}")
    if node.clock.wall_ms() - target.wall_ms > 1000 * games_retention_s(node.settings.data):
        return [f"the games of {name} are older than data.games_retention_s, so the next windows may lack some files"]
    return []


def _is_protected(tables: Tables, one: GenerationRecord) -> bool:
    """Whether a model cannot have expired. It may be so new that no node has announced it yet."""
    best, lineage = tables.configs.get(one.key), tables.lineages.get(one.key)
    protected = (*((best.model, *best.former) if best else ()), *(lineage.models if lineage else ()))
    return bool(one.state) or one.model in protected


def routes() -> list[Route]:
    return [
        Route("GET", "/models/{config}/generations", list_generations, (Role.READER,),
              "List the generations of a variant", "training",
              answers=[Answer(200, "Oldest first. `next` is the next page's `first`.", Generations)],
              problems=("not_found",), path_fields=RUN_IN_PATH, consistency=Consistency.LINEARIZABLE,
              query=GenerationsQuery.schema(),
              doc="A generation descends from `parent_generation` of `parent_config`, whose model is `parent`, "
                  "`through` the trainer's state or the model that its training was given. `version` is the game's."),
        Route("POST", "/models/{config}/rollback", rollback, (Role.DEVELOPER,), "Go back to a generation", "training",
              answers=[Answer(200, "`cancelled` counts items by work type.", RolledBack)],
              problems=("not_found", "conflict", "queue_full", "idempotency_mismatch", "upgrading"),
              path_fields=RUN_IN_PATH, writes=True, body=RollbackRequest.schema(), body_example={"to": 40},
              doc="The generation becomes the best model, and the trainer's state becomes what its training left. "
                  "Later generations are abandoned, and their games excluded. If that state is no longer kept, the "
                  "error has the `nearest` generations that have one."),
    ]  # fmt: skip

"""``model rollback``: one entry takes a variant or an experiment back to one of its generations.

Nothing is deleted. The later generations are marked as abandoned, their games are excluded by a rule, and their states
stay kept (``training/controller/kept_states.py``). So a rollback to one of them undoes it. With a gate the newest
generation need not have been the best, so that rollback can name the best model apart.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ringraft.run_key import RunKey
from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.training import commands as ops
from ringraft.state.training import generations, protection
from ringraft.state.training.datasets import key_of, pages_of, source_of, span_of, unlisted
from ringraft.state.training.decide.choice import Choice
from ringraft.state.training.decide.dataset import with_state
from ringraft.state.training.decide.exclusion import with_rules
from ringraft.state.training.decide.file import MODEL_HISTORY_MAX
from ringraft.state.training.decide.promotion import promote_in
from ringraft.state.training.exclusions import ROLLED_BACK, excluding, including, rules_of
from ringraft.state.training.generations import Ranges, abandoned_by, is_within
from ringraft.state.training.health import health_of
from ringraft.state.training.pages import summary_of
from ringraft.state.training.records import (
    AncestryRecord,
    DatasetRecord,
    Exclusion,
    GenerationRecord,
    Rollback,
    Selection,
    TrainingTables,
)

EXACT_SINCE = 9
"""From this version on, a rollback stops the trainings in flight even if it changes nothing else, refuses a best model
that it abandons, and spares imported games that only have the number of an abandoned generation."""
STOPS_MILESTONE_SINCE = 13
STRONGEST_SINCE = 15
GAPS_MAX = 16
"""The most stretches of such games that one range of generations spares. Each costs a rule."""
ROLLBACKS_MAX = 100
"""The most rollbacks of a variant or an experiment that were followed by a new generation."""

Records = dict[RecordId, Any]


def why_cancelled(op: ops.RollBack) -> str:
    return f"{op.key} was rolled back to generation {op.to}"


@decides(ops.RollBack)
def roll_back(tables: TrainingTables, op: ops.RollBack, at: EntryContext) -> Decision | Rejected:
    target = generations.to_go_on_from(tables, op.key, op.to)
    if isinstance(target, Rejected):
        return target
    chosen = generations.generation(tables, op.key, op.best or op.to)
    if chosen is None:
        return Rejected("not_found", f"{op.key} has no generation {op.best}: {generations.choices(tables, op.key)}")
    if source_of(tables, op.key) != op.key:
        op = replace(op, keeps_games=True)  # Its models have played none of its games.
    before, left = generations.ancestry_of(tables, op.key), generations.head(tables, op.key)
    new = Rollback(op.to, before.newest, left, at.wall_ms, op.by, op.keeps_games, _strongest(tables, op.key))
    after = _with_rollback(before, new, target)
    if (refusal := _refusal(tables, op, after)) is not None:
        return refusal
    rules = _exclusions(tables, op, before.abandoned, after.abandoned, at.wall_ms)
    records, promotion = with_rules(tables, op.key, rules), promote_in(tables, op.key, chosen.model, "", at)
    if isinstance(records, Rejected) or isinstance(promotion, Rejected):
        return records if isinstance(records, Rejected) else promotion
    dataset = tables.datasets.get(op.key)
    choice = Choice(tables, op.key, chosen.model, at, why_cancelled(op) if tables.version >= EXACT_SINCE else "")
    has_other_state = (dataset.state if dataset else ()) != target.state
    is_changed = bool(records or promotion.records or has_other_state or left != op.to)
    choice.stop_judging(is_rollback=True)
    if not is_changed and tables.version < EXACT_SINCE:
        choice.cancelled.clear()
    more = {"best": chosen.number, "best_model": chosen.model.hex(), "changes_state": has_other_state}
    answer = Done(_answer(tables, target, after, rules, choice.cancelled) | more)
    if not is_changed and not choice.cancelled:
        return Decision(Done(answer.value | {"status": "unchanged"}), key_lifetime=key_lifetime(tables, at))

    def is_abandoned(model: bytes) -> bool:
        numbers = tables.indexes.model_generations.get((op.key, model), ())
        return bool(numbers) and all(is_within(after.abandoned, number) for number in numbers)

    choice.stop_playing(lambda item, model: is_abandoned(model) and not (op.keeps_games and item.is_leased))
    if tables.version >= STOPS_MILESTONE_SINCE:
        choice.stop_milestones(is_abandoned)
    records |= {**promotion.records, **choice.records, ("ancestry", op.key): after}
    best = records.get(("config", op.key)) or tables.configs[op.key]
    earlier = tuple(one for one in best.earlier if one[1] != chosen.model and not is_abandoned(one[1]))
    records["config", op.key] = replace(best, earlier=earlier)
    if (lineage := tables.lineages.get(op.key)) is not None:
        models = (*(one for one in lineage.models if one != target.model and not is_abandoned(one)), target.model)
        records["lineage", op.key] = replace(lineage, models=models[-MODEL_HISTORY_MAX:])
    if dataset is not None:
        dataset = with_state(dataset, target.state, target.state_bytes, target.work_id, at)
        health = dataset.health and replace(health_of(dataset), diverged=None)
        records["dataset", op.key] = replace(dataset, health=health)
    if not op.keeps_games and left != op.to:
        records |= _without_fresh_games(tables, op.key)
    data = {"config": op.key, "generation": op.to, "model": target.model.hex(), "left": left, "by": op.by}
    events = [("MODEL_ROLLED_BACK", data), *promotion.events, *choice.events]
    return Decision(answer, choice.items, events, records=records, key_lifetime=key_lifetime(tables, at))


def _strongest(tables: TrainingTables, key: str) -> tuple[int, ...]:
    if tables.version < STRONGEST_SINCE:
        return ()
    best = generations.number_of(tables, key, tables.best_model(key))
    return tuple(number for number in dict.fromkeys((*protection.strongest_of(tables, key), best)) if number)


def _refusal(tables: TrainingTables, op: ops.RollBack, after: AncestryRecord) -> Rejected | None:
    if len(after.rollbacks) > ROLLBACKS_MAX:
        message = f"{op.key} has had {ROLLBACKS_MAX} rollbacks, which is the limit: fork it under a new name"
        return Rejected("queue_full", message)
    if tables.version >= EXACT_SINCE and is_within(after.abandoned, op.best):
        message = f"best is {op.best}, but a rollback to {op.to} abandons that generation"
        return Rejected("conflict", f"{message}: leave best out, or name an ancestor of generation {op.to}")
    return None


def _with_rollback(ancestry: AncestryRecord, new: Rollback, target: GenerationRecord) -> AncestryRecord:
    """A rollback replaces the one before it if no generation came in between."""
    earlier = ancestry.rollbacks
    if earlier and earlier[-1].newest == new.newest:
        earlier, new = earlier[:-1], replace(new, left=earlier[-1].left, strongest=earlier[-1].strongest)
    rollbacks = (*earlier, new)
    return replace(
        ancestry,
        rollbacks=rollbacks,
        abandoned=abandoned_by(rollbacks),
        state_of=target.number if target.state else 0,
        choices=ancestry.choices + 1,
        mixing=None,
    )


def _exclusions(
    tables: TrainingTables, op: ops.RollBack, before: Ranges, after: Ranges, wall_ms: int
) -> tuple[Exclusion, ...]:
    """The rules that exclude the games of the newly abandoned generations, and no longer those that come back."""
    rules, dataset = rules_of(tables, op.key), tables.datasets.get(op.key)
    if dataset is None:
        return rules
    own = _still_abandoned(rules, after, op.to)
    for first, last in () if op.keeps_games else (one for one in after if one not in before or one[0] > op.to):
        # Older games may have been copied from another experiment, whose generations have the same numbers.
        branch = generations.generation(tables, op.key, first - 1)
        span = None if branch is None else span_of(branch)
        is_placed = span is not None and span.born == dataset.born
        position = max(dataset.inherited, branch.position if branch and is_placed else 0)
        whole = Selection(generations=(first, last), first=position)
        parts = _without_namesakes(tables, dataset, whole) if tables.version >= EXACT_SINCE else [whole]
        if not {one.selection for one in own}.issuperset(parts):
            own = including(own, Selection(generations=(first, last)))
            for selection in parts:
                own = excluding(own, Exclusion(selection, wall_ms, op.by, ROLLED_BACK))
    kept = [one for one in rules if one.why != ROLLED_BACK or one in own]
    return (*kept, *(one for one in own if one not in kept))


def _without_namesakes(tables: TrainingTables, dataset: DatasetRecord, whole: Selection) -> list[Selection]:
    """Split a selection of generations around the listed games that other models played under those numbers."""
    assert whole.generations is not None
    if not dataset.imports and generations.ancestry_of(tables, dataset.key).forked_from is None:
        return [whole]
    selected = (whole.generations,)

    def is_namesake(model: bytes, number: int) -> bool:
        own = tables.indexes.model_generations.get((dataset.key, model), ())
        is_forgotten = (dataset.key, number) not in tables.generations
        return bool(model) and not is_forgotten and not any(is_within(selected, one) for one in own)

    parts, first, has_own = list[Selection](), whole.first, whole.first < unlisted(tables, dataset).items
    for page in pages_of(tables, dataset, whole.first, dataset.totals.items):
        summary = summary_of(page)
        namesakes = {
            place: is_namesake(model, number)
            for place, (model, number, _) in enumerate(summary.players)
            if number is not None and is_within(selected, number)
        }
        if not any(namesakes.values()):
            has_own = has_own or bool(namesakes)
            continue
        for position, place in enumerate(summary.player_numbers, page.before.items):
            if position >= first and place in namesakes and len(parts) < GAPS_MAX:
                if namesakes[place]:
                    parts += [replace(whole, first=first, end=position)] if has_own else []
                    first = position + 1
                has_own = not namesakes[place]
    return [*parts, replace(whole, first=first)]


def _still_abandoned(rules: Sequence[Exclusion], abandoned: Ranges, to: int) -> tuple[Exclusion, ...]:
    """The rules that rollbacks have made, without the generations that lead to ``to``."""
    own = tuple(one for one in rules if one.why == ROLLED_BACK)
    for last, first in zip((0, *(one[1] for one in abandoned)), (*(one[0] for one in abandoned), to + 1), strict=True):
        own = including(own, Selection(generations=(last + 1, first - 1))) if last + 1 < first else own
    return own


def rules_for_copy(tables: TrainingTables, key: str, number: int | None = None) -> tuple[Exclusion, ...]:
    """A dataset's rules for another that copies its games. That one's rollbacks do not lift them.

    With ``number``, they are as after a rollback to that generation, so a fork of an abandoned one has its games.
    """
    rules, ancestry = rules_of(tables, key), generations.ancestry_of(tables, key)
    if number is not None:
        abandoned = abandoned_by((*ancestry.rollbacks, Rollback(number, ancestry.newest, number, 0)))
        rules = _exclusions(tables, ops.RollBack(key, number), ancestry.abandoned, abandoned, tables.wall_ms)
    return tuple(replace(one, why=f"{ROLLED_BACK} of {key}") if one.why == ROLLED_BACK else one for one in rules)


def _without_fresh_games(tables: TrainingTables, key: str) -> Records:
    """The next training waits for games of the restored model, because the new ones so far are excluded."""
    names = tables.indexes.rules.get(RunKey.of(key).variant, ())
    own = (name for name in names if key_of(tables.campaigns[name].order) == key)
    return {("tally", name): replace(tables.tallies[name], fresh=0, taken=0) for name in own}


def _answer(
    tables: TrainingTables,
    target: GenerationRecord,
    after: AncestryRecord,
    rules: Sequence[Exclusion],
    cancelled: dict[str, int],
) -> dict[str, Any]:
    key = target.key
    best = tables.best_model(key)
    excluded = sorted(
        one.selection.generations for one in rules if one.why == ROLLED_BACK and one.selection.generations
    )
    if tables.version >= EXACT_SINCE:
        excluded = list(dict.fromkeys(excluded))
    return {
        "status": "rolled_back",
        "config": key,
        "generation": target.number,
        "model": target.model.hex(),
        "previous_best": generations.number_of(tables, key, best) or None,
        "previous_generation": generations.head(tables, key),
        "next_generation": after.newest + 1,
        "has_state": bool(target.state),
        "abandoned": [{"first": first, "last": last} for first, last in after.abandoned],
        "excluded": [{"first": first, "last": last} for first, last in excluded],
        "cancelled": cancelled,
    }

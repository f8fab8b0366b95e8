"""Numbers new models, and records where each comes from and which trainer's state belongs to it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from ringraft.payloads.games import TrainingConfig, TrainingResult
from ringraft.run_key import RunKey
from ringraft.state.legacy.kept_states import worth_keeping
from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import SHA256_BYTES, sha256_of, unpacked_map
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.queue.records import End, Item
from ringraft.state.training import commands as ops
from ringraft.state.training import generations, lag, loops
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.datasets import USABLE_SINCE, key_of, span_of
from ringraft.state.training.decide import play
from ringraft.state.training.games import TRAINING
from ringraft.state.training.generations import GENERATIONS_SINCE
from ringraft.state.training.records import AncestryRecord, DatasetRecord, GenerationRecord, Mixing, TrainingTables
from ringraft.state.training.trainers import MIXING_SHOWN_MS, trainer_of, trainers_of

ANCESTRIES_MAX = 4096
"""The most variants and experiments whose generations are recorded; as many as there are datasets."""
GENERATIONS_MAX = 100_000
"""The most generations in all: two months at a model a minute. The oldest of the longest line makes room."""
RECALLED_MAX = 500
"""The most generations in one ``RecallGenerations``."""

Records = dict[RecordId, Any]


class Ledger:
    """Collects the changes to the generations of one variant or experiment."""

    def __init__(self, tables: TrainingTables, key: str) -> None:
        self._tables = tables
        self._key = key
        self._records: Records = {}
        self._added: dict[bytes, int] = {}
        self.ancestry = generations.ancestry_of(tables, key)

    @classmethod
    def of(cls, tables: TrainingTables, key: str) -> Ledger | None:
        """None if the key's generations are not recorded now. The archive then numbers its models."""
        known = tables.ancestries.get(key)
        has_room = known is not None or len(tables.ancestries) < ANCESTRIES_MAX
        is_ready = tables.version >= GENERATIONS_SINCE and not (known is not None and known.awaits_recall)
        return cls(tables, key) if key and has_room and is_ready else None

    def get(self, number: int) -> GenerationRecord | None:
        name = self._key, number
        found: GenerationRecord | None = self._records.get(("generation", name), self._tables.generations.get(name))
        return found

    def add(self, new: GenerationRecord) -> None:
        """Record a generation whose number is above all others. If it has a state, that is the trainer's now."""
        self._added[new.model] = new.number
        self._records["generation", (self._key, new.number)] = new
        self._records |= play.thin_out(self._tables, self._key, new.number)
        self.ancestry = replace(self.ancestry, newest=new.number)
        if new.state:
            serial = self.ancestry.states + 1
            kept = (*self.ancestry.kept, (serial, new.number))
            self.ancestry = replace(self.ancestry, states=serial, kept=kept, state_of=new.number)
            if self._tables.version < loops.CONTROLLER_SINCE:
                self.keep_only(worth_keeping(self._tables, self.ancestry, self.get, self.number_of))

    def add_foreign(
        self,
        models: Sequence[bytes],
        at: EntryContext,
        imported: DatasetRecord | None = None,
        numbers: Sequence[tuple[bytes, int]] = (),
    ) -> None:
        """Number those of the models that have no generation yet. The last comes with the state of ``imported``.

        A model keeps the number that it has in ``numbers``, if the run has not reached it.
        """
        tables, key, wanted = self._tables, self._key, dict(numbers)
        dataset = imported or tables.datasets.get(key) or DatasetRecord(key, 0)
        planned = max((one.trained for one in tables.loops.values() if one.key == key and not one.has_ended), default=0)
        in_order = sorted(dict.fromkeys(models), key=lambda one: (one not in wanted, wanted.get(one, 0)))
        for model in (one for one in in_order if one and not self.number_of(one)):
            owner, parent, _ = _origin_of(tables, key, model)
            number = max(self.ancestry.newest + 1, planned + 1, wanted.get(model, 0))
            new = GenerationRecord(key, number, model, at.wall_ms)
            new = replace(new, position=dataset.totals.items, has_state=bool(dataset.state))
            if parent:
                new = replace(new, parent=parent, parent_key=owner, parent_model=model)
            if imported is not None and model == models[-1]:
                new = replace(new, state=imported.state, state_bytes=imported.state_bytes)
            self.add(new)
        if imported is not None:
            self.ancestry = replace(self.ancestry, state_of=self.number_of(models[-1]) if models else 0)

    def number_of(self, model: bytes) -> int:
        return self._added.get(model) or generations.number_of(self._tables, self._key, model)

    def keep_only(self, numbers: Sequence[int]) -> None:
        """Let go of the kept states of all other generations."""
        for _, number in self.ancestry.kept:
            if number not in numbers and (found := self.get(number)) is not None:
                self._records["generation", (self._key, number)] = replace(found, state=(), state_bytes=0)
        self.ancestry = replace(self.ancestry, kept=tuple(one for one in self.ancestry.kept if one[1] in numbers))

    def records(self) -> Records:
        if self.ancestry == generations.ancestry_of(self._tables, self._key):
            return self._records
        return self._evicted() | self._records | {("ancestry", self._key): self.ancestry}

    def _evicted(self) -> Records:
        tables = self._tables
        excess = min(len(self._added), len(tables.generations) + len(self._added) - GENERATIONS_MAX)
        if excess <= 0 or not tables.indexes.generations:
            return {}
        key, numbers = max(tables.indexes.generations.items(), key=lambda pair: (len(pair[1]), pair[0]))
        kept = generations.kept(tables, key)
        oldest = [number for number in numbers[: excess + len(kept)] if number not in kept]
        records: Records = {}
        for number in oldest[:excess]:
            records["generation", (key, number)] = None
            records |= play.without_generation(tables, key, number)
        return records


def with_trained(
    tables: TrainingTables, item: Item, end: End, model: bytes | None, others: Mapping[RecordId, Any]
) -> Records:
    """Record the model of a completed training, if it gave one. ``others`` are the completion's other changes."""
    new, key = item.spec.new, key_of(item.spec.new)
    ledger = Ledger.of(tables, key) if new.work_type == TRAINING else None
    if ledger is None or item.grant is None:
        return {}
    before = tables.datasets.get(key)
    after: DatasetRecord = others.get(("dataset", key), before) or DatasetRecord(key, 0)
    resumes = new.has_state and before is not None and bool(before.state)
    if new.has_state:
        ledger.ancestry = _with_mixing(tables, ledger.ancestry, item, end)
    if model is None:
        return ledger.records()
    result, config = TrainingResult.of(unpacked_map(end.result)), TrainingConfig.of(unpacked_map(new.config))
    given = sha256_of(result.from_model) or sha256_of(config.model)
    # A state without a generation was imported, or left by a training that gave no model. ``line_of`` takes it for
    # a state of the given model, and the window was chosen by that.
    if resumes and (ledger.ancestry.state_of or tables.version < USABLE_SINCE):
        parent = ledger.get(ledger.ancestry.state_of)
        origin = (key, ledger.ancestry.state_of, parent.model if parent is not None else b"")
    else:
        origin = _origin_of(tables, key, given or b"")
    has_state = new.has_state and bool(after.state)
    ledger.add(
        GenerationRecord(
            key,
            _next_number(tables, item, ledger.ancestry),
            model,
            end.wall_ms,
            item.spec.work_id,
            item.grant.node_id,
            new.game[1] if new.game else 0,
            parent=origin[1],
            parent_key="" if origin[0] == key else origin[0],
            parent_model=origin[2],
            is_from_state=resumes,
            span=new.span,
            left_out=new.left_out,
            abandoned=new.abandoned,
            lag=lag.measure(tables, item, given or b""),
            position=span.end.items if (span := span_of(new)) else after.totals.items,
            has_state=has_state,
            state=after.state if has_state else (),
            state_bytes=after.state_bytes if has_state else 0,
        )
    )
    return ledger.records()


def _with_mixing(tables: TrainingTables, ancestry: AncestryRecord, item: Item, end: End) -> AncestryRecord:
    """Note a training that changed the state of another's run, or that found none although the run had models."""
    head, mixing = generations.head(tables, ancestry.key), ancestry.mixing
    trainers = trainers_of(tables, ancestry.key)
    is_foreign = bool(trainers) and trainers[0] != trainer_of(tables, item)
    if not (is_foreign or generations.would_restart(tables, ancestry.key)):
        return ancestry
    if mixing is not None and end.wall_ms - mixing.wall_ms < MIXING_SHOWN_MS:
        head = mixing.after
    return replace(ancestry, mixing=Mixing(item.spec.work_id, trainers[0] if is_foreign else "", head, end.wall_ms))


def _next_number(tables: TrainingTables, item: Item, ancestry: AncestryRecord) -> int:
    """A loop's numbers may be ahead, because earlier releases also numbered models that were only rated."""
    loop, planned = loops.loop_of(tables, item), 0
    if loop is not None and loop.key == ancestry.key:
        planned = loops.next_generation(tables, loop) if loop.order else loops.generation_of(tables, item)
    return max(ancestry.newest + 1, planned)


def _origin_of(tables: TrainingTables, key: str, model: bytes) -> tuple[str, int, bytes]:
    """(key, generation, model) of a model that this key or another of its variant has; else its generation is 0."""
    if not model or (key, model) in tables.indexes.model_generations:
        return key, generations.number_of(tables, key, model), model
    variant = RunKey.of(key).variant
    owner = generations.first_owner(tables, generations.runs_of(tables, variant), model) or key
    return owner, generations.number_of(tables, owner, model), model


def with_promoted(tables: TrainingTables, key: str, promotion: Decision, at: EntryContext) -> Records:
    """Number a model that a gauntlet promotes, if it was trained elsewhere."""
    ledger, best = Ledger.of(tables, key), promotion.records.get(("config", key))
    if ledger is None or best is None:
        return {}
    ledger.add_foreign((best.model,), at)
    return ledger.records()


def without_states(tables: TrainingTables, key: str) -> Records:
    """Let go of the kept states of a dataset that is deleted."""
    ledger = Ledger(tables, key)
    ledger.keep_only(())
    ledger.ancestry = replace(ledger.ancestry, state_of=0)
    return ledger.records()


def without_kept_state(tables: TrainingTables, file: bytes) -> Records:
    """Let go of the kept states that have this file, for example because it is lost."""
    records: Records = {}
    for key in sorted(tables.ancestries):
        ledger = Ledger(tables, key)
        ledger.keep_only(
            [one for one in generations.kept(tables, key) if file not in tables.generations[key, one].state]
        )
        records |= ledger.records()
    return records


def awaiting_recall(tables: TrainingTables, at: EntryContext) -> Decision:
    """At the upgrade: the numbers of the models so far are known only to the archive."""
    keys = {*tables.lineages, *(key for key, one in tables.configs.items() if one.promotions)} - {""}
    return Decision(
        Done({}), records={("ancestry", key): AncestryRecord(key, awaits_recall=True) for key in sorted(keys)}
    )


def recall_basis(tables: TrainingTables, key: str) -> bytes:
    """What changes when a key gets another model."""
    lineage = tables.lineages.get(key)
    return (lineage.models[-1] if lineage else b"") + tables.best_model(key)


@decides(ops.RecallGenerations)
def recall(tables: TrainingTables, op: ops.RecallGenerations, at: EntryContext) -> Decision | Rejected:
    hashes = (model for one in op.generations for model in (one[1], one[4] or one[1]))
    if len(op.generations) > RECALLED_MAX or any(len(model) != SHA256_BYTES for model in hashes):
        return Rejected("invalid_field", f"send at most {RECALLED_MAX} generations, each with its model's SHA-256")
    ledger, answer = Ledger(tables, op.key), Done({"status": "recalled"})
    if not ledger.ancestry.awaits_recall:
        return Decision(answer)
    game = game_of_variant(tables, op.key)
    dataset = tables.datasets.get(op.key) or DatasetRecord(op.key, 0)
    has_state = game is not None and game.has_state and bool(dataset.state)
    for number, model, wall_ms, work_id, parent_model in op.generations:
        if number <= ledger.ancestry.newest:
            continue
        new = GenerationRecord(op.key, number, model, wall_ms, work_id, has_state=has_state)
        new = replace(new, parent=ledger.number_of(parent_model), parent_model=parent_model)
        if has_state and work_id:
            # Each training went on from the one before it, whatever model it was given.
            if (previous := ledger.get(ledger.ancestry.state_of)) is not None:
                new = replace(new, parent=previous.number, parent_model=previous.model, is_from_state=True)
            ledger.ancestry = replace(ledger.ancestry, state_of=number)
            if work_id == dataset.state_by:
                new = replace(new, state=dataset.state, state_bytes=dataset.state_bytes, position=dataset.totals.items)
        ledger.add(new)
    if op.basis == recall_basis(tables, op.key):
        ledger.ancestry = replace(ledger.ancestry, awaits_recall=False)
    return Decision(answer, records=ledger.records())

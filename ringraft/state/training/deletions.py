"""Deleted runs. This module reads what is left of them, and says how a deletion works as a whole.

A deletion frees only what the run itself made, and what nothing else refers to. So does that of a group's or an
item's files, which removes no record.

1. ``api/training/deletion.py`` stores *lists* of the files that the runs made (``duties/run_files.py``), and sends
   ``DeleteRuns``.
2. A run can have too many records for one entry, so ``decide/deletion.py`` removes them in steps, which any leader goes
   on with. Meanwhile no command may use those runs.
3. The archive keeps its rows, so a voter that was down and a backup need nothing but the state. Readers leave out the
   rows from before a ``DeletedRunRecord``. The results of the run's models still count in the ratings of the others.
4. The generations that other runs descend from move to a key of their own, the run's *remains*, so its name is free.
   Their models stay as long as the remains do.
5. ``duties/deletions.py`` frees the listed files, except those that anything else refers to.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from ringraft.run_key import RunKey
from ringraft.state.model import TOKENS_PER_ENTRY
from ringraft.state.queue.records import SEQS_PER_ENTRY, Item
from ringraft.state.queue.scheduling.policy import OPERATOR
from ringraft.state.training import generations
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import TRAINING
from ringraft.state.training.generations import REMAINS_MARK
from ringraft.state.training.loops import origin_of
from ringraft.state.training.records import DeletedRunRecord, ResultSelection, TrainingTables
from ringraft.state.training.runs import all_runs

DELETIONS_SINCE: Final = 11
OWN_FILES_SINCE: Final = 12
"""Since this version, a deletion spares the names of models that came from elsewhere, and of a fork's ancestors."""


def is_of_game(tables: TrainingTables, key: str, game: str) -> bool:
    """Return whether a run is of this game, on any board that the game has or had."""
    board_type = RunKey.of(key).board_type
    return board_type == game or (RunKey.split_board(board_type)[0] == game and board_type not in tables.games)


def keys_of_game(tables: TrainingTables, game: str) -> set[str]:
    """Return the runs of a game, and each of its variants that has a record or unfinished work."""
    keys = {*all_runs(tables), *tables.configs, *tables.costs, *tables.result_exclusions, *tables.agent_names}
    keys.update(key_of(campaign.order) for campaign in tables.campaigns.values())
    keys.update(key_of(schedule.order.item) for schedule in tables.schedules.values())
    keys.update(key_of(tables.items[next(iter(ids))].spec.new) for ids in tables.indexes.run_items.values())
    own = {key for key in keys if is_of_game(tables, key, game)}
    return own | {RunKey.of(key).variant for key in own}


def is_being_deleted(tables: TrainingTables, key: str) -> bool:
    for deletion in tables.deletions.values():
        if key in deletion.keys or (deletion.game and not deletion.is_done and is_of_game(tables, key, deletion.game)):
            return True
    return False


def deleted_wall_ms(tables: TrainingTables, key: str) -> int:
    """Return the time up to which the archive's rows under this key are of a deleted run, or -1."""
    record = tables.deleted_runs.get(key)
    return -1 if record is None else record.wall_ms


def first_token(tables: TrainingTables, key: str) -> int:
    """Return the fencing token below which the attempts under this key are of a deleted run, or 0."""
    record = tables.deleted_runs.get(key)
    return 0 if record is None else record.seq // SEQS_PER_ENTRY * TOKENS_PER_ENTRY


def game_deleted_wall_ms(tables: TrainingTables, key: str) -> int:
    """Return the time up to which the results and plans of a run's variant are of a deleted game, or -1."""
    record = tables.deleted_runs.get(RunKey.of(key).variant)
    return -1 if record is None or record.game_wall_ms is None else record.game_wall_ms


def deleted_in(tables: TrainingTables, variant: str) -> list[DeletedRunRecord]:
    return [record for key, record in tables.deleted_runs.items() if RunKey.of(key).variant == variant]


def run_of(item: Item) -> str:
    """Return the key of the run that an item is a part of, or an empty string.

    A tournament or a test of two files has its variant's key too, without being a part of the unnamed run.
    """
    new, origin = item.spec.new, origin_of(item.spec)
    is_part = new.experiment or new.work_type in ("selfplay", TRAINING) or (origin is not None and origin.loop)
    return key_of(new) if is_part else ""


def is_of_deleted_run(tables: TrainingTables, item: Item) -> bool:
    key = key_of(item.spec.new)
    return is_being_deleted(tables, key) or was_in_deleted_run(tables, key, item.spec.seq)


def was_in_deleted_run(tables: TrainingTables, key: str, seq: int) -> bool:
    """Return whether the item with this sequence number was added before a run of this key was deleted."""
    record = tables.deleted_runs.get(key)
    return record is not None and seq < record.seq


def group_owner(group: str, submitter: str = "") -> str:
    """Return the name under which a group, or a submitter's part of it, has files. No run's key has a space."""
    return f"{submitter} in the group {group}" if submitter else f"the group {group}"


def submitter_of(item: Item) -> str:
    return item.spec.submitter or item.spec.author or OPERATOR


def item_owner(work_id: str) -> str:
    return f"the item {work_id.lower()}"


def has_deleted_outputs(tables: TrainingTables, item: Item) -> bool:
    deleted_ms = outputs_deleted_wall_ms(tables, item.spec.id, item.spec.new.group or "", submitter_of(item))
    return item.end is not None and item.end.wall_ms <= deleted_ms


def outputs_deleted_wall_ms(tables: TrainingTables, work_id: str, group: str, submitter: str) -> int:
    """Return when an item's files were last deleted, alone or with its group, or -1."""
    owners = item_owner(work_id), group_owner(group), group_owner(group, submitter)
    return max((record.wall_ms for record in filter(None, map(tables.deleted_outputs.get, owners))), default=-1)


def remains_of(key: str, number: int) -> str:
    """Return the key of the generations that the deletion with this number leaves of a run."""
    variant, name = RunKey.split(key)
    return RunKey.join(variant, f"{name}{REMAINS_MARK}{number // SEQS_PER_ENTRY}")


def kept_for_leagues(tables: TrainingTables) -> set[bytes]:
    """Return the models of deleted runs that are in the leagues of their forks."""
    members = (member for record in tables.leagues.values() for member in record.league.members)
    return {bytes.fromhex(member.agent) for member in members if generations.is_remains(member.run)}


def models_of_remains(tables: TrainingTables) -> Iterator[list[bytes]]:
    for key in list(filter(generations.is_remains, tables.ancestries)):
        yield [tables.generations[key, number].model for number in generations.numbers(tables, key)]


def model_in_use(tables: TrainingTables, variant: str, without: str | None = None) -> Callable[[bytes], bool]:
    """Return the test whether a pin, an upload, a league or a run of the variant has a model. One can be left out."""
    runs = [key for key in tables.ancestries if RunKey.of(key).variant == variant and key != without]
    if tables.version < OWN_FILES_SINCE:
        runs = [key for key in runs if not generations.is_remains(key)]
    leagues = (record.league for name, record in tables.leagues.items() if tables.loops[name].key != without)
    members = {member.agent for league in leagues for member in league.members}

    def is_in_use(model: bytes) -> bool:
        if model in tables.pins or model in tables.uploads or model.hex() in members:
            return True
        return any((key, model) in tables.indexes.model_generations for key in runs)

    return is_in_use


def dropped_results(tables: TrainingTables, variant: str) -> Iterator[ResultSelection]:
    """Yield the results that no longer count, because their game was deleted."""
    if (until_ms := game_deleted_wall_ms(tables, variant)) >= 0:
        yield ResultSelection(until_wall_ms=until_ms + 1)


def loops_of_reused_names(tables: TrainingTables, variant: str) -> dict[str, str]:
    """Return the key of each loop that may have played the same games as a deleted run's (``history.repeats``)."""
    keys: dict[str, str] = {}
    for record in deleted_in(tables, variant):
        living = (name for name, loop in tables.loops.items() if loop.key == record.key)
        if len(loops := {*record.repeated_loops, *record.loops, *living}) > 1:
            keys |= dict.fromkeys(loops, record.key)
    return keys

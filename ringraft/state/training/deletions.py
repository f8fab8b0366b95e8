"""Deleted runs. This module reads what is left of them, and says how a deletion works as a whole.

1. ``api/training/deletion.py`` stores *lists* of the runs' files (``duties/run_files.py``), and sends ``DeleteRuns``.
2. A run can have too many records for one entry, so ``decide/deletion.py`` removes them in steps, which any leader goes
   on with. Meanwhile no command may use those runs.
3. The archive keeps its rows, so a voter that was down and a backup need nothing but the state. Readers leave out the
   rows from before a ``DeletedRunRecord``. The results of the run's models still count in the ratings of the others.
4. The generations that other runs descend from move to a key of their own, the run's *remains*, so its name is free.
5. ``duties/deletions.py`` lets the listed files expire early, except those that another run or a pin has.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from ringraft.run_key import RunKey
from ringraft.state.queue.records import SEQS_PER_ENTRY, Item
from ringraft.state.training import generations
from ringraft.state.training.datasets import key_of
from ringraft.state.training.generations import REMAINS_MARK
from ringraft.state.training.records import DeletedRunRecord, ResultSelection, TrainingTables

DELETIONS_SINCE: Final = 11


def all_runs(tables: TrainingTables) -> set[str]:
    """Return the key of each run that has a record."""
    keys = {*tables.datasets, *tables.lineages, *tables.ancestries, *(loop.key for loop in tables.loops.values())}
    # The self-play of a named run gives its variant a record too.
    keys.update(key for key, config in tables.configs.items() if config.promotions)
    return {key for key in keys if key and not generations.is_remains(key)}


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


def game_deleted_wall_ms(tables: TrainingTables, key: str) -> int:
    """Return the time up to which the results and plans of a run's variant are of a deleted game, or -1."""
    record = tables.deleted_runs.get(RunKey.of(key).variant)
    return -1 if record is None or record.game_wall_ms is None else record.game_wall_ms


def deleted_in(tables: TrainingTables, variant: str) -> list[DeletedRunRecord]:
    return [record for key, record in tables.deleted_runs.items() if RunKey.of(key).variant == variant]


def is_of_deleted_run(tables: TrainingTables, item: Item) -> bool:
    key = key_of(item.spec.new)
    record = tables.deleted_runs.get(key)
    return is_being_deleted(tables, key) or (record is not None and item.spec.seq < record.seq)


def remains_of(key: str, number: int) -> str:
    """Return the key of the generations that the deletion with this number leaves of a run."""
    variant, name = RunKey.split(key)
    return RunKey.join(variant, f"{name}{REMAINS_MARK}{number // SEQS_PER_ENTRY}")


def kept_for_leagues(tables: TrainingTables) -> set[bytes]:
    """Return the models of deleted runs that are in the leagues of their forks."""
    members = (member for record in tables.leagues.values() for member in record.league.members)
    return {bytes.fromhex(member.agent) for member in members if generations.is_remains(member.run)}


def model_in_use(tables: TrainingTables, variant: str, without: str | None = None) -> Callable[[bytes], bool]:
    """Return the test whether a pin, a league or a run of the variant has a model. One run can be left out."""
    runs = [key for key in generations.runs_of(tables, variant) if key != without]
    leagues = (record.league for name, record in tables.leagues.items() if tables.loops[name].key != without)
    members = {member.agent for league in leagues for member in league.members}

    def is_in_use(model: bytes) -> bool:
        if model in tables.pins or model.hex() in members:
            return True
        return any((key, model) in tables.indexes.model_generations for key in runs)

    return is_in_use


def is_repeated(tables: TrainingTables, record: DeletedRunRecord) -> bool:
    """Return whether a new run of this name has trained the first model of a deleted one."""
    key, numbers_of = record.key, tables.indexes.model_generations
    same = (
        tables.generations[key, number] for model in record.first_models for number in numbers_of.get((key, model), ())
    )
    return any(generation.work_id and generation.wall_ms > record.wall_ms for generation in same)


def dropped_results(tables: TrainingTables, variant: str) -> Iterator[ResultSelection]:
    """Yield the results that no longer count: those of a deleted game, and of loops that a new run plays again.

    A new run with the old name and seed trains the same models. It would inherit their games, and count them twice.
    """
    if (until_ms := game_deleted_wall_ms(tables, variant)) >= 0:
        yield ResultSelection(until_wall_ms=until_ms + 1)
    for record in deleted_in(tables, variant):
        for loop_id in (*record.repeated_loops, *(record.loops if is_repeated(tables, record) else ())):
            yield ResultSelection(item=loop_id, until_wall_ms=record.wall_ms + 1)

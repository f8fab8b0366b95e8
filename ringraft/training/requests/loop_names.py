"""The loop that a request names: by its run, by its id, or by the start of that."""

from __future__ import annotations

from ringraft.base.request_error import RequestError
from ringraft.run_key import RunKey
from ringraft.state.model import LOOP_PREFIX
from ringraft.state.records import LoopRecord
from ringraft.state.tables import Tables
from ringraft.state.training.boards import registered_name
from ringraft.training.history.loops import settings_of
from ringraft.training.requests import game_catalog, variants

PREFIX_DIGITS_MIN = 3
"""A shorter start of an id is likely a slip, and could cancel the wrong plan."""
IDS_SHOWN = 5


def id_of(tables: Tables, given: str, *, is_exact: bool = False) -> str:
    """Return the id of the loop that ``given`` names. Raises RequestError if it is ambiguous, or a run without a loop.

    Any other unknown word is returned, because the archive may know it as an id.

    A game may be in any case, and stands for any of its variants. Unless ``is_exact``, a game that has no run without a
    name stands for the only current loop of its other runs.
    """
    word = given.lower()
    if word in tables.loops:
        return word
    records = sorted(tables.loops.values(), key=lambda loop: (loop.created_wall_ms, loop.loop_id))
    run = RunKey.parse(given)
    key = variants.find(tables, run.run, variants.Use.READ)
    game = game_catalog.variant_with_board(tables, run.variant).lower()
    of_game = [loop for loop in records if game in _game_names(tables, loop)]
    loops = _current([loop for loop in records if loop.key == key])
    if not loops and not (run.name and variants.is_used(tables, key)):
        loops = _current([loop for loop in of_game if loop.experiment == run.name])
    # A run's games and models outlast the record of its loop.
    has_own_run = loops or RunKey.has_name(given) or variants.is_used(tables, key)
    digits = word.removeprefix(LOOP_PREFIX)
    if not loops and len(digits) >= PREFIX_DIGITS_MIN:
        loops = [loop for loop in records if loop.loop_id.startswith(LOOP_PREFIX + digits)]
    if not (loops or has_own_run or is_exact):
        loops = _current(of_game)
    if len(loops) > 1:
        choices = ", ".join(f"{loop.loop_id} ({loop.key})" for loop in loops[-IDS_SHOWN:])
        raise RequestError("not_found", f"{given} stands for {len(loops)} loops; give a whole id or run: {choices}")
    if loops:
        return loops[0].loop_id
    if has_own_run or game_catalog.find(tables, given) is not None:
        hint = variants.missing_run_hint(tables, key, "add --all-seeds, or name one of its runs")
        raise RequestError("not_found", f"there is no loop of the run {given}{hint}")
    return word


def unfinished_runs(tables: Tables, record: LoopRecord) -> list[str]:
    """Return the other runs of a loop's game that have an unfinished loop. A user may have meant one of them."""
    game = registered_name(tables, record.key)
    runs = {loop.key for loop in tables.loops.values() if not loop.has_ended}
    return sorted(run for run in runs - {record.key} if registered_name(tables, run) == game)


def _current(records: list[LoopRecord]) -> list[LoopRecord]:
    """The unfinished loops, or else the last one of each run."""
    return [loop for loop in records if not loop.has_ended] or list({loop.key: loop for loop in records}.values())


def _game_names(tables: Tables, record: LoopRecord) -> set[str]:
    """The names of a loop's game, board and variant."""
    names = (settings_of(record).board_type or record.class_key, record.class_key, registered_name(tables, record.key))
    return {name.lower() for name in names}

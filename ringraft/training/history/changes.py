"""A run's changes of settings and code, as the API shows them, and the generations from before them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ringraft.games.loop_settings import SETTINGS, is_restored
from ringraft.responses.parts import RunChange
from ringraft.state.records import GenerationRecord
from ringraft.state.tables import Tables
from ringraft.state.training import changes, generations, protection
from ringraft.state.training.boards import board_of, registered_name
from ringraft.state.training.decide.change import newest_loop
from ringraft.state.training.games import versions_of
from ringraft.state.view import rfc3339


def changes_view(tables: Tables, key: str) -> list[RunChange]:
    """Return a run's recorded changes, oldest first. Code that a finished run never trained with is no change."""
    rows: list[RunChange] = []
    has_finished = changes.has_finished(tables, key)
    for change in changes.changes_of(tables, key):
        # A loop that leaves out ``generations``, as an endless one does, has changed nothing.
        differences = [one for one in changes.differences_in(change) if (one.name, one.new) != ("generations", None)]
        versions = change.versions
        if not differences and versions is None:
            continue
        first = changes.first_with(tables, key, change)
        if versions is not None and has_finished and first > generations.newest(tables, key):
            continue
        rows.append(
            {
                "at": rfc3339(change.wall_ms),
                "generation": first,
                "by": change.by,
                "loop": change.loop_id or None,
                "settings": [{"name": one.name, "old": one.old, "new": one.new} for one in differences],
                "version": None if versions is None else {"old": versions[0], "new": versions[1]},
                "text": changes.text_of(differences, versions),
                "label": changes.text_of([one for one in differences if _bears_on_learning(one.name)], versions),
            }
        )
    return rows


def _bears_on_learning(name: str) -> bool:
    return is_restored(name) or bool(SETTINGS[name].affects)


def before_changes(tables: Tables, key: str) -> Iterator[int]:
    """Yield the generations from which other settings or other code went on, newest first and each once."""
    seen = set()
    for change in reversed(changes.changes_of(tables, key)):
        if change.versions is None and not any(is_restored(one.name) for one in changes.differences_in(change)):
            continue
        first = generations.generation(tables, key, changes.first_with(tables, key, change))
        if first is None or first.parent_key or first.parent in seen:
            continue
        seen.add(first.parent)
        parent = generations.generation(tables, key, first.parent)
        if parent is not None and protection.can_go_back_to(tables, parent):
            yield parent.number


def original(tables: Tables, key: str, number: int) -> GenerationRecord | None:
    """Return a generation as the run that trained it has it. A fork begins with a copy of another run's."""
    generation, seen = generations.generation(tables, key, number), {key}
    while generation is not None and (parent := generations.ancestry_of(tables, generation.key).forked_from):
        if parent[1] != number or parent[0] in seen:
            break
        seen.add(parent[0])
        copied = generations.generation(tables, *parent)
        generation = copied if copied is not None and copied.model == generation.model else None
    return generation


def settings_at(tables: Tables, key: str, number: int) -> dict[str, Any]:
    """Return the loop's settings and the game's parameters that trained a generation, as far as the record goes."""
    generation = original(tables, key, number)
    if generation is None or not generation.work_id or (loop := newest_loop(tables, generation.key)) is None:
        return {}
    settings = changes.settings_before(loop, changes.changes_after(tables, generation))
    settings.pop("trainer_plays", None)  # A loop's config has this fact about its game beside the settings.
    for game in versions_of(tables, registered_name(tables, loop.class_key)):
        if game.version == generation.game_version:
            of_board = game.declaration.boards.get(board_of(tables, loop.key))
            settings = changes.named_params(game.declaration.params) | changes.named_params(of_board) | settings
    return dict(sorted(settings.items()))

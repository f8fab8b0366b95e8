"""Finds the models that a worker has had a part in, and the rollback that removes them."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ringraft.api.training import exclusions
from ringraft.base.timeslice import yield_to_others
from ringraft.responses.admin import ModelsOfNode
from ringraft.run_key import RunKey
from ringraft.state.model import Rejected
from ringraft.state.records import GenerationRecord, Selection
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.datasets import fixed_window, games_of
from ringraft.state.training.exclusions import Filter, rules_of
from ringraft.state.training.volumes import concerning, volumes_of

VOLUMES_AT_ONCE: Final = 50
AT_ONCE: Final = 500
"""Generations that are examined between two yields to the event loop."""


class _Played(NamedTuple):
    """Where a worker's games are in a dataset."""

    positions: Sequence[int]
    sealed: list[tuple[int, int]]
    """The ranges of the volumes that have any. A window that overlaps one counts as having had one of its games."""

    def count_in(self, first: int, end: int) -> int:
        overlapping = bisect_left(self.sealed, (end,)) - bisect_right(self.sealed, first, key=lambda one: one[1])
        return bisect_left(self.positions, end) - bisect_left(self.positions, first) + max(0, overlapping)


async def models_of(tables: Tables, own: Selection) -> list[ModelsOfNode]:
    """The generations that the selected worker trained, those that were trained on its games, and their descendants."""
    played: dict[str, _Played] = {}
    for key, dataset in list(tables.datasets.items()):
        found = _Played(array("q", [one async for one in exclusions.positions(tables, dataset, Filter([own]))]), [])
        for count, volume in enumerate(volumes_of(tables, tables.datasets.get(key, dataset))):
            if concerning(volume, [own]):
                found.sealed.append((volume.before.items, volume.after.items))
            if count % VOLUMES_AT_ONCE == 0:
                await yield_to_others()
        if any(found):
            played[key] = found
    affected: dict[str, dict[int, GenerationRecord]] = {}
    # A parent is older than its child, also in another experiment.
    for count, one in enumerate(sorted(tables.generations.values(), key=lambda one: one.wall_ms)):
        is_child = one.parent in affected.get(one.parent_key or one.key, ())
        if is_child or _has_trained(own, one) or _had_its_games(tables, own, one, played):
            affected.setdefault(one.key, {})[one.number] = one
        if count % AT_ONCE == 0:
            await yield_to_others()
    rows = (_row(tables, key, own, affected[key]) for key in sorted(affected) if not generations.is_remains(key))
    return [row for row in rows if row is not None]


def _has_trained(own: Selection, one: GenerationRecord) -> bool:
    return one.node_id.lower() == own.node and one.wall_ms >= own.since_wall_ms


def _had_its_games(tables: Tables, own: Selection, one: GenerationRecord, played: Mapping[str, _Played]) -> bool:
    window = fixed_window(one)
    if window is None:
        return False
    span = window.span
    key = games.key if (games := games_of(tables, one.key)).born == span.born else ""
    count = played[key].count_in(span.start.items, span.end.items) if key in played else 0
    if not count or window.left_out is None or window.left_out.items < count:
        return count > 0
    distrust = tables.distrusts.get(own.node)
    since = [rule.wall_ms for rule in rules_of(tables, key) if rule.selection == Selection(node=own.node)]
    since += [distrust.wall_ms] if distrust is not None and distrust.since_wall_ms <= own.since_wall_ms else []
    return not any(wall_ms <= one.wall_ms for wall_ms in since)


def _row(tables: Tables, key: str, own: Selection, affected: Mapping[int, GenerationRecord]) -> ModelsOfNode | None:
    """None if rollbacks have left all of them behind."""
    numbers = sorted(number for number in affected if not generations.is_abandoned(tables, key, number))
    if not numbers:
        return None
    earlier = (
        number
        for number in (generations.kept(tables, key) or generations.numbers(tables, key))[::-1]
        if number < numbers[0] and not generations.is_abandoned(tables, key, number)
    )
    to = next((one for one in earlier if not isinstance(generations.to_go_on_from(tables, key, one), Rejected)), None)
    run = " --name ".join(filter(None, RunKey.split(key)))
    return {
        "dataset": key,
        "generations": numbers,
        "trained_on_it": [number for number in numbers if _has_trained(own, affected[number])],
        "rollback_to": to,
        "rollback": None if to is None else f"ringraft model rollback {run} --to {to}",
    }

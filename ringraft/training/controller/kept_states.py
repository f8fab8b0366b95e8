"""Chooses the trainer's states that a run keeps, so that it can be rolled back or forked."""

from __future__ import annotations

from itertools import islice
from typing import Final

from ringraft.state.commands import DropStates
from ringraft.state.records import AncestryRecord
from ringraft.state.tables import Tables
from ringraft.state.training import generations, loops, protection
from ringraft.state.training.trainers import MIXING_SHOWN_MS
from ringraft.training.history.changes import before_changes

NEWEST_STATES: Final = 3
EARLY_STATE_LIFE: Final = 16
"""The state of the 1st, 2nd, 4th, 8th… training stays for this many times as many trainings."""
CHANGES_KEPT: Final = 3
"""The state from just before a change of settings or code is kept for this many of the newest changes."""
ROLLBACKS_KEPT: Final = 3


def drop_states(tables: Tables, key: str, now_wall_ms: int) -> DropStates | None:
    """Return the command that lets go of the states that are no longer worth keeping, if there are any."""
    ancestry = generations.ancestry_of(tables, key)
    if ancestry.rollbacks and ancestry.rollbacks[-1].newest == ancestry.newest:
        return None  # A rollback deletes nothing. States only make room for those of further trainings.
    ranked = _rank_states(tables, ancestry, now_wall_ms)
    keeping = ranked[: tables.limits.kept_states_max]
    dropped = tuple(number for number in generations.kept(tables, key) if number not in keeping)
    if not dropped:
        return None
    return DropStates(key, loops.revision_of(tables, key, None), dropped)


def _rank_states(tables: Tables, ancestry: AncestryRecord, now_wall_ms: int) -> list[int]:
    """Return the generations whose states are worth keeping, the most valuable first."""
    newest_first = [number for _, number in reversed(ancestry.kept)]
    wanted = _wanted_by_users(tables, ancestry, now_wall_ms)
    before_versions = [number for number in newest_first if _is_last_of_version(tables, ancestry.key, number)]
    spaced = [number for serial, number in reversed(ancestry.kept) if ancestry.states - serial < _life(tables, serial)]
    strength = protection.strength_of(tables, ancestry.key)
    # Any of the models whose ratings have not been read may turn out to be the strongest.
    unrated = [number for _, number in ancestry.kept if strength is not None and number >= strength.generation]
    ranked = [
        *newest_first[:1],
        *_strongest(tables, ancestry.key),
        *(number for number in newest_first if number in wanted),
        *islice(before_changes(tables, ancestry.key), CHANGES_KEPT),
        *protection.strongest_of(tables, ancestry.key),
        *newest_first[:NEWEST_STATES],
        *_abandoned_strongest(ancestry),
        *before_versions[:CHANGES_KEPT],
        *spaced,
        *unrated,
    ]
    return [number for number in dict.fromkeys(ranked) if number in newest_first]


def with_kept_window(tables: Tables, key: str) -> list[int]:
    """Return the generations whose games stay too: the strongest, and those before the last changes."""
    return sorted({*_strongest(tables, key), *islice(before_changes(tables, key), CHANGES_KEPT)})


def _strongest(tables: Tables, key: str) -> list[int]:
    """A fall leads back to the model that it was measured against, even if the ratings have moved since."""
    check = protection.check_of(tables, key)
    measured = [check.strongest] if check is not None and (check.step or check.fall_elo) else []
    return [*measured, *protection.strongest_of(tables, key)[:1]]


def _abandoned_strongest(ancestry: AncestryRecord) -> list[int]:
    """Return the strongest generations that the newest rollbacks have abandoned, as one that went too far back does."""
    numbers = (number for rollback in reversed(ancestry.rollbacks[-ROLLBACKS_KEPT:]) for number in rollback.strongest)
    return [number for number in numbers if generations.is_within(ancestry.abandoned, number)]


def _wanted_by_users(tables: Tables, ancestry: AncestryRecord, now_wall_ms: int) -> set[int]:
    """Return the best model's generation, and those that undo a recent mixing or the last rollback."""
    wanted = set()
    if ancestry.key in tables.configs:
        wanted.add(generations.number_of(tables, ancestry.key, tables.configs[ancestry.key].model))
    if ancestry.mixing is not None and now_wall_ms - ancestry.mixing.wall_ms < MIXING_SHOWN_MS:
        wanted.add(ancestry.mixing.after)
    if ancestry.rollbacks:
        last = ancestry.rollbacks[-1]
        wanted |= {last.to, last.left}
    return wanted


def _life(tables: Tables, serial: int) -> int:
    """Return for how many trainings a state stays: twice the largest power of two that divides its serial number.

    So the gap at a distance of d trainings is below 2 d. Early states stay longer, or a run that has been bad for as
    long as it was good would have no good one left.
    """
    life = 2 * tables.limits.kept_states_per_doubling * (serial & -serial)
    if serial.bit_count() == 1:
        return max(life, EARLY_STATE_LIFE * serial)
    return life


def _is_last_of_version(tables: Tables, key: str, number: int) -> bool:
    """Return whether another version of the game's code went on from this generation's state."""
    child = generations.generation(tables, key, number + 1)
    if child is None or not child.is_from_state or child.parent != number:
        return False
    return tables.generations[key, number].game_version != child.game_version

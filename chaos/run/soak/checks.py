"""The soak's rules: nothing is lost or counted twice, ratings are honest, and the right notices arrive. It is pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from chaos.checkers.history import Violation
from chaos.run.soak.game import ANCHOR_ELO, Journal
from ringraft.responses.ratings import Rating
from ringraft.responses.training import Generation, PlayedItem
from ringraft.training.ratings.statistics import Z_95

ERRORS_MAX: Final = 5.5
"""The standard errors by which one of hundreds of ratings is off in fewer than one of 100,000 correct runs."""
CLAIMED: Final = re.compile(r"action=claimed work_id=(\S+) .*type=(?:selfplay|evaluation)")
ACKNOWLEDGED: Final = re.compile(r"acknowledged a report action=complete work_id=(\S+) ")
FAIR: Final = re.compile(r"Voter \S+ is down")
"""Whether a voter that was killed or starved is away for long enough depends on this machine's speed."""
PAUSED_BY_RESTORE: Final = "is paused: this cluster was restored from a backup"
"""A restore pauses the pool. That is told unless the run resumes the pool before the leader's next look."""


@dataclass(frozen=True, slots=True)
class Ledger:
    """What one voter says of the run while the loop is paused."""

    played: Sequence[PlayedItem]
    unplayed: Collection[str]
    """The self-play items that wait, or were cancelled."""
    generations: Sequence[Generation]
    results: Sequence[str]
    """The item of each match result."""
    totals: Mapping[str, tuple[int, int]]
    """By name: a total that the voter keeps, and what the lists above add up to."""


def ledger(now: Ledger, before: Ledger | None, journal: Journal) -> Iterator[Violation]:
    ids = [one["work_id"] or "" for one in now.played]
    files = [file["sha256"] for one in now.played for file in one["files"]]
    trainings = [one["work_id"] or "" for one in now.generations]
    for names in (ids, files, trainings, now.results):
        if twice := [name for name, count in Counter(names).items() if count > 1]:
            yield Violation("counted_twice", f"{len(twice)} are listed more than once, such as {twice[0]}")
    numbers = {int(name.rpartition(".")[2]) for name in (*ids, *now.unplayed)}
    if gaps := sorted(set(range(max(numbers, default=0))) - numbers):
        yield Violation("lost", f"{len(gaps)} self-play items are neither listed nor cancelled, such as {gaps[0]}")
    if strange := set(files) - journal.games.keys():
        yield Violation("invented", f"no program wrote {len(strange)} of the listed files, such as {min(strange)}")
    for item in now.played:
        if not strange and (made := sum(journal.games[file["sha256"]] for file in item["files"])) != item["games"]:
            yield Violation("invented", f"{item['work_id']} is listed with {item['games']} games, but played {made}")
    for name, (kept, listed) in now.totals.items():
        if kept != listed:
            yield Violation("counted_twice" if kept > listed else "lost", f"{name} is {kept}, but should be {listed}")
    for one in now.generations:
        if (parent := journal.parents.get(one["model"], "unknown")) != one["parent"]:
            message = f"generation {one['generation']} was trained from the state of {parent}, not of {one['parent']}"
            yield Violation("wrong_state", message)
    if before is not None:
        earlier = [one["work_id"] for one in before.played], [one["work_id"] for one in before.generations]
        if earlier != (ids[: len(before.played)], trainings[: len(before.generations)]):
            yield Violation("lost", "games or generations that were listed before are gone, or in another order")
        if gone := set(before.results) - set(now.results):
            yield Violation("lost", f"{len(gone)} results of matches are gone, such as that of {min(gone)}")


def acknowledged(now: Ledger, worker_log: str) -> Iterator[Violation]:
    """What a worker was told is completed must be listed."""
    listed = {*now.results, *(one["work_id"] for one in now.played)}
    if gone := set(ACKNOWLEDGED.findall(worker_log)).intersection(CLAIMED.findall(worker_log)) - listed:
        yield Violation("lost", f"{len(gone)} acknowledged items are not listed, such as {min(gone)}")


def rollback(now: Ledger, to: int, resumed: int) -> Iterator[Violation]:
    """After a rollback ``to`` a generation, ``resumed`` descends from it, and those between have no part in the run."""
    between = list(range(to + 1, resumed))
    if (abandoned := [one["generation"] for one in now.generations if one["is_abandoned"]]) != between:
        yield Violation("rollback", f"the generations {abandoned} are abandoned, instead of {between}")
    if (parent := now.generations[resumed - 1]["parent_generation"]) != to:
        yield Violation("rollback", f"generation {resumed} descends from {parent}, instead of {to}")
    if wrong := [one["work_id"] for one in now.played if one["excluded"] != (one["generation"] in between)]:
        yield Violation("rollback", f"{len(wrong)} items are wrongly excluded or included, such as {wrong[0]}")


def errors_of(rated: Sequence[Rating], elos: Mapping[str, int]) -> dict[str, float]:
    """By how many standard errors each rating is off. ``elos`` are the true leads over the anchor."""
    known = [
        one
        for one in rated
        if one["agent"].partition("@")[0] in elos and one["is_anchored"] and not one["is_provisional"]
    ]
    return {
        one["agent"]: Z_95 * abs(one["elo"] - ANCHOR_ELO - elos[one["agent"].partition("@")[0]]) / one["error"]
        for one in known
    }


def ratings(errors: Mapping[str, float]) -> Iterator[Violation]:
    """A loop's models share most of their error, so their intervals hold or miss together, and are not counted."""
    if not errors:
        yield Violation("wrong_rating", "nothing has a rating")
    for agent, error in errors.items():
        if error > ERRORS_MAX:
            yield Violation("wrong_rating", f"the rating of {agent} is off by {error:.1f} standard errors")


def notices(messages: Sequence[Mapping[str, Any]], due: Collection[str]) -> Iterator[Violation]:
    """Each ``due`` title must arrive once, and no other."""
    for title in due:
        if (count := sum(title in one["title"] or title in one["message"] for one in messages)) != 1:
            yield Violation("wrong_notice", f"{title!r} has arrived {count} times")
    for title in (one["title"] for one in messages if PAUSED_BY_RESTORE not in one["message"]):
        if not FAIR.match(title) and not any(known in title for known in due):
            yield Violation("wrong_notice", f"{title!r} is a false alarm")

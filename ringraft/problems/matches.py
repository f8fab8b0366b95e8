"""The problems of a run whose matches cannot tell its models apart: uneven seats, void and repeated games, draws."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Any, Final

from ringraft.games.outcomes import even_note
from ringraft.games.repeats import SEED_FIX
from ringraft.games.run_name import players_of
from ringraft.problems.problem import ERROR, WARNING, Notice, Problem
from ringraft.problems.training import Training, trainings
from ringraft.requests.topics import page_of
from ringraft.responses.problem_kinds import Kind
from ringraft.run_key import RunKey
from ringraft.state.model import Purpose
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import LoopRecord
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.failed_items import failures_view
from ringraft.state.training.outliers import set_aside
from ringraft.training.history.lines import VerdictCache
from ringraft.training.history.loops import settings_of
from ringraft.training.history.result_table import RepeatedMatch, VoidGames
from ringraft.training.history.results import Results
from ringraft.training.planners.judging import MinScore
from ringraft.training.ratings.statistics import Decision, Tally, wilson

REJECTED_MIN: Final = 3
"""The rejections in a row from which their cause is looked for."""
DRAWN_SHARE_MIN: Final = 0.5
DECISIVE_Z: Final = 2.5
"""The rejected models are stronger if their decisive games show it by this many standard errors."""
THRESHOLD_STEPS: Final = 1000
UNDECIDED_MIN, UNDECIDED_AMONG = 2, 5
"""One undecided gate may follow an outage, or a score right at the threshold."""
VOID_MIN, VOID_SHARE_MIN, VOID_FACTOR = 20, 0.2, 5
"""A worker is named from this many void games, if their share is this large, and so many times the other workers'."""
REPEATS_SHOWN_MS: Final = 86_400_000
"""A match that repeats its results is a problem for a day, or until its game is added again."""


def last_rejected(tables: Tables, loop: LoopRecord) -> list[dict[str, Any]]:
    """Return the entries of a loop's history since its last promotion or rollback, newest first."""
    since = max((one.newest for one in generations.ancestry_of(tables, loop.key).rollbacks), default=-1)
    judged = (one for one in _judged(loop) if one.get("number", 0) > since)
    return list(takewhile(lambda one: not one["promoted"], judged))


def _judged(loop: LoopRecord) -> list[dict[str, Any]]:
    history = unpacked_map(loop.report).get("history", ())
    return [entry for entry in reversed(history) if entry.get("promoted") is not None]


def of_gates(tables: Tables) -> Iterator[Problem]:
    return filter(None, map(gate_problem, trainings(tables)))


def gate_problem(training: Training) -> Problem | None:
    """Why a loop's gate does not promote its models, if their strength is not the cause."""
    if training.loop is None:
        return None
    return _undecided(training, training.loop) or _draws(training, training.loop)


def _undecided(training: Training, loop: LoopRecord) -> Problem | None:
    judged = _judged(loop)[:UNDECIDED_AMONG]
    undecided = [entry for entry in judged if entry.get("is_undecided")]
    if len(undecided) < UNDECIDED_MIN:
        return None
    void = sum(entry["errors"] or 0 for entry in undecided)
    why = f"{void:,} games without a result could have changed the outcome"
    fix = "repair the match or the machines whose items fail; to see the void games, run ringraft elo workers"
    for row in failures_view(training.tables, loop):
        if row["purpose"] == Purpose.GATE.value:
            fix = f"repair the match, whose items fail; find the cause with ringraft work reproduce {row['work_id']}"
    cause = f"{len(undecided)} of its last {len(judged)} models were not promoted, because {why}"
    return training.problem(Kind.GATE_UNDECIDED, ERROR, "cannot judge its models", cause, fix)


def _draws(training: Training, loop: LoopRecord) -> Problem | None:
    records = [entry["record"] for entry in last_rejected(training.tables, loop) if "record" in entry]
    total = sum((Tally(*record) for record in records), Tally())
    test = MinScore(settings_of(loop).threshold, players_of(loop.class_key))
    if len(records) < REJECTED_MIN or not is_held_back_by_draws(total, test):
        return None
    drawn_share = total.draws / total.games
    cause = (
        f"the last {len(records)} models won {total.wins:,}, drew {total.draws:,} and lost {total.losses:,} "
        f"in their gates{even_note(test.players)}, and the threshold is {test.score:g}"
    )
    # This asks as much of the decisive games as the threshold asked of all games.
    threshold = 0.5 + math.ceil(round((test.score - 0.5) * (1 - drawn_share) * THRESHOLD_STEPS, 6)) / THRESHOLD_STEPS
    if 0.5 < threshold < test.score:
        change = "lower the threshold: " + training.setting("threshold", f"{threshold:g}")
    else:
        change = "promote every model: " + training.setting("gate", "false")
    fix = f"give the match more decisive openings, or {change}"
    return training.problem(Kind.GATE_DRAWS, WARNING, "promotes no model because of draws", cause, fix)


def is_held_back_by_draws(total: Tally, test: MinScore) -> bool:
    """Return whether mostly drawn gates reject models that are clearly stronger, or would reject any model."""
    if total.draws < DRAWN_SHARE_MIN * total.games:
        return False
    decisive, players = Tally(total.wins, 0, total.losses), test.players
    if test.decide(decisive) is Decision.BETTER and wilson(decisive, DECISIVE_Z, players).low > 1 / players:
        return True
    flawless = Tally(decisive.games, total.draws, 0)
    return test.decide(flawless) is Decision.NOT_BETTER and total.score_among(players) >= 1 / players


async def of_results(tables: Tables, verdicts: VerdictCache, results: Results) -> list[Problem]:
    """The problems that only the archive shows. Raises ArchiveBusy, TimeoutError."""
    problems = list(void_workers(tables, await results.void_by_worker(None)))
    problems += _repeated_matches(tables, await results.repeated_matches())
    for training in trainings(tables):
        if training.key in tables.lineages:
            score = (await verdicts.of(tables, training.key)).get("uneven_score")
            if score is not None:
                problems.append(_uneven(training, score))
    return problems


def _repeated_matches(tables: Tables, matches: Sequence[RepeatedMatch]) -> Iterator[Problem]:
    """Yield a problem for the newest such match of each variant."""
    for variant, match in {match.config: match for match in matches}.items():
        game = game_of_variant(tables, variant)
        if match.last_wall_ms < max(tables.wall_ms - REPEATS_SHOWN_MS, game.added_wall_ms if game else 0):
            continue
        cause = f"a match of {variant} seems to ignore its seed: {match.equal.text}"
        fix = f"{SEED_FIX}, and add the game again; to see the results, run ringraft elo history {variant}"
        notice = Notice("training", f"The matches of {variant} repeat their games")
        yield Problem(Kind.MATCH_REPEATS, variant, WARNING, cause, fix, page_of("run", variant), None, notice)


def _uneven(training: Training, score: float) -> Problem:
    variant = RunKey.of(training.key).variant
    cause = (
        f"over all runs of {variant}, models score {score:.2f} against themselves, where 0.5 is even, "
        "so the ratings that they share are wrong, and gates may be too"
    )
    fix = (
        "unless one of the workers is faulty, give the candidate one seat in turn and the opponent all "
        "others, and add the game again; once the matches that wait or run now have ended, exclude all results with "
        f"ringraft elo exclude {variant} --until 0s"
    )
    return training.problem(Kind.MATCH_UNEVEN, ERROR, "has uneven matches", cause, fix)


def void_workers(tables: Tables, workers: Sequence[VoidGames]) -> Iterator[Problem]:
    """The workers that have far more void games than the others."""
    all_void, all_games = sum(one.void for one in workers), sum(one.games for one in workers)
    aside = set_aside(tables)
    for node_id, void, games in workers:
        if void < VOID_MIN or games == all_games or node_id.lower() in aside:
            continue
        others_share = (all_void - void) / (all_games - games)
        if void / games >= max(VOID_SHARE_MIN, VOID_FACTOR * others_share):
            cause = f"{void:,} of {games:,} games of matches on {node_id} were void, and {others_share:.0%} elsewhere"
            fix = f"they keep gates undecided; to take out all games of that worker, run ringraft node ban {node_id}"
            notice = Notice("training", f"Worker {node_id} leaves games unfinished")
            yield Problem(
                Kind.VOID_GAMES, node_id, WARNING, cause, fix, page_of("machines", node=node_id), None, notice
            )

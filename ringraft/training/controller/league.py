"""The league: the agents from which a loop's items get their ``{opponent}``. This module chooses and weights them.

The league has some of the best model's ancestors, spread over the run's whole history, and the members that the loop's
settings name (``requests/league.py`` resolves those). The weights follow the newest games against each member,
and not the ratings, which hide circles. This is prioritized fictitious self-play. A member that the settings name keeps
at least an even part, whatever its score.

1. ``update`` sends the league to the state, and ``state/training/decide/league.py`` records it.
2. ``state/training/league.py`` draws each item's opponent: at the claim in an endless loop, else through
   ``with_opponents``. That chooses from the results so far, also those of self-play that still runs (``overlap.py``).
3. The decider sums the results that those items report. ``planners/judging.py`` adds rating games against the
   ``match_opponents``, so that a member which is rarely drawn is measured too.
4. ``history/league.py`` reads those sums, for the next weights and for the API. ``cli/training/agents.py`` shows them.

An item that fails against a member counts against that member, and not against the loop. The member gets no more items
until one has completed against another opponent. So code that fails against everyone is soon left with the best
model, where its failures count against the loop. ``problems/training.py`` names the members that are left out.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from ringraft.games.run_name import players_of
from ringraft.payloads.plans import PlanConfig
from ringraft.run_key import RunKey
from ringraft.state.commands import SetLeague, StartLoop
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.records import ConfigRecord, GenerationRecord, League, LeagueMember, LoopRecord, MemberKind, Score
from ringraft.state.tables import Tables
from ringraft.state.training import generations, loops
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.deletions import deleted_league_members
from ringraft.state.training.league import POINT, spread, with_opponent
from ringraft.training import catalog
from ringraft.training.history.league import PROOFS_MIN, faults_of, recent_scores, sum_scores
from ringraft.training.history.loops import best_of, config_of, settings_of
from ringraft.training.planners.loop_progress import Progress
from ringraft.training.planners.steps import Step
from ringraft.training.ratings.statistics import between_two

WEIGHT: Final = 1_000_000
"""The sum of a league's weights, but for rounding."""
HALVING_SCORE: Final = 0.05
"""A member's weight halves with this much more score against it. With twice as much, circles last longer."""
EVEN_GAMES: Final = 8
"""So many games with an even result are added to each score. A weight with few games behind it stays near even."""
HALF_LIFE_GENERATIONS: Final = 4
"""An earlier model's games count half after this many generations. In a circle, an old score points the wrong way."""
FIXED_KINDS: Final = (MemberKind.AGENT, MemberKind.MODEL)
FIRST_PAUSE_MS: Final = 300_000
PAUSE_MS_MAX: Final = 86_400_000
"""A member that keeps failing is tried again after a pause, which doubles up to this. It may have had bad luck."""


def expected_score(scores: Sequence[Score], generation: int, players: int) -> float:
    """Return the score that this generation can expect against a member, from its own and earlier models' games."""
    points, games = EVEN_GAMES / players, float(EVEN_GAMES)
    for score in scores:
        age = max(0, generation - score.generation)
        discount = math.pow(0.5, age / HALF_LIFE_GENERATIONS)
        points += discount * score.points / POINT
        games += discount * score.games
    return between_two(points / games, players)


def priority(kind: MemberKind, score: float) -> float:
    """Return how much the model can learn from a member, from its score against it: 1 at an even score.

    A learner that beats the model has found something that the model lacks or has forgotten, and weighs more still.
    Without that, a gradient trainer spirals outward in a circle. A fixed member that beats it may just be out of reach.
    """
    lead = abs(score - 0.5) if kind in FIXED_KINDS else score - 0.5
    return math.pow(0.5, lead / HALVING_SCORE)


def is_exploiter(tables: Tables, loop: LoopRecord) -> bool:
    """Return whether a loop trains only against named members. Its models then need not beat each other."""
    settings = settings_of(loop)
    plays_only_named = bool(settings.league) and settings.league_share == 1 and settings.league_size == 0
    return plays_only_named and bool(_work_types(tables, loop))


def update(tables: Tables, loop: LoopRecord) -> SetLeague | None:
    """Return the command that records the loop's league, if that has changed."""
    known = tables.leagues.get(loop.loop_id)
    league = choose(tables, loop)
    if league == (None if known is None else known.league):
        return None
    return SetLeague(loop.loop_id, loops.revision_of(tables, loop.key, loop), league)


def first_league(tables: Tables, op: StartLoop) -> League | None:
    """Return the league of an endless loop that is about to start. Its first claims come before the controller."""
    play = op.order.play
    loop = LoopRecord(op.loop_id, play.class_key, play.experiment, op.settings, 0, 0, order=op.order, has_opening=True)
    return choose(tables, loop)


def current_league(tables: Tables, loop: LoopRecord) -> League | None:
    """Return the league that the loop's next item would get. The recorded one is not updated during a pause."""
    if loop.has_ended:
        return None
    progress, step = _progress_of(tables, loop), tables.items.get(loop.step)
    # A loop with an end learns of a rollback, or of a promotion by hand, at its next step.
    choices = generations.ancestry_of(tables, loop.key).choices
    if loop.report and step is not None and Progress.of(unpacked_map(step.spec.new.config)).overrides_seen != choices:
        progress.best = best_of(tables, loop.key)
    return choose(tables, loop, progress)


def choose(tables: Tables, loop: LoopRecord, progress: Progress | None = None) -> League | None:
    """Return the loop's league, or None if its items get no opponent.

    ``progress`` has ``best`` and ``history`` of a loop with an end, if they are newer than its record's.
    """
    work_types = _work_types(tables, loop)
    if not work_types:
        return None
    settings = settings_of(loop)
    if progress is None:
        progress = _progress_of(tables, loop)
    model = sha256_of(progress.best) or b""
    best = LeagueMember(
        MemberKind.BEST, model.hex(), run=loop.key, generation=generations.number_of(tables, loop.key, model)
    )
    basis = (loops.revision_of(tables, loop.key, loop), len(_config_of(tables, loop.key).former))
    known = tables.leagues.get(loop.loop_id)
    if known is not None and known.league.basis == basis and known.league.members[0].agent == best.agent:
        earlier = [member for member in known.league.members if member.kind is MemberKind.EARLIER]
    else:
        earlier = _earlier_members(tables, best, _promoted_in(progress.history), settings.league_size)
    named = [_named_member(tables, loop, name) for name in settings.league or ()]
    members = [*earlier, *filter(None, named)]
    return League(work_types, _weighted(tables, loop, best, members, settings.league_share), basis)


def with_opponents(tables: Tables, loop: LoopRecord, step: Step) -> Step:
    """Give an opponent to each of a step's items that takes one."""
    if loop.is_endless or step.then is None:
        return step
    league = choose(tables, loop, Progress.of(step.then["config"]))
    if league is None:
        return step
    spawn = list(step.spawn)
    for work_type in league.work_types:
        places = [place for place, item in enumerate(spawn) if item["work_type"] == work_type]
        for number, place in enumerate(places):
            item = spawn[place]
            generation, _ = item["origin"]
            turn = (generation or 0) * len(places) + number
            spawn[place] = {**item, "config": with_opponent(tables, loop.key, league, item["config"], turn)}
    return replace(step, spawn=tuple(spawn))


def match_opponents(tables: Tables, loop: LoopRecord) -> list[str]:
    """Return the members that rating games should measure, first those whose newest results are oldest."""
    league = choose(tables, loop)
    if league is None:
        return []
    members = sorted(league.members[1:], key=lambda member: sum_scores(recent_scores(tables, loop, member)).generation)
    return list(dict.fromkeys(member.agent for member in members if _can_play(tables, loop, member)))


def _can_play(tables: Tables, loop: LoopRecord, member: LeagueMember) -> bool:
    """Return whether a member may get items now."""
    for fault in faults_of(tables, loop, member):
        if fault.is_unexplained:
            return False
        if fault.proofs >= PROOFS_MIN:
            pause_ms = min(PAUSE_MS_MAX, FIRST_PAUSE_MS << (fault.proofs - PROOFS_MIN))
            if tables.log_ms < fault.newest.log_ms + pause_ms:
                return False
    return bool(member.agent)


def _work_types(tables: Tables, loop: LoopRecord) -> tuple[str, ...]:
    """Those of a registered game's stages that ask for an opponent. Only the settings can tell that of an executor."""
    settings = settings_of(loop)
    work_types: Sequence[str] = ()
    if (game := game_of_variant(tables, loop.class_key)) is not None:
        work_types = game.declaration.opponent_types
    elif settings.league_names and PlanConfig.of(config_of(loop)).source == catalog.EXECUTOR:
        work_types = ("selfplay",)
    return tuple(each for each in work_types if each != "selfplay" or not settings.games_from)


def _progress_of(tables: Tables, loop: LoopRecord) -> Progress:
    if not loop.is_endless:
        return Progress.of(unpacked_map(loop.report))
    settings = settings_of(loop)
    has_own_start = loop.has_opening and "model" in settings.given
    return Progress(best=settings.model if has_own_start else best_of(tables, loop.key))


def _config_of(tables: Tables, key: str) -> ConfigRecord:
    return tables.configs.get(key) or ConfigRecord(key)


def _promoted_in(history: object) -> set[bytes | None]:
    """Return the models that have passed the loop's gate. A step that was added by hand may hold anything."""
    entries = [entry for entry in history if isinstance(entry, Mapping)] if isinstance(history, list) else []
    return {sha256_of(entry.get("model")) for entry in entries if entry.get("promoted")}


def _earlier_members(tables: Tables, best: LeagueMember, promoted: set[bytes | None], size: int) -> list[LeagueMember]:
    """Choose among the best model's ancestors that have been the best, and whose files are therefore kept.

    Each has a fixed rank by its number. So a promotion replaces at most one member, and ever more rarely.
    """
    ancestors = list(_ancestors(tables, best.run, best.generation))
    if _config_of(tables, best.run).model in (ancestor.model for ancestor in ancestors):
        promoted = set()  # They count only in a loop whose models have yet to beat the run's best one.
    were_best: dict[str, set[bytes]] = {}
    by_model: dict[bytes, GenerationRecord] = {}
    for ancestor in ancestors:
        if ancestor.key not in were_best:
            config = _config_of(tables, ancestor.key)
            is_deleted = generations.is_deleted_ancestor(ancestor.key)
            were_best[ancestor.key] = deleted_league_members(tables) if is_deleted else {config.model, *config.former}
        is_abandoned = ancestor.key == best.run and generations.is_abandoned(tables, best.run, ancestor.number)
        if (ancestor.model in were_best[ancestor.key] or ancestor.model in promoted) and not is_abandoned:
            by_model.setdefault(ancestor.model, ancestor)
    by_model.pop(sha256_of(best.agent) or b"", None)
    chosen = heapq.nsmallest(size, by_model.values(), key=lambda ancestor: spread(ancestor.number))
    return [
        LeagueMember(MemberKind.EARLIER, ancestor.model.hex(), run=ancestor.key, generation=ancestor.number)
        for ancestor in sorted(chosen, key=lambda ancestor: -ancestor.number)
    ]


def _ancestors(tables: Tables, key: str, number: int) -> Iterator[GenerationRecord]:
    """Yield a generation and its ancestors, newest first, also those before a fork within the variant."""
    variant = RunKey.of(key).variant
    seen = set()
    while (generation := generations.generation(tables, key, number)) is not None and (key, number) not in seen:
        yield generation
        seen.add((key, number))
        key, number = generation.parent_key or key, generation.parent
        if generation.parent_key and RunKey.of(key).variant != variant:
            return


def _named_member(tables: Tables, loop: LoopRecord, name: str) -> LeagueMember | None:
    """``name`` is as ``training.requests.league`` has resolved it. None for an agent that the game no longer has."""
    if (model := sha256_of(name)) is not None:
        number = generations.number_of(tables, loop.key, model)
        return LeagueMember(MemberKind.MODEL, name, run=loop.key if number else "", generation=number)
    if RunKey.of(name).variant == loop.class_key:
        model = _config_of(tables, name).model
        return LeagueMember(
            MemberKind.RUN, model.hex(), run=name, generation=generations.number_of(tables, name, model)
        )
    game = game_of_variant(tables, loop.class_key)
    return LeagueMember(MemberKind.AGENT, name) if game is None or name in game.agents else None


def _weighted(
    tables: Tables, loop: LoopRecord, best: LeagueMember, members: Sequence[LeagueMember], share: float
) -> tuple[LeagueMember, ...]:
    """Divide ``share`` among the members that can play. The best model comes first, and has the rest."""
    players = players_of(loop.class_key)
    priorities = []
    for member in members:
        score = expected_score(recent_scores(tables, loop, member), best.generation, players)
        priorities.append(priority(member.kind, score) if _can_play(tables, loop, member) else 0.0)
    parts = zip(members, _parts(members, priorities), strict=True)
    weighted = [replace(member, weight=round(share * WEIGHT * part)) for member, part in parts]
    return (replace(best, weight=round(WEIGHT * (1 - share)) if any(priorities) else WEIGHT), *weighted)


def _parts(members: Sequence[LeagueMember], priorities: Sequence[float]) -> list[float]:
    """Divide 1 in proportion to the priorities, but give no named member that can play less than an even part."""
    playing = {place: own for place, own in enumerate(priorities) if own}
    parts = [0.0] * len(members)
    even_part, left = 1 / max(1, len(playing)), 1.0
    # Each part that is raised leaves less for the others, so the lowest priority goes first.
    for place in sorted(playing, key=playing.__getitem__):
        is_named = members[place].kind is not MemberKind.EARLIER
        if is_named and left * playing[place] / sum(playing.values()) < even_part:
            parts[place] = even_part
            left -= even_part
            del playing[place]
    for place, own in playing.items():
        parts[place] = left * own / sum(playing.values())
    return parts

"""The gauntlet planner: plays one candidate against several opponents in rounds, until a sequential test decides.

Each round plays the same number of games against every undecided opponent, split into evaluation items. The candidate
passes when the test finds it better than every opponent. It fails as soon as the test finds it not better than one of
them. Void games and the games of failed items count as errors, and decide nothing. Repeated games are no
evidence, so the gauntlet ends undecided when further rounds would only repeat games. The games of a faulty worker
are played again before it decides; see ``checking``.

With ``promote``, the best model is one of the opponents. If another model becomes the best meanwhile, the candidate
must beat that one too. If the replaced best model was the only opponent, the gauntlet restarts against the new one at
once. Rating games follow the decision; see ``judging``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from ringraft.base.endings import ArgumentError
from ringraft.base.schema import INTEGER_MAX, Array, Boolean, Field, Integer, Object
from ringraft.games import repeats
from ringraft.games.arguments import (
    ALPHA,
    BETA,
    DEFAULT_GAMES_MAX,
    DEFAULT_GAMES_MIN,
    ELO0,
    ELO1,
    GAMES_PER_ITEM,
    GAMES_PER_ROUND,
    JUDGING_FIELDS,
    NAMED_AGENT,
    PARAMS,
    PLAYERS,
    RATING_SHARE,
    SPRT_FIELDS,
)
from ringraft.state.training.results import with_replaced
from ringraft.training.catalog import AGENT, BOARD
from ringraft.training.plan_item import plan_item
from ringraft.training.planners import checking
from ringraft.training.planners.game import Game
from ringraft.training.planners.gate import (
    REPLACED,
    decide,
    is_best_broken,
    make_checks,
    take_games_after_void,
    take_next_games,
    void_warning,
)
from ringraft.training.planners.judging import Gate, Judge, MinScore, Standing, whole_rotations
from ringraft.training.planners.steps import TALLY, FinishedItem, Step, check_step
from ringraft.training.ratings import agreement
from ringraft.training.ratings.statistics import Decision, Interval, Sprt, Tally, elo, wilson
from ringraft.training.seeds import derived_seed

OPPONENTS_MAX: Final = 16
TURNS: Final = 1000
"""A gauntlet does not know how many came before it, so it takes one of this many turns of opponents at random."""
SHOWN_DIGITS: Final = 4
SHA256_CHARS: Final = 64
SHOWN_HASH_CHARS: Final = 12
EMPTY_ROUNDS_MAX: Final = 3
"""The gauntlet fails after this many rounds without a finished game, unless void games call for more."""
ERROR_CHARS_MAX: Final = 1000
RESTARTED_NAME: Final = re.compile(r"(.+)\.r(\d{1,9})\Z")
"""Matches the name of a restarted gauntlet. A restart increments the suffix, so that names do not grow."""
ROUND_STATE: Final = frozenset(
    {"gauntlet", "round", "asked", "tallies", "repeats", "errors", "first_error", "opponents", "over", "promoted"}
) | {checking.FIELD}
"""The fields of a plan's config that hold the gauntlet's progress and not its parameters."""

BODY: Final = Object(
    {
        "board_type": BOARD,
        "num_players": PLAYERS,
        "params": PARAMS,
        "candidate": Field(
            NAMED_AGENT,
            "The candidate: a model's SHA-256, GAME[:NAME]@N, best, or a fixed agent.",
            required=True,
            refers=True,
            always_valid=AGENT,
        ),
        "opponents": Field(
            Array(NAMED_AGENT, OPPONENTS_MAX, 1, unique=True),
            "The opponents that the candidate must beat; the game's agents and the best model if left out.",
            refers=True,
        ),
        **SPRT_FIELDS,
        "promote": Field(
            Boolean(), "Promote the candidate to best model if it passes; false when left out.", refers=True
        ),
        "rating_share": JUDGING_FIELDS["rating_share"],
        "seed": Field(
            Integer(0, INTEGER_MAX), "Random seed of the games; derived from the gauntlet's id when left out."
        ),
    }
)
"""The body of ``/gauntlet/start``."""


@dataclass(frozen=True, slots=True)
class Gauntlet:
    """The parameters of a gauntlet (one candidate's matches against several opponents), with defaults filled in."""

    game: Game
    candidate: str
    opponents: tuple[str, ...]
    judge: Judge
    games_per_round: int
    test: Sprt
    seed: int | None
    generations: Mapping[str, int]
    """Those of its opponents, as far as they are known."""

    @classmethod
    def of(cls, config: Mapping[str, Any]) -> Gauntlet:
        """Parse a validated request body. Raises ArgumentError if the fields contradict each other."""
        game, standing = Game.of(config), Standing.of(config)
        if config.get("promote") and len(model_name(config["candidate"])) != SHA256_CHARS:
            raise ArgumentError(f"promote: {config['candidate']} is not a model, so it cannot be promoted")
        try:
            test = Sprt(
                config.get("elo0", ELO0),
                config.get("elo1", ELO1),
                config.get("alpha", ALPHA),
                config.get("beta", BETA),
                game.players,
            )
        except ValueError as fault:
            raise ArgumentError(str(fault)) from fault
        games = config.get("num_games", min(max(test.games_needed, DEFAULT_GAMES_MIN), DEFAULT_GAMES_MAX))
        # Only a training's or a loop's gauntlet has an empty list of opponents. One that a user starts always tests.
        is_wanted = config.get("gate", None if config.get("opponents") == [] else True)
        gate = Gate.of(game, standing, test, games, is_wanted=is_wanted)
        if "threshold" in config and not gate.is_open:
            # An endless loop judges as any loop does: by one match, and its first model only has to play.
            is_first = "round" not in config and config.get("promoted") is None
            gate = Gate.open(game) if is_first else Gate(MinScore(config["threshold"], game.players), games)
        candidate = config["candidate"]
        opponents = (candidate,) if gate.is_open else _opponents(config, game)
        if candidate in opponents and not gate.is_open:
            raise ArgumentError(f"opponents: the candidate {candidate} cannot play against itself")
        per_round = config.get("games_per_round", GAMES_PER_ROUND)
        per_item = config.get("games_per_item", GAMES_PER_ITEM)
        check_step(len(opponents), min(per_round, gate.games), per_item)
        simulations = game.description.option(config, "simulations", stage="match")
        judge = Judge.of(game, standing, gate, per_item, simulations, config.get("rating_share", RATING_SHARE))
        if standing.program_seats and per_round < gate.games:
            per_round = whole_rotations(per_round, game.players)
        known = {**standing.generations, **config.get("opponent_generations", {})}
        generations = {model: known[model] for model in map(model_name, opponents) if model in known}
        return cls(game, candidate, opponents, judge, per_round, test, config.get("seed"), generations)


def plan(work_id: str, config: Mapping[str, Any], done: Mapping[str, FinishedItem]) -> Step:
    """Count the results, then decide or play another round against the undecided opponents."""
    gauntlet, round_number = Gauntlet.of(config), int(config.get("round", 0))
    name = str(config.get("gauntlet", work_id))
    found = count_results(gauntlet, config, done)
    report = verdict(gauntlet, found)
    gate, best = gauntlet.judge.gate, config.get("promoted")
    if config.get("promote") and best == model_name(gauntlet.candidate):
        return Step(
            report | {"rounds": round_number, "state": "done", "why": "the candidate is already the best model"}
        )
    asked = int(config.get("asked", 0))
    has_asked_all = asked >= gate.games + found.ledger.extra_games
    has_games = any(one.games for one in found.ledger.totals.values())
    if not has_games and round_number and (has_asked_all or round_number >= EMPTY_ROUNDS_MAX):
        more = None if "checked" in config else take_games_after_void(gate, found.ledger, done.values(), asked)
        if more is None:
            return _without_games(gauntlet, name, {**config, "first_error": found.first_error}, done, report)
    else:
        more = take_next_games(gate, found.ledger, found.checked, asked, gauntlet.games_per_round)
    if more is None:
        report |= {"rounds": round_number, "state": "done"}
        if warning := void_warning(gate, found.checked):
            report["warning"] = warning
        return _conclude(gauntlet, name, config, report) if config.get("promote") else Step(report)
    if best not in (None, former := config.get("over")) and [former] == [*map(model_name, gauntlet.opponents)]:
        return _restart_against(best, name, config, report)
    opponents, rest, avoided = more
    judge = gauntlet.judge.spread(rest)
    spawn: list[dict[str, Any]] = []
    for index, opponent in enumerate(gauntlet.opponents):
        if opponent in opponents:
            part = f"o{index}" if config.get("promote") else f"test.o{index}"
            seed, games = _seed(gauntlet, name, index), range(asked, asked + rest)
            spawn += judge.match(name, part, (gauntlet.candidate, opponent), games, seed, avoided)
    following = dict(config) | {
        "gauntlet": name,
        "gate": not gate.is_open,
        "opponents": list(gauntlet.opponents),
        **({"opponent_generations": gauntlet.generations} if gauntlet.generations else {}),
        "round": round_number + 1,
        "asked": asked + rest,
        "tallies": {opponent: [t.wins, t.draws, t.losses] for opponent, t in found.ledger.totals.items()},
        "repeats": {opponent: [t.pairs, t.equal_pairs] for opponent, t in found.ledger.totals.items() if t.pairs},
        **found.ledger.stored(),
        "errors": found.errors,
        "first_error": found.first_error,
        "over": best if config.get("promote") else None,
    }
    then = plan_item(f"{name}.{round_number + 1}", name, following)
    return Step(report | {"rounds": round_number, "state": "running", "next": then["work_id"]}, tuple(spawn), then)


def _without_games(
    gauntlet: Gauntlet, name: str, config: Mapping[str, Any], done: Mapping[str, FinishedItem], report: dict[str, Any]
) -> Step:
    """Fail, unless the fault is the best model's: the candidate replaces one that cannot even play against itself."""
    best, report = config.get("promoted"), report | {"rounds": config["round"]}
    failed = {"failed_item": min(done)} if done else {}
    failure = Step(report | {"state": "failed", "why": f"no game finished: {config['first_error']}"} | failed)
    if not config.get("promote") or best is None or [best] != [*map(model_name, gauntlet.opponents)]:
        return failure
    if "checked" not in config:
        checks = make_checks(gauntlet.judge, name, "check", gauntlet.candidate, gauntlet.opponents[0])
        then = plan_item(f"{name}.check", name, {**config, "checked": True})
        return Step(report | {"state": "running", "next": then["work_id"]}, tuple(checks), then)
    if not is_best_broken(done.values(), gauntlet.candidate):
        return failure
    warning = REPLACED.format(best=best, error=config["first_error"])
    promotion = gauntlet.judge.standing.promotion(model_name(gauntlet.candidate))
    return Step(report | {"state": "done", "passed": True, "warning": warning} | promotion)


def _opponents(config: Mapping[str, Any], game: Game) -> tuple[str, ...]:
    """Return the requested or the default opponents, plus the best model where it applies."""
    reported, best = config.get("opponents"), config.get("promoted")
    chosen = [agent for agent in game.baselines if agent != config["candidate"]] if reported is None else list(reported)
    is_new = "round" not in config and (reported is None or config.get("promote"))
    if is_new and best not in (None, model_name(config["candidate"]), *map(model_name, chosen)):
        chosen.append(best)
    return tuple(chosen or game.baselines[:1])


def model_name(agent: str) -> str:
    """Return an agent's name without its ``@SIMULATIONS`` suffix. For a model, that is its SHA-256."""
    return agent.partition("@")[0]


def _conclude(gauntlet: Gauntlet, name: str, config: Mapping[str, Any], report: Mapping[str, Any]) -> Step:
    """Promote a passing candidate, and add the best model's rating games.

    A candidate that has not played the current best model is tested again.
    """
    standing, candidate, judge = gauntlet.judge.standing, model_name(gauntlet.candidate), gauntlet.judge
    best, earlier, step = standing.best, standing.earlier, Step(report)
    if judge.gate.is_open and standing.has_newer_best(candidate):
        return Step({**report, "why": "a newer model is already the best"})
    if report["passed"]:
        if not (best is None or judge.gate.is_open or best in map(model_name, gauntlet.opponents)):
            return _restart_against(best, name, config, report)
        step = Step({**report, **standing.promotion(candidate)})
        best, earlier = candidate, with_replaced(earlier, best) if best else earlier
    if best is None:
        return step
    games, turn = config.get("played", 0) + report["games"], derived_seed(candidate) % TURNS
    seed = None if (base := _seed(gauntlet, name, 0)) is None else derived_seed(base, candidate)
    spawn = judge.rating_matches(name, "", best, earlier, games, turn, seed)
    spawn += judge.control_match(name, "", best, standing.generations.get(candidate, 0), games, seed)
    return replace(step, spawn=tuple(spawn))


def _seed(gauntlet: Gauntlet, name: str, index: int) -> int | None:
    """The seed that the items against one opponent share. With None, each item derives its own from its id."""
    if gauntlet.seed is None and gauntlet.game.description.pairs_openings:
        return derived_seed(name, index)
    return gauntlet.seed


def _restart_against(best: str, name: str, config: Mapping[str, Any], report: Mapping[str, Any]) -> Step:
    """Restart the gauntlet with the best model as the only opponent."""
    again = {key: value for key, value in config.items() if key not in ROUND_STATE} | {"opponents": [best]}
    before = RESTARTED_NAME.match(name)
    following = f"{before[1]}.r{int(before[2]) + 1}" if before else f"{name}.r1"
    then = plan_item(following, name, again)
    return Step({**report, "state": "running", "next": then["work_id"]}, (), then)


def report(work_id: str, config: Mapping[str, Any], done: Mapping[str, FinishedItem]) -> dict[str, Any]:
    """Report the candidate's results so far, while the games of the current round are unfinished."""
    gauntlet = Gauntlet.of(config)
    return verdict(gauntlet, count_results(gauntlet, config, done)) | {
        "rounds": int(config.get("round", 0)),
        "state": "running",
    }


@dataclass(slots=True)
class Count:
    """The candidate's results so far against each of its opponents."""

    ledger: checking.Ledger
    checked: dict[str, agreement.Checked]
    errors: int
    """Games that did not finish."""
    first_error: str | None

    @property
    def tallies(self) -> dict[str, Tally]:
        """The candidate's wins, draws and losses that count, against each opponent."""
        return {opponent: one.tally for opponent, one in self.checked.items()}


def count_results(gauntlet: Gauntlet, config: Mapping[str, Any], done: Mapping[str, FinishedItem]) -> Count:
    """Add the results in ``done`` to those of earlier rounds, which are carried in ``config``."""
    before, pairs = config.get("tallies") or {}, config.get("repeats") or {}
    tallies = {name: Tally(*before.get(name, (0, 0, 0)), *pairs.get(name, ())) for name in gauntlet.opponents}
    ledger = checking.Ledger(gauntlet.judge, config.get(checking.FIELD), tallies)
    count = Count(ledger, {}, config.get("errors") or 0, config.get("first_error"))
    # A first step has waited for no games, and one after a check for games that tell nothing about strength.
    is_after_round = "round" in config and "checked" not in config
    for _, each in sorted(done.items()) if is_after_round else ():
        count.ledger.add(each.config["opponent"], each)
        if each.tally is not None:
            errors = each.tally.void
            error = str(each.reported.get("first_error") or "the match left a game without a result")
        else:
            errors = each.config["num_games"]
            error = each.fault(TALLY)
        count.errors += errors
        if errors and count.first_error is None:
            count.first_error = error[:ERROR_CHARS_MAX]
    count.checked = count.ledger.checked()
    return count


def _agent_text(agent: str, generations: Mapping[str, int]) -> str:
    """Name a model by its generation, or else by the start of its SHA-256."""
    model = model_name(agent)
    if model in generations:
        return f"generation {generations[model]}"
    return model[:SHOWN_HASH_CHARS] if len(model) == SHA256_CHARS else agent


def verdict(gauntlet: Gauntlet, count: Count) -> dict[str, Any]:
    """Return the decision and statistics per opponent and overall."""
    tallies = count.tallies
    decisions = {opponent: gauntlet.judge.gate.decide(tally) for opponent, tally in tallies.items()}
    overall = decide(gauntlet.judge.gate, count.checked)
    total = sum(tallies.values(), Tally())
    most_repeated, repeated = min(tallies.items(), key=lambda each: each[1].weight)
    warning = repeats.warning(repeated.games, repeated.distinct)
    if warning:
        warning = f"against {_agent_text(most_repeated, gauntlet.generations)}: {warning}"
    warning = agreement.warning([*count.checked.values()]) or warning
    set_aside = agreement.set_aside_games(count.checked.values())
    void = count.ledger.void_by_worker()
    return {
        "board_type": gauntlet.game.board_type,
        "num_players": gauntlet.game.players,
        "candidate": gauntlet.candidate,
        "decision": str(overall),
        "passed": overall is Decision.BETTER,
        "games": total.games,
        "wins": total.wins,
        "draws": total.draws,
        "losses": total.losses,
        "errors": count.errors,
        "first_error": count.first_error,
        **({"warning": warning} if warning else {}),
        **({"set_aside": set_aside} if set_aside else {}),
        **({"void": void} if void else {}),
        "opponents": [
            {
                "opponent": opponent,
                "games": tally.games,
                "distinct": round(tally.distinct) if tally.pairs else None,
                "wins": tally.wins,
                "draws": tally.draws,
                "losses": tally.losses,
                "score": _interval(wilson(tally, players=gauntlet.game.players)),
                "elo": _interval(elo(tally, gauntlet.game.players)),
                "decision": str(decisions[opponent]),
                "llr": round(gauntlet.test.ratio(tally), SHOWN_DIGITS) + 0.0,  # Adding 0.0 turns -0.0 into 0.0.
                "bounds": [round(bound, SHOWN_DIGITS) for bound in gauntlet.test.bounds],
            }
            for opponent, tally in tallies.items()
        ],
    }


def _interval(found: Interval) -> dict[str, float]:
    return {name: round(getattr(found, name), SHOWN_DIGITS) for name in ("value", "low", "high")}

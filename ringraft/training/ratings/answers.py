"""Verdicts in words, which the command line, the dashboard and notifications share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from ringraft.base.outcomes import AHEAD_OF_FIRST, NO_GAIN_SHOWN, as_subject, even_note, record_text
from ringraft.responses import ratings
from ringraft.training.ratings import points
from ringraft.training.ratings.score import Lead, pooled
from ringraft.training.ratings.statistics import Interval
from ringraft.training.ratings.verdict import Played, Run, State, Verdict, is_outclassed

ANSWERS: Final = {
    State.TOO_EARLY: "Too early",
    State.UNCONFIRMED: "Not confirmed",
    State.UNCLEAR: "Not clear",
    State.GAINING: "Yes",
    State.PLATEAU: "Not lately",
    State.LOSING: "No",
}
SENTENCES_MAX: Final = 2
REJECTIONS_MIN: Final = 3
"""A run that is still training gets advice on its gate once so many models have failed to replace its first."""


def interval_view(found: Interval | None) -> ratings.Interval | None:
    return None if found is None else {"value": found.value, "low": found.low, "high": found.high}


def view(
    found: Verdict,
    generations: Mapping[str, int],
    run: Run,
    key: str,
    in_gate: int = 0,
    alarm: str = "",
    targets: Sequence[str] = (),
) -> ratings.Verdict:
    """``generations`` has the number of each model's agent, and ``key`` names the run.

    ``in_gate`` of the newer models are still being judged. ``alarm`` is a sentence that goes before the gain.
    ``targets`` are the sentences on an exploiter's scores, which come last.
    """
    gain, recent = found.gain, found.recent
    if found.model is None:
        sentences = ["A rating needs a finished match." if generations else "No training has finished."]
    elif found.uneven_score is not None:
        seats = "A match must give the candidate one seat, each in turn, and the opponent all others."
        sentences = [uneven_text(found.uneven_score), seats]
    elif gain is None and not found.unplayed:
        sentences = _while_first_is_best(found, generations[found.model], run, in_gate, has_alarm=bool(alarm))
    else:
        evidence = [] if gain is None else [_evidence(found, generations, has_alarm=bool(alarm))]
        notes = _without_first(found, generations, run) + _missing_games(found, generations, run, key)
        notes += _rejections(found, run, in_gate) + _overstated(found)
        sentences = evidence + notes
    if alarm:
        sentences = [alarm, *sentences]
    answer: ratings.Verdict = {
        "state": found.state.value,
        "answer": ANSWERS[found.state],
        "detail": " ".join([*sentences[:SENTENCES_MAX], *targets]),
        "generation": generations.get(found.model or ""),
        "gain": interval_view(gain.score.elo) if gain else None,
        "first_generation": generations[gain.opponent] if gain else None,
        "recent_gain": interval_view(recent.elo) if recent else None,
        "since_generation": generations[found.step[0].opponent] if recent else None,
        "newer_models": found.newer,
    }
    if gain is not None and not alarm:
        model, opponent, score = _headline(found)
        answer["lead"] = {
            **points.view(score.lead.interval),
            "unit": "points" if score.tally.has_points else "elo",
            "generation": generations[model],
            "since_generation": generations[opponent],
        }
    if found.uneven_score is not None:
        answer["uneven_score"] = round(found.uneven_score, 4)
    return answer


def uneven_text(score: float) -> str:
    return f"No rating holds: models score {score:.2f} against themselves, where 0.5 is even."


def _while_first_is_best(found: Verdict, first: int, run: Run, in_gate: int, *, has_alarm: bool) -> list[str]:
    rejected, has_stopped = found.newer - in_gate, not (run.is_training or in_gate)
    is_early = found.state is State.TOO_EARLY and rejected > 0
    opening = f"Generation {first} is the best."
    if is_early and has_stopped and not has_alarm:
        opening = f"{NO_GAIN_SHOWN}: generation {first} is the best, and the run is not training."
    news, *_ = *_rejections(found, run, in_gate), "No newer model is rated yet."
    if is_early and (has_stopped or rejected >= REJECTIONS_MIN) and found.clearly_worse < rejected / 2:
        news = f"{news[:-1]}; to catch a small gain, train on with more `judge_games` and a lower `threshold`."
    return [opening, news]


def _headline(found: Verdict) -> Played:
    """Return the games whose lead stands beside the answer: the step if it was lost or the gain has hit its ceiling."""
    assert found.gain
    if found.overruling is not None:
        return found.overruling
    if (recent := found.recent) is not None:
        is_capped = is_outclassed(found.gain.score) and not recent.elo.is_lower_bound
        if is_capped or recent.side() < 0 or found.gain.model != found.model:
            return found.step[0]._replace(score=recent)
    return found.gain


def _evidence(found: Verdict, generations: Mapping[str, int], *, has_alarm: bool) -> str:
    """Return one sentence on the games that the verdict rests on."""
    assert found.gain
    gain, recent, headline = found.gain, found.recent, _headline(found)
    if found.overruling is not None:
        measured = generations[found.model or ""]
        return f"The milestone of generation {measured} is outdated, because {_games([headline], generations)}."
    if found.state is State.UNCLEAR and found.beats_first and not has_alarm and recent and recent.side() >= 0:
        size = "which no longer scores" if is_outclassed(gain.score) else f"by {gain.score.lead.text()}"
        since, until = generations[found.step[0].opponent], generations[found.model or ""]
        doubt = f"not clearly gaining: {recent.lead.text()} from generation {since} to {until}"
        if recent.side() > 0:
            lead = "that lead" if since == generations[gain.opponent] else f"its lead over generation {since}"
            doubt = f"{lead} may be the scatter of single models"
        return f"{AHEAD_OF_FIRST} {generations[gain.opponent]}, {size}, but {doubt}."
    pairs = found.step
    if not pairs or (gain.model == found.model and (has_alarm or gain.score.side() < 0)):
        pairs = [gain]
    score = pooled([pair.score for pair in pairs])
    is_beside_answer = pairs[0].opponent == headline.opponent and not has_alarm
    lead = "" if is_beside_answer else f", for {score.lead.text()}"
    doubt = ", but single models scatter" if found.state is State.UNCLEAR and headline.score.side() else ""
    games = _games(pairs, generations)
    opening = f"Before that, {games}" if has_alarm and score.side() > 0 else as_subject(games)
    return f"{opening}{lead}{doubt}{even_note(score.players)}."


def _games(pairs: Sequence[Played], generations: Mapping[str, int]) -> str:
    def named(models: Iterable[str]) -> str:
        *others, last = sorted(generations[model] for model in models)
        return f"generations {others[0]} to {last}" if others else f"generation {last}"

    tally = pooled([pair.score for pair in pairs]).tally
    void = f" ({tally.void} void)" if tally.void else ""
    own, opponents = named(pair.model for pair in pairs), named(pair.opponent for pair in pairs)
    record = f"played {tally.games:,} rounds" if tally.has_points else record_text(tally.as_fields())
    return f"{own} {record}{void} against {opponents}"


def _without_first(found: Verdict, generations: Mapping[str, int], run: Run) -> list[str]:
    first = generations[run.first if run.first and run.first in generations else run.models[0]]
    if found.gain is None or generations[found.gain.opponent] <= first:
        return []
    return [f"The whole gain is unknown, because the milestone has no result against generation {first}."]


def _overstated(found: Verdict) -> list[str]:
    if found.estimate is None:
        return []
    return [f"The ratings estimate a gain of {round(found.estimate.value):+d} Elo, which is clearly too high."]


def _missing_games(found: Verdict, generations: Mapping[str, int], run: Run, key: str) -> list[str]:
    """Say which games the best model has not played, and how it gets them."""
    if run.playing is not None:
        return [f"Generation {generations[run.playing]} is playing a milestone."]
    best = generations.get(run.best or "") or max(generations.values())
    is_measured = found.gain is not None and generations[found.model or ""] == best
    if run.is_training and (found.state is State.UNCONFIRMED or not is_measured):
        return [f"The best model, generation {best}, has not played a milestone yet."]
    if not found.unplayed:
        return [] if is_measured else [f"The best model, generation {best}, has not played a milestone."]
    opponents = " or ".join(str(generations[opponent]) for opponent in found.unplayed)
    command = f"ringraft elo match {key}@{best} {key}@{generations[found.unplayed[0]]}"
    return [f"Generation {best} has no rating games against generation {opponents}; `{command}` plays some."]


def _rejections(found: Verdict, run: Run, in_gate: int) -> list[str]:
    rejected = max(0, found.newer - in_gate)
    newer = "The last tested model" if in_gate else "The newest model"
    if rejected > 1:
        newer = f"The last {rejected} models"
    sentences = []
    if rejected:
        sentences.append(f"{newer} did not replace {'it' if found.model == run.best else 'the best one'}.")
    if in_gate:
        sentences.append("A newer model is in its gate.")
    return sentences


def between(first: str, second: str, lead: Lead) -> ratings.MatchVerdict:
    """The verdict on two models. ``lead`` is that of the first over the second, in their own games."""
    if lead.interval.value < 0:
        first, second, lead = second, first, lead.negated
    if lead.interval.low > 0:
        detail = f"It leads {second} by {lead.text('-')}."
        return {"state": "clear", "answer": f"{as_subject(first)} is stronger", "detail": detail}
    detail = f"The lead of {first} over {second}, {lead.text('-')}, could be luck. More games narrow the interval."
    return {"state": "unclear", "answer": "Not clear", "detail": detail}


def unplayed(first: str, second: str, estimate: Interval, *, has_points: bool) -> ratings.MatchVerdict:
    """The verdict on two models that have not met. ``estimate`` is the difference of their ratings."""
    if estimate.value < 0:
        first, second, estimate = second, first, estimate.negated
    detail = (
        f"The ratings estimate that {first} leads {second} by {round(estimate.value):,} Elo, "
        "but the two models have not played each other."
    )
    if has_points:
        detail = f"No match has measured the lead in points of {first} over {second}."
    return {"state": "unclear", "answer": ANSWERS[State.UNCONFIRMED], "detail": detail}

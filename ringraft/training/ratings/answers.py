"""Verdicts in words, which the command line, the dashboard and notifications share."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Final

from ringraft.base.outcomes import AHEAD_OF_FIRST, NO_GAIN_SHOWN, elo_text, even_note, record_text
from ringraft.responses import ratings
from ringraft.training.ratings.points import LONGER_ROUNDS, lacks_lead, lead_text
from ringraft.training.ratings.statistics import Interval, Tally
from ringraft.training.ratings.verdict import Played, Run, State, Verdict

ANSWERS: Final = {
    State.TOO_EARLY: "Too early",
    State.UNCONFIRMED: "Not confirmed",
    State.UNCLEAR: "Not clear",
    State.GAINING: "Yes",
    State.PLATEAU: "Not lately",
    State.LOSING: "No",
}
SETTLING_GAMES: Final = 1000
"""A match of so many games measures a small lead to about 22 Elo."""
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
    ``targets`` are the sentences on an exploiter's scores, which follow the answer.
    """
    gain, recent = found.gain, found.recent
    opening = [alarm] if alarm else []
    if found.model is None:
        sentences = ["A rating needs a finished match." if generations else "No training has finished."]
    elif found.uneven_score is not None:
        seats = "A match must give the candidate one seat, each in turn, and the opponent all others."
        sentences = [uneven_text(found.uneven_score), seats]
    elif gain is None and not found.unplayed:
        rejections = _rejections(found, run, in_gate) or ["No newer model is rated yet."]
        sentences = [f"Generation {generations[found.model]} is the best.", *rejections]
        if found.state is State.TOO_EARLY and found.newer > in_gate:
            has_stopped = not (run.is_training or in_gate)
            if has_stopped and not alarm:
                opening = [f"{NO_GAIN_SHOWN}, and the run is not training."]
            rejected = found.newer - in_gate
            if (has_stopped or rejected >= REJECTIONS_MIN) and found.clearly_worse < rejected / 2:
                sentences.append("A short gate can miss a small gain, so train on with a larger `judge_games`.")
    else:
        sentences = _scores(found, generations, has_alarm=bool(alarm))
        if found.state is State.UNCLEAR and found.beats_first and not alarm:
            headline, next_step = _ahead_of_first(found, generations, key)
            opening = [headline]
            sentences.append(next_step)
        elif found.state is State.UNCLEAR and not (alarm or found.lacks_points):
            opening = _why_unclear(found, generations, key)
        sentences += _missing_games(found, generations, run, key)
        sentences += _rejections(found, run, in_gate)
    answer: ratings.Verdict = {
        "state": found.state.value,
        "answer": ANSWERS[found.state],
        "detail": " ".join([*opening, *targets, *sentences]),
        "generation": generations.get(found.model or ""),
        "gain": interval_view(gain.score.elo) if gain else None,
        "first_generation": generations[gain.opponent] if gain else None,
        "recent_gain": interval_view(recent.score.elo) if recent else None,
        "since_generation": generations[recent.opponent] if recent else None,
        "newer_models": found.newer,
    }
    if found.uneven_score is not None:
        answer["uneven_score"] = round(found.uneven_score, 4)
    return answer


def uneven_text(score: float) -> str:
    return f"No rating holds: models score {score:.2f} against themselves, where 0.5 is even."


def _scores(found: Verdict, generations: Mapping[str, int], *, has_alarm: bool) -> list[str]:
    """The headline has the Elo against the first model, unless an alarm takes its place."""
    gain, recent = found.gain, found.recent
    if found.model is None or gain is None:
        return []
    elo = f": {_elo(gain.score.elo)}" if has_alarm else ""
    subject = f"generation {generations[found.model]}"
    note = even_note(gain.score.players)
    sentences = [f"Against generation {generations[gain.opponent]}, {subject} {_record(gain)}{note}{elo}."]
    if recent is not None and recent.opponent != gain.opponent:
        sentences.append(
            f"Against generation {generations[recent.opponent]}, it {_record(recent)}: {_elo(recent.score.elo)}."
        )
    is_explained_first = has_alarm or (found.state is State.UNCLEAR and not found.beats_first)
    if found.is_within_luck and not is_explained_first:
        sentences.append("With repeated looks, that could still be luck.")
    if found.lacks_points:
        sentences.append(f"It has won most rounds without a clear lead in points; {LONGER_ROUNDS}.")
    if found.estimate is not None:
        sentences.append(f"The ratings estimate {round(found.estimate.value):+d} Elo, which is clearly too high.")
    return sentences


def _why_unclear(found: Verdict, generations: Mapping[str, int], key: str) -> list[str]:
    """Return why the games against the first model decide nothing although their interval excludes 0, if it does."""
    assert found.model and found.gain
    score = found.gain.score
    if score.elo.low <= 0 <= score.elo.high:
        return []
    own, first = generations[found.model], generations[found.gain.opponent]
    void = f", and the {score.tally.void} without a result could have gone either way" if score.tally.void else ""
    command = f"ringraft elo match {key}@{own} {key}@{first} --wait"
    return [
        f"The interval excludes 0, but holds for one look only. Every milestone is another look, so the verdict "
        f"needs more than these {score.tally.games} games to rule out luck{void}.",
        f"`{command}` plays more and gives its own answer.",
    ]


def _ahead_of_first(found: Verdict, generations: Mapping[str, int], key: str) -> tuple[str, str]:
    """Return the answer for a clear gain that may have ended, and a sentence on what would settle that."""
    assert found.model and found.gain and found.recent
    own, first, earlier = (generations[model] for model in (found.model, found.gain.opponent, found.recent.opponent))
    ahead = f"{AHEAD_OF_FIRST} {first}, by {_elo(found.gain.score.elo)} at generation {own}"
    step = found.recent.score.elo
    newer_milestone = "The milestone of a newer best model would settle whether the run still gains."
    if step.high < 0:
        return f"{ahead}, but it lost to generation {earlier}.", newer_milestone
    if step.low > 0 and not found.is_within_luck:
        return f"{ahead}, but no gain since then is confirmed.", newer_milestone
    command = f"ringraft elo match {key}@{own} {key}@{earlier} --games {SETTLING_GAMES} --wait"
    return (
        f"{ahead}, but the recent gain, since generation {earlier}, is not confirmed.",
        f"More games would settle that step: `{command}` plays them and gives its own answer.",
    )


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


def between(
    first: str, second: str, lead: Interval, rounds: Tally, points_lead: Interval | None
) -> ratings.MatchVerdict:
    """The verdict on two models. ``lead`` is the Elo of the first over the second, in their own games.

    In a game for points, ``rounds`` are those games and ``points_lead`` is the first model's lead in them.
    """
    if lead.low + lead.high < 0:
        first, second, lead = second, first, lead.negated
        rounds, points_lead = rounds.turned, points_lead and points_lead.negated
    elo = elo_text(asdict(lead), sign="-")
    if lead.low > 0 and points_lead is not None and lacks_lead(rounds, points_lead):
        detail = (
            f"The rounds and the points disagree: {first} won {rounds.wins} rounds against {second} and lost "
            f"{rounds.losses}, but {lead_text(points_lead)}; {LONGER_ROUNDS}."
        )
        return {"state": "unclear", "answer": "Not clear", "detail": detail}
    if lead.low > 0:
        return {"state": "clear", "answer": f"{first} is stronger", "detail": f"It leads {second} by {elo}."}
    detail = f"The lead of {first} over {second}, {elo}, could be luck. More games narrow the interval."
    return {"state": "unclear", "answer": "Not clear", "detail": detail}


def unplayed(first: str, second: str, estimate: Interval) -> ratings.MatchVerdict:
    """The verdict on two models that have not met. ``estimate`` is the difference of their ratings."""
    if estimate.value < 0:
        first, second, estimate = second, first, estimate.negated
    detail = (
        f"The ratings estimate that {first} leads {second} by {round(estimate.value):,} Elo, "
        "but the two models have not played each other."
    )
    return {"state": "unclear", "answer": ANSWERS[State.UNCONFIRMED], "detail": detail}


def _record(played: Played) -> str:
    tally = played.score.tally
    record = record_text({"wins": tally.wins, "draws": tally.draws, "losses": tally.losses})
    return f"{record}, with {tally.void} void" if tally.void else record


def _elo(elo: Interval) -> str:
    return elo_text(asdict(elo))

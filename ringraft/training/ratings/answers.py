"""Verdicts in words, which the command line, the dashboard and notifications share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringraft.responses import ratings
from ringraft.training.ratings.statistics import Interval
from ringraft.training.ratings.verdict import State, Verdict

ANSWERS: Final = {
    State.TOO_EARLY: "Too early",
    State.UNCONFIRMED: "Not confirmed",
    State.UNCLEAR: "Not clear",
    State.GAINING: "Yes",
    State.PLATEAU: "Not lately",
    State.LOSING: "No",
}


def interval_view(found: Interval | None) -> ratings.Interval | None:
    return None if found is None else {"value": found.value, "low": found.low, "high": found.high}


def view(
    found: Verdict, generations: Mapping[str, int], best: str | None, in_gate: int = 0, alarm: str = ""
) -> ratings.Verdict:
    """``generations`` has the number of each model's agent, and ``best`` is the agent of the best model.

    ``in_gate`` of the newer models are still being judged. ``alarm`` is a sentence that goes before the gain.
    """
    sentences = _sentences(found, generations, best, in_gate, has_alarm=bool(alarm))
    answer: ratings.Verdict = {
        "state": found.state.value,
        "answer": ANSWERS[found.state],
        "detail": " ".join([alarm, *sentences] if alarm else sentences),
        "generation": generations.get(found.model or ""),
        "gain": interval_view(found.gain),
        "first_generation": generations.get(found.first or ""),
        "recent_gain": interval_view(found.recent),
        "since_generation": generations.get(found.since or ""),
        "newer_models": found.newer,
    }
    if found.uneven_score is not None:
        answer["uneven_score"] = round(found.uneven_score, 4)
    return answer


def uneven_text(score: float) -> str:
    return f"No rating holds: models score {score:.2f} against themselves, where 0.5 is even."


def _sentences(
    found: Verdict, generations: Mapping[str, int], best: str | None, in_gate: int, *, has_alarm: bool
) -> list[str]:
    if found.model is None:
        return ["A rating needs a finished match." if generations else "No training has finished."]
    if found.uneven_score is not None:
        return [
            uneven_text(found.uneven_score),
            "A match must give the candidate one seat, each in turn, and the opponent all others.",
        ]
    name = f"Generation {generations[found.model]}"
    rejected = max(0, found.newer - in_gate)
    newer = (
        f"The last {rejected} models" if rejected > 1 else "The last tested model" if in_gate else "The newest model"
    )
    kept = [f"{newer} did not replace {'it' if found.model == best else 'the best one'}."] if rejected else []
    kept += ["A newer model is in its gate."] if in_gate else []
    if found.state is State.UNCONFIRMED:
        return [
            f"The gain of {name.lower()} is not yet confirmed: no rating games compare it with an older model.",
            "Games that decided a promotion do not count.",
        ]
    if found.first is None or found.since is None or found.gain is None or found.recent is None:
        return [f"{name} is the best.", *(kept or ["No newer model is rated yet."])]
    gain = f": {_elo(found.gain)}" if has_alarm else ""
    sentences = [f"{name} compared with generation {generations[found.first]}{gain}."]
    if found.since not in (found.first, found.model):
        sentences.append(f"Since generation {generations[found.since]}: {_elo(found.recent)}.")
    if best is not None and found.model != best:
        sentences.append(f"The best model, generation {generations[best]}, has no rating games yet.")
    if found.peak is not None:
        sentences.append(f"It seems much weaker than generation {generations[found.peak]}.")
    elif found.is_contradicted:
        sentences.append("The games against old models and fixed agents do not show this gain.")
    elif not has_alarm and found.state is State.UNCLEAR and found.gain.low > 0 and found.recent.low > 0:
        sentences.append("Among this many models, that could still be luck.")
    return sentences + kept


def between(first: str, second: str, lead: Interval) -> ratings.MatchVerdict:
    """The verdict on two experiments. ``lead`` is the Elo of the first over the second."""
    if lead.value < 0:
        first, second, lead = second, first, Interval(-lead.value, -lead.high, -lead.low)
    elo = f"{round(lead.value):,} Elo ({round(lead.low):+,} to {round(lead.high):+,})"
    if lead.low > 0:
        return {"state": "clear", "answer": f"{first} is stronger", "detail": f"It leads {second} by {elo}."}
    detail = f"The lead of {first} over {second}, {elo}, could be luck. More games narrow the interval."
    return {"state": "unclear", "answer": "Not clear", "detail": detail}


def _elo(gain: Interval) -> str:
    return f"{round(gain.value):+,} ± {round(gain.high - gain.value):,} Elo"

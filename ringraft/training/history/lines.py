"""The line of models of a variant or an experiment: their generations and ratings, and the verdict on them."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial

from ringraft.archive.store import Archive
from ringraft.payloads.plans import PlanConfig
from ringraft.responses.ratings import MeanPoints, Verdict
from ringraft.responses.training import Generation
from ringraft.run_key import RunKey
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import ACTIVE, Check, ConfigRecord
from ringraft.state.tables import Tables
from ringraft.state.training import generations, milestones
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.datasets import key_of
from ringraft.state.training.deletions import deleted_wall_ms
from ringraft.state.training.protection import accepted_generation, check_of, fall_of
from ringraft.training.history.deleted import deleted_models
from ringraft.training.history.experiments import newest_loop
from ringraft.training.history.generations import generation_view
from ringraft.training.history.league import target_sentences
from ringraft.training.history.loops import history_of
from ringraft.training.history.progress import ModelRow, TrainingDetails, models_of_experiments, trained_models
from ringraft.training.history.results import Results
from ringraft.training.ratings import points
from ringraft.training.ratings.answers import Fall, view
from ringraft.training.ratings.decline import LASTING
from ringraft.training.ratings.elo import Rating, Ratings
from ringraft.training.ratings.results import model_of
from ringraft.training.ratings.run_matches import Run
from ringraft.training.ratings.verdict import Findings, examine

MODELS_MAX = 1000
GATES_MAX, GATE_STEPS_MAX = 4, 100
"""How many of the newest trainings are followed to their gates, and how far."""
REUSED_AGENTS_MIN, REUSED_MS_PER_AGENT, REUSED_MS_MAX = 100, 100, 300_000
"""From this many agents on, a verdict stands for so long. Its fit then takes well under 1 % of a core."""
RATINGS_WAIT_S = 15.0
"""The time that a reader waits for the ratings. Their computation continues after it gives up."""
UNTRAINED: TrainingDetails = {
    "work_id": None,
    "parent": None,
    "name": None,
    "bytes": None,
    "losses": {},
    "train_stats": {},
}
"""The details of a model that was rated or promoted here, but trained elsewhere."""


class _RecordedRow(ModelRow, Generation):
    """A model whose origin the state has."""


@dataclass(frozen=True)
class Line:
    """The models of a variant or an experiment."""

    generations: dict[str, int]
    """The number of each model, oldest first."""
    rows: list[ModelRow]
    """The details of the newest models."""
    best: str | None
    ratings: Ratings
    """Those of the whole variant, so that its experiments are on one scale."""
    simulations: int | None
    rated: Mapping[str, Rating]
    ratings_age_s: int = 0
    abandoned: frozenset[str] = frozenset()
    """The models that a rollback has left behind, unless one was made the best again."""
    in_gate: frozenset[str] = frozenset()
    """The models that are being judged."""
    fall: Check | None = None
    check: Check | None = None
    """The last check for a fall, which may still run."""
    key: str = ""
    bests: frozenset[str] = frozenset()
    """The models that have been the best."""
    first: str | None = None
    playing: str | None = None
    is_training: bool = False
    accepted: str | None = None
    """These four are as in ``Run``."""
    targets: Sequence[str] = ()
    """The sentences on an exploiter's scores against its targets."""
    is_solo: bool = False
    """Whether the game has one player."""
    repeats: Sequence[int] = ()
    """The generations that are the same file as an earlier one, oldest first and without the abandoned ones."""

    @property
    def newest_generation(self) -> int:
        return max((*self.generations.values(), *self.repeats[-1:]), default=0)

    @cached_property
    def findings(self) -> Findings:
        """What its games show. Do not read this on the event loop."""
        return examine(self.ratings, run_of(self))

    def rating_of(self, model: str) -> Rating | None:
        """Return a model's rating, unless no games link it to the anchor although they link the run's first.

        Without rating games, the pairs of a milestone's step play only each other, and their Elo is on no scale.
        """
        rating = self.rated.get(model)
        if rating is None or rating.is_anchored:
            return rating
        first = next((self.rated[own] for own in self.generations if own in self.rated), rating)
        return None if first.is_anchored else rating


async def read_lines(
    archive: Archive,
    results: Results,
    tables: Tables,
    variant: str,
    keys: Sequence[str],
    now_ms: int,
    limit: int = 0,
) -> list[Line]:
    """The lines of a variant or of its experiments, with the same ratings and ``limit`` or ``MODELS_MAX`` rows.

    Raises ArchiveBusy, TimeoutError.
    """
    limit = limit or MODELS_MAX
    trained = [
        await archive.read(
            partial(trained_models, config=key, limit=limit, deleted_wall_ms=deleted_wall_ms(tables, key))
        )
        for key in keys
    ]
    foreign: set[str] = set()
    if variant in keys:
        foreign = await archive.read(partial(models_of_experiments, variant=variant))
        foreign |= await deleted_models(archive, tables, variant)
    async with asyncio.timeout(RATINGS_WAIT_S):
        ratings, age_s = await results.recent_ratings(variant)
    configs = dict(tables.configs)
    recorded = [list(generations.numbers(tables, key)) if generations.newest(tables, key) else [] for key in keys]
    in_gate = {key: _in_gate(tables, key, rows[-GATES_MAX:]) for key, (rows, _) in zip(keys, trained, strict=True)}
    playing = {key: (milestones.playing_model(tables, key) or b"").hex() or None for key in keys}
    training = runs_in_training(tables)
    targets = {key: target_sentences(tables, newest_loop(tables, key)) for key in keys}
    is_solo = (game := game_of_variant(tables, variant)) is not None and game.declaration.seats == 1

    def build() -> list[Line]:
        named = (one for name, one in configs.items() if RunKey.of(name).variant == variant != name)
        others, rated = foreign.union(*map(_bests, named)), _by_simulations(ratings.rows)
        lines = []
        for key, models, numbers in zip(keys, trained, recorded, strict=True):
            line = _line(key, configs.get(key), models, others, ratings, rated, now_ms)
            line = _with_recorded(line, tables, key, numbers, limit)
            line = replace(line, fall=fall_of(tables, key), check=check_of(tables, key))
            line = with_bests(line, tables, key)
            line = replace(
                line, playing=playing[key], is_training=key in training, targets=targets[key], is_solo=is_solo
            )
            lines.append(replace(line, rows=line.rows[-limit:], ratings_age_s=round(age_s), in_gate=in_gate[key]))
        return lines

    return await asyncio.to_thread(build)


def with_bests(line: Line, tables: Tables, key: str) -> Line:
    record = tables.configs.get(key) or ConfigRecord(key)
    bests = frozenset(model.hex() for model in (*record.former, record.model))
    if accepted := generations.generation(tables, key, accepted_generation(tables, key)):
        line = replace(line, accepted=accepted.model.hex())
    return replace(line, key=key, bests=bests, first=record.earlier[0][1].hex() if record.earlier else None)


def runs_in_training(tables: Tables) -> set[str]:
    keys = {loop.key for loop in tables.loops.values() if loop.state == ACTIVE}
    campaigns = (campaign.order for campaign in tables.campaigns.values() if not campaign.has_ended)
    return keys | {key_of(order) for order in campaigns if order.is_training and not order.loop}


def agents_of(line: Line) -> dict[str, str]:
    """Return the agent of each model, oldest first. Abandoned models are left out."""
    kept = (model for model in line.generations if model not in line.abandoned)
    return {model: line.rated[model].model if model in line.rated else model for model in kept}


def run_of(line: Line) -> Run:
    agents = agents_of(line)
    newest = max(map(line.generations.__getitem__, agents), default=0)
    return Run(
        models=list(agents.values()),
        best=agents.get(line.best or ""),
        bests={agents[model] for model in line.bests if model in agents},
        first=agents.get(line.first or ""),
        playing=agents.get(line.playing or ""),
        is_training=line.is_training,
        accepted=agents.get(line.accepted or ""),
        repeats=sum(number > newest for number in line.repeats),
        has_repeats=bool(line.repeats),
    )


def mean_points(line: Line) -> list[MeanPoints]:
    """Return the curve of a game for points. With several players, it has the points against the anchor."""
    agents = {line.generations[model]: agent for model, agent in list(agents_of(line).items())[-MODELS_MAX:]}
    if line.is_solo:
        scores = points.own_scores(line.ratings)
        return [
            {"generation": number, "rounds": scores[agent].count, "points": points.mean_view(scores[agent])}
            for number, agent in agents.items()
            if agent in scores
        ]
    anchor = line.ratings.anchor or ""
    played = {number: points.between(line.ratings, agent, anchor) for number, agent in agents.items()}
    return [
        {
            "generation": number,
            "rounds": sums.rounds,
            "points": points.mean_view(sums.candidate),
            "agent": anchor,
            "agent_points": points.mean_view(sums.opponent),
        }
        for number, sums in played.items()
        if sums.rounds >= points.ROUNDS_MIN
    ]


def verdict_of(line: Line) -> Verdict:
    agents, run = agents_of(line), run_of(line)
    numbers = {agent: line.generations[model] for model, agent in agents.items()}
    after = line.generations.get(line.best or "", 0)
    in_gate = sum(line.generations[model] > after for model in line.in_gate if model in agents and model in line.rated)
    scored = [row for row in mean_points(line) if row["generation"] <= after] if line.is_solo else []
    mean_score = scored[-1] if scored else None
    return view(line.findings, numbers, run, line.key, in_gate, _fall_in(line), line.targets, mean_score)


def _fall_in(line: Line) -> Fall | None:
    if (fall := line.fall) is not None:
        sentence = f"Generation {fall.generation} fell {fall.fall_elo} Elo or more below generation {fall.opponent}."
        return Fall("confirmed", sentence, fall.generation - LASTING + 1)
    if (check := line.check) is not None and check.step:
        suspicion = f"Generation {check.generation} seems much weaker than generation {check.opponent}"
        return Fall("suspected", f"{suspicion}, which extra games will check.", check.generation - LASTING + 1)
    return None


class VerdictCache:
    """The verdicts that the leader watches. A long run's are reused, because each new result costs a fit."""

    def __init__(self, archive: Archive, results: Results) -> None:
        self._archive, self._results = archive, results
        self._known: dict[tuple[str, bytes, Check | None], tuple[Verdict, int]] = {}
        """By key, best model and fall: a verdict, and the log time until which it stands."""

    async def of(self, tables: Tables, key: str) -> Verdict:
        """Raises ArchiveBusy, TimeoutError."""
        best = tables.best_model(key)
        name, now_ms = (key, best, fall_of(tables, key)), tables.log_ms
        self._known = {other: one for other, one in self._known.items() if now_ms < one[1]}
        if name in self._known:
            return self._known[name][0]
        variant = RunKey.of(key).variant
        [line] = await read_lines(self._archive, self._results, tables, variant, [key], tables.wall_ms)
        found = await asyncio.to_thread(verdict_of, line)
        if (agents := len(line.ratings.rows)) >= REUSED_AGENTS_MIN:
            self._known[name] = found, now_ms + min(REUSED_MS_PER_AGENT * agents, REUSED_MS_MAX)
        return found


def _in_gate(tables: Tables, key: str, newest: Sequence[ModelRow]) -> frozenset[str]:
    """The models whose gates have not ended. ``newest`` are the details of the last trained ones."""
    models: set[str | None] = set()
    for loop in tables.loops.values():
        if loop.key == key and not loop.has_ended:
            step = tables.items.get(loop.step)
            models |= {entry["model"] for entry in history_of(loop) if entry["promoted"] is None}
            models.add(None if step is None else PlanConfig.of(unpacked_map(step.spec.new.config)).candidate)
    for row in newest:
        step = tables.items.get((row["work_id"] or "").lower())
        for _ in range(GATE_STEPS_MAX):
            if step is None or step.end is None:
                break
            step = tables.items.get((step.end.then or "").lower())
        models.add(row["model"] if step is not None and step.end is None else None)
    return frozenset(filter(None, models))


def _line(
    key: str,
    record: ConfigRecord | None,
    models: tuple[list[ModelRow], list[str]],
    foreign: set[str],
    ratings: Ratings,
    by_simulations: Mapping[int | None, dict[str, Rating]],
    now_ms: int,
) -> Line:
    """``foreign`` are the models of all experiments, and of deleted runs."""
    (trained, older), experiment = models, RunKey.of(key).name
    best = record.model.hex() if record and record.model else None
    simulations, rated = _comparable(by_simulations, best, {row["model"] for row in trained})
    # Models that were trained elsewhere count too: an experiment's if they were its best, the variant's if rated.
    own = _bests(record) if record else set()
    hashes = {one.model: model for model, one in rated.items() if model in own or not (experiment or model in foreign)}
    times = {hashes[agent]: at_ms for agent, at_ms in ratings.first_seen.items() if agent in hashes}
    if record is not None and best is not None:
        promoted_ms = record.promoted_wall_ms or now_ms
        times[best] = min(times.get(best, promoted_ms), promoted_ms) if experiment else times.get(best, promoted_ms)
    for model in older:
        times.pop(model, None)
    rows = _numbered(_oldest_first(trained, times), len(older), best)
    numbers = {model: number for number, model in enumerate(older, 1)}
    numbers |= {row["model"]: row["generation"] for row in rows}
    return Line(numbers, rows, best, ratings, simulations, rated)


def _with_recorded(line: Line, tables: Tables, key: str, numbers: Sequence[int], limit: int) -> Line:
    """Take the generations and their origins from the state. The archive's numbers count only below the first one.

    A model that was only rated here follows them until the next generation takes its number.
    """
    records = [entry for number in numbers if (entry := generations.generation(tables, key, number)) is not None]
    if not records:
        return line
    own = {one.model.hex(): one for one in records}
    if len(own) < len(records):
        own = {one.model.hex(): one for one in records if generations.number_of(tables, key, one.model) == one.number}
    older = {model: at for model, at in line.generations.items() if at < records[0].number and model not in own}
    details = {row["model"]: row for row in line.rows}
    rows = [row for row in line.rows if row["model"] in older]
    for model, entry in list(own.items())[-limit:]:
        training, origin = details.get(model, UNTRAINED), generation_view(tables, entry)
        rows.append(_RecordedRow({**UNTRAINED, **training, **origin, "at_wall_ms": entry.wall_ms}))
    ranges = generations.ancestry_of(tables, key).abandoned
    abandoned = {model for model, one in own.items() if ranges and generations.is_within(ranges, one.number)}
    by_model = older | {model: one.number for model, one in own.items()}
    guests = (row for row in line.rows if row["model"] not in by_model and row["at_wall_ms"] >= records[-1].wall_ms)
    for number, row in enumerate(guests, records[-1].number + 1):
        rows.append(row | {"generation": number})
        by_model[row["model"]] = number
    repeats = [record.number for record in records if by_model.get(record.model.hex()) != record.number]
    return replace(
        line,
        generations=by_model,
        rows=rows,
        abandoned=frozenset(abandoned.difference([line.best])),
        repeats=[number for number in repeats if not generations.is_within(ranges, number)],
    )


def _bests(record: ConfigRecord) -> set[str]:
    return {model.hex() for model in (record.model, *(model for _, model in record.earlier)) if model}


def _numbered(rows: list[ModelRow], before: int, best: str | None) -> list[ModelRow]:
    """Number the models that the state does not: each has the generation that its loop gave it, or else the next.

    Once a loop has numbered a model, a guest that was only rated here is left out. It would shift the later numbers.
    """
    numbered, is_of_loop = [], False
    for row in rows:
        is_of_loop |= row["generation"] > 0
        if row["work_id"] is not None or row["model"] == best or not is_of_loop:
            before = max(before + 1, row["generation"])
            numbered.append(row | {"generation": before})
    return numbered


def _by_simulations(ratings: Sequence[Rating]) -> dict[int | None, dict[str, Rating]]:
    by_simulations: dict[int | None, dict[str, Rating]] = {}
    for rating in ratings:
        model, simulations = model_of(rating.model)
        if model is not None:
            by_simulations.setdefault(simulations, {})[model] = rating
    return by_simulations


def _comparable(
    by_simulations: Mapping[int | None, dict[str, Rating]], best: str | None, own: set[str]
) -> tuple[int | None, dict[str, Rating]]:
    """Choose one simulation count, and return it with each model's rating at that count.

    Ratings at different counts of search simulations are not comparable. The count at which ``best`` is rated is
    preferred, then the one with the most of the line's ``own`` models, then the one with the most models.
    """
    return max(
        by_simulations.items(),
        key=lambda pair: (best in pair[1], len(own & pair[1].keys()), len(pair[1])),
        default=(None, {}),
    )


def _oldest_first(trained: list[ModelRow], known: Mapping[str, int]) -> list[ModelRow]:
    """List the trained models and the other ``known`` ones, whose order decides between equal times."""
    by_model: dict[str, ModelRow] = {
        model: {"model": model, "at_wall_ms": at_ms, **UNTRAINED, "generation": 0} for model, at_ms in known.items()
    }
    by_model |= {row["model"]: row for row in trained}
    return sorted(by_model.values(), key=lambda row: row["at_wall_ms"])

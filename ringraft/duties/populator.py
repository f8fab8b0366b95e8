"""The queue populator: the leader's duty that steers campaigns.

The populator creates no items; claims do. It holds campaigns back while enough other work is pending, sets the
scheduling weights of work types and variants, and ends campaigns whose stop rule is met.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Final

from ringraft.archive.store import ArchiveBusy
from ringraft.bounds import WEIGHT_DEFAULT, WEIGHTS_MAX
from ringraft.duties import weights as factors
from ringraft.duties.duty import Duty, DutyContext
from ringraft.duties.gpu_throughput import vram_gb
from ringraft.games import repeats
from ringraft.run_key import RunKey
from ringraft.settings.tree import CampaignSettings
from ringraft.state.commands import EndCampaign, HoldCampaigns, SetFactors
from ringraft.state.queue.scheduling.policy import worker_refused_because
from ringraft.state.records import ACTIVE, CampaignRecord, ShapeKey
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.campaigns import shape_of
from ringraft.state.waiting.unmet_demand import runnable_items
from ringraft.training.campaign_view import counted_games, sprt_of
from ringraft.training.history.results import Results
from ringraft.training.ratings.agreement import warning
from ringraft.training.ratings.elo import Rating
from ringraft.training.ratings.results import MODEL, model_of
from ringraft.training.ratings.statistics import Decision

log = logging.getLogger(__name__)

DAY_S: Final = 86_400.0
CURRICULUM_DEFAULT: Final = 0.5
POINTS_NOISE: Final = 20
"""A factor must change by more than this many thousandths to justify a log entry."""
DISPUTED_GAMES_MAX: Final = 1000
"""A sequential test whose two workers disagree waits this long for a third."""
MILLION: Final = 1_000_000
CONFIGS_MAX: Final = WEIGHTS_MAX // 2
"""Maximum number of variants with a computed weight. The rest of ``WEIGHTS_MAX`` is left for work types."""

Rated = tuple[list[Rating], Mapping[str, int]]
"""The ratings of a variant, and the time of each agent's first game."""
Points = tuple[tuple[str, int], ...]
Factors = tuple[tuple[str, int, tuple[tuple[str, int], ...]], ...]


class Populator(Duty):
    """Throttles, weights and stops campaigns."""

    def __init__(self, context: DutyContext, *, results: Results, settings: CampaignSettings) -> None:
        super().__init__(context)
        self._results = results
        self._settings = settings

    async def run(self) -> None:
        """Throttle, weight and stop campaigns once, by proposing the commands that are needed."""
        if not self.leads():
            return
        tables = self._tables
        has_campaigns = any(record.state == ACTIVE for record in tables.campaigns.values())
        if has_campaigns or tables.held:
            await self._hold(tables)
        configs = sorted({key.variant for key in tables.classes} - {""})[:CONFIGS_MAX]
        if configs or any(of != "curriculum" for of, _ in tables.factors):
            ratings = await self._rated(configs)
            await self._weigh(tables, configs, ratings, has_campaigns)
            await self._stop(tables, ratings)

    async def _hold(self, tables: Tables) -> None:
        """Start or stop throttling campaigns, with hysteresis between ``pending_low`` and ``pending_high``.

        Only the cluster's own items count. Users' items have their own fair share, and counting them would starve the
        campaigns for as long as they are pending.
        """
        pending, is_held = runnable_items(tables, ""), bool(tables.held)
        if is_held and pending <= self._settings.pending_low:
            await self._try(HoldCampaigns(False, pending))
        elif not is_held and pending >= self._settings.pending_high:
            await self._try(HoldCampaigns(True, pending))

    async def _rated(self, configs: Sequence[str]) -> dict[str, Rated]:
        """Return the ratings of each variant that can be read now."""
        rated: dict[str, Rated] = {}
        for config in configs:
            try:
                ratings = await self._results.leaderboard(config)
                if self._tables.deleted_runs:
                    hidden = await self._results.hidden_models(self._tables, config)
                    ratings = [rating for rating in ratings if model_of(rating.model)[0] not in hidden]
                rejected = never_promoted(self._tables, config)
                ratings = [rating for rating in ratings if model_of(rating.model)[0] not in rejected]
                rated[config] = ratings, await self._results.first_seen(config)
            except (ArchiveBusy, sqlite3.Error) as fault:
                log.info("Elo ratings cannot be read now action=populator_waits config=%s fault=%s", config, fault)
        return rated

    async def _weigh(
        self, tables: Tables, configs: Sequence[str], ratings: Mapping[str, Rated], has_campaigns: bool
    ) -> None:
        """Propose the weights of all variants and, while campaigns are active, the weights of work types."""
        weighed = tuple(self._weighed(tables, config, ratings.get(config)) for config in configs)
        types = tuple(self._mix(tables, weighed).items()) if has_campaigns else ()
        if differs(tables, types, weighed):
            await self._try(SetFactors(types, weighed))

    def _weighed(
        self, tables: Tables, config: str, rated: Rated | None
    ) -> tuple[str, int, tuple[tuple[str, int], ...]]:
        place = tables.factors.get(("curriculum", config))
        known = tables.configs.get(config)
        newest_ms = None if known is None else known.games_wall_ms
        age_s = None if newest_ms is None else (self._clock.wall_ms() - newest_ms) / 1000
        points = factors.points(
            {
                "curriculum": CURRICULUM_DEFAULT if place is None else place.weight / 1000,
                "velocity": factors.velocity(None if rated is None else elo_a_day(*rated, self._clock.wall_ms())),
                "freshness": factors.staleness(age_s),
                "gpu": gpu_share(tables, config),
            }
        )
        return config, factors.weight(points), points

    def _mix(self, tables: Tables, configs: Factors) -> dict[str, int]:
        settings, weights = self._settings, {config: weight for config, weight, _ in configs}
        # The scheduler counts a set weight against the mean of the computed ones.
        unset = [weight for config, weight in weights.items() if ("config", config) not in tables.weights]
        scale = fmean(unset) / WEIGHT_DEFAULT if unset else 1
        loads: dict[str, float] = {}
        for work_type, class_key in dict.fromkeys(key.type_and_variant for key in tables.classes):
            wanted = tables.weights.get(("config", class_key))
            weight = scale * wanted.weight if wanted is not None else weights.get(class_key, WEIGHT_DEFAULT)
            loads[work_type] = loads.get(work_type, 0) + weight / WEIGHT_DEFAULT
        shares = {
            "selfplay": settings.mix_selfplay,
            "training": settings.mix_training,
            "tournament": settings.mix_tournament,
        }
        if weights:
            # A type's first items can stop engines at once, so its weight must be there before them.
            loads = dict.fromkeys(shares, fmean(weights.values()) / WEIGHT_DEFAULT) | loads
        return factors.mix(shares, loads)

    async def _stop(self, tables: Tables, ratings: Mapping[str, Rated]) -> None:
        for record in list(tables.campaigns.values()):
            if not record.has_ended and (why := self._met(tables, record, ratings.get(record.order.class_key))):
                await self._try(EndCampaign(record.campaign_id, why, record.born))

    def _met(self, tables: Tables, record: CampaignRecord, rated: Rated | None) -> str:
        """Describe why the campaign should end (SPRT decided, or target Elo reached); empty if it should not."""
        order, tally = record.order, tables.tallies[record.campaign_id.lower()]
        if (test := sprt_of(order)) is not None:
            checked = counted_games(tables, tally)
            games, decision = checked.tally, test.decide(checked.tally)
            is_in_doubt = checked.may_repeat or (checked.is_disputed and games.games < DISPUTED_GAMES_MAX)
            if decision is not Decision.UNDECIDED and not is_in_doubt:
                why = f"its test is decided: {decision.value}, +{games.wins} ={games.draws} -{games.losses}"
                return why if (doubt := warning([checked])) is None else f"{why}; {doubt}"
            if games.is_exhausted:
                cause = warning([checked]) if checked.repeats else repeats.warning(games.games, games.distinct)
                return f"its test is undecided; {cause}"
        if order.target_elo is not None and rated is not None:
            best = max((one.elo for one in only_models(rated[0]) if one.is_confirmed), default=None)
            if best is not None and best >= order.target_elo:
                return f"its best model is rated {best:.0f}, {order.target_elo} was wanted"
        return ""


def differs(tables: Tables, types: tuple[tuple[str, int], ...], configs: Factors) -> bool:
    """Return True if a scheduling weight changed, or one of its factors moved by more than ``POINTS_NOISE``."""
    stored = {key: record for key, record in tables.factors.items() if key[0] != "curriculum"}
    wanted: dict[tuple[str, str], tuple[int, Points]] = {("type", name): (weight, ()) for name, weight in types}
    wanted |= {("config", name): (weight, points) for name, weight, points in configs}
    if stored.keys() != wanted.keys():
        return True
    for key, (weight, points) in wanted.items():
        before = dict(stored[key].points)
        moved = max((abs(count - before.get(name, 0)) for name, count in points), default=0)
        if stored[key].weight != weight or moved > POINTS_NOISE:
            return True
    return False


def never_promoted(tables: Tables, variant: str) -> set[str]:
    """Return the models that the gates of a variant's runs have not promoted. A lucky rating of one is no progress."""
    trained: set[bytes] = set()
    bests: set[bytes] = set()
    for key, config in tables.configs.items():
        if RunKey.of(key).variant == variant:
            bests.update((config.model, *config.former))
            if config.promoted_by:
                trained.update(tables.generations[key, number].model for number in generations.numbers(tables, key))
    return {model.hex() for model in trained - bests}


def only_models(ratings: list[Rating]) -> list[Rating]:
    """Leave out the fixed agents, whose ratings say nothing about a training's progress."""
    return [rating for rating in ratings if MODEL.match(rating.model) and not rating.is_pinned]


def elo_a_day(ratings: list[Rating], seen_wall_ms: Mapping[str, int], now_wall_ms: int) -> float | None:
    """Return the Elo gain of the best model over the best model of a day ago, or None if there is no baseline.

    Both values are current ratings, so they are on the same scale. Provisional ones would show luck as gain.
    """
    since_ms = now_wall_ms - DAY_S * 1000
    models = [one for one in only_models(ratings) if not one.is_provisional]
    before = [one.elo for one in models if seen_wall_ms.get(one.model, now_wall_ms) <= since_ms]
    if not before:
        # The variant is less than a day old: compare with its first model.
        first = min(models, key=lambda one: (seen_wall_ms.get(one.model, now_wall_ms), one.model), default=None)
        if first is None or len(models) < 2:
            return None
        before = [first.elo]
    return max(one.elo for one in models) - max(before)


def gpu_share(tables: Tables, config: str) -> float:
    """Return the share of the live workers' GPU memory that can run a variant.

    Without any GPU, workers count equally.
    """
    shapes: set[ShapeKey] = {
        shape_of(tables, record.order)
        for record in tables.campaigns.values()
        if record.order.class_key == config and not record.has_ended
    }
    for (_, class_key, _), of_class in tables.indexes.classes.items():
        if class_key == config:
            shapes.update(of_class.shapes)
    workers = [node for node in tables.nodes.values() if node.is_worker and node.is_up]
    sizes = {node.node_id: vram_gb(node) for node in workers}
    if not any(sizes.values()):
        sizes = dict.fromkeys(sizes, 1.0)
    whole = sum(sizes.values())
    fitting = sum(
        sizes[node.node_id]
        for node in workers
        if any(worker_refused_because(tables, shape, node) is None for shape in shapes)
    )
    return fitting / whole if whole else 0.0

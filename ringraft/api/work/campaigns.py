"""Routes of campaigns. A campaign has a target, such as 100,000 games, and creates items as workers claim work."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

from ringraft.api.server import run_items
from ringraft.api.server.leader import commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Body, Submission, Verb
from ringraft.api.work.unrated_matches import exclude_if_unequal
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import ID, Checker, Fault, Field, Integer, Nullable
from ringraft.games.arguments import NORMALIZED, STAGES
from ringraft.games.description import Description
from ringraft.items.item_fields import WORK_TYPE_ALIASES, packed_requirements
from ringraft.items.run_config import RUN_TYPE
from ringraft.payloads.games import TrainingConfig
from ringraft.requests.base import PagingByName
from ringraft.requests.campaigns import NewCampaign, NewTarget, SprtRule, StopRules, TrainingRule
from ringraft.responses.parts import Page
from ringraft.responses.scheduling import Campaign, CampaignChanged, CampaignCreated
from ringraft.run_key import RunKey
from ringraft.scheduling.reasons import why_loop_waits
from ringraft.state.commands import CreateCampaign, EndCampaign, Op, PauseCampaign, ResumeCampaign, SetTarget
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.scheduling.policy import unsatisfiable_because
from ringraft.state.records import ACTIVE, CAMPAIGN_SOURCE, CampaignOrder
from ringraft.state.schedules.decide import page as page_of
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import shape_of
from ringraft.state.training.datasets import key_of
from ringraft.state.training.decide.promotion import GAMES
from ringraft.state.training.games import STAGE_TYPES
from ringraft.state.training.outliers import MATCH_TYPES
from ringraft.state.training.result_exclusions import item_of_campaign
from ringraft.state.view import unpacked
from ringraft.training import catalog
from ringraft.training.campaign_view import MILLION, TRAINING, view
from ringraft.training.ratings.statistics import Sprt
from ringraft.training.requests import (
    game_catalog,
    item_warnings,
    lineage_warnings,
    match_conditions,
    model_names,
    repeats,
    variants,
)

UNIT = "num_games"
"""The config field that by default gives an item's amount of work towards its campaign's target."""
NAMED = {"id": Field(ID, "The campaign's id.")}


class Campaigns:
    """The handlers that create and control campaigns, with schemas for the cluster's current limits."""

    def __init__(self, submission: Submission) -> None:
        self.body = NewCampaign.schema(item_units=Nullable(Integer(1, submission.limits.campaign_units_max)))
        self._submission = submission
        self._create = Verb("campaigns", Role.SUBMITTER, True, False, Checker(self.body), self._order)

    async def create(self, call: Call) -> CampaignCreated:
        """Create a campaign."""
        op = self._order(call.body, call.principal)
        created: CampaignCreated = await commit(call, call.command(self._create, op), self._create)
        tables, order = call.node.replica.machine.tables, op.order
        warnings = _warnings(tables, order)
        if order.is_training:
            warnings += lineage_warnings.of_trainer(
                tables, key_of(order), created["campaign_id"], unpacked(order.config)
            )
        elif order.work_type == GAMES and order.class_key and not order.takes_best:
            warnings += lineage_warnings.of_player(tables, key_of(order), unpacked(order.config))
        campaign, config = tables.campaigns.get(created["campaign_id"].lower()), unpacked(order.config)
        # A repeat must not exclude the results of a campaign whose run has changed its parameters since.
        is_new = created["status"] == "created"
        if order.class_key and order.work_type in MATCH_TYPES and campaign is not None and is_new:
            warnings += await exclude_if_unequal(call, key_of(order), config, item_of_campaign(campaign))
        elif order.class_key and order.work_type in (GAMES, TRAINING):
            warnings += match_conditions.run_warnings(tables, key_of(order), config)
        return {**created, "warnings": warnings}

    async def control(self, call: Call) -> CampaignChanged:
        """Pause, resume or cancel a campaign, or change its target."""
        assert call.route is not None
        action, campaign_id = call.route.path.rpartition("/")[2], call.params["id"]
        op: Op
        if action == "target":
            op = SetTarget(campaign_id, call.body_as(NewTarget).target)
        elif action == "cancel":
            op = _cancel(campaign_id, call.principal)
        else:
            op = PauseCampaign(campaign_id) if action == "pause" else ResumeCampaign(campaign_id)
        verb = Verb(f"campaigns/{action}", Role.SUBMITTER, True, False)
        # The idempotency key covers the id from the path as well as the body.
        command = call.command(verb, op, {"campaign_id": campaign_id, **(call.body or {})})
        changed: CampaignChanged = await commit(call, command, verb)
        return changed

    def _order(self, body: Body, principal: Principal) -> CreateCampaign:
        asked = NewCampaign.of(body)
        work_type = WORK_TYPE_ALIASES.get(asked.work_type, asked.work_type)
        config, tables = asked.config or {}, self._submission.tables()
        config = variants.with_game(tables, config, (work_type,))
        game = game_catalog.of_config(tables, config)
        config, takes_best = _with_model(work_type, config, game)
        config, key = game_catalog.with_players(tables, config)
        needs = packed_requirements(asked.requirements or {})
        if work_type == RUN_TYPE:
            needs = run_items.admit(config, None, needs, principal, self._submission.approved_dir, "")
        stop = asked.stop or StopRules()
        faults: list[Fault] = []
        if tables is not None and work_type in STAGES:
            model_names.refuse_best(tables, config, key, faults, "/config")
        if repeated := _repeated_config(tables, asked.campaign_id or "", config):
            config = repeated
        elif key:
            run = RunKey.join(key, asked.experiment)
            config = self._submission.with_models(work_type, config, run, "", faults)
            config = self._submission.with_run_params(work_type, config, run, is_campaign=True)
        packed = self._submission.packed(config, "/config", faults)
        unit, units_max = _unit_field(work_type, asked.unit, asked.item_units, config, faults)
        if faults:
            raise problem_from_faults(faults)
        if asked.training is not None and work_type != TRAINING:
            message = f"applies only to {TRAINING} campaigns, not to {work_type}; leave it out"
            raise problem_from_faults([Fault("/training", message)])
        sprt, sprt_bounds = (None, None) if stop.sprt is None else _sprt_parameters(stop.sprt)
        timeout_s = asked.timeout_s
        order = CampaignOrder(
            work_type,
            packed,
            key,
            asked.priority,
            asked.share,
            asked.max_attempts,
            None if timeout_s is None else max(1, round(timeout_s * 1000)),
            needs,
            unit,
            asked.target,
            asked.item_units,
            stop.elo,
            sprt,
            units_max=units_max,
            takes_best=takes_best,
            experiment=asked.experiment,
            sprt_bounds=sprt_bounds,
        )
        if work_type == TRAINING:
            order = self._with_training_rule(order, asked.training or TrainingRule())
        return CreateCampaign(order, asked.campaign_id, principal.known_name)

    def _with_training_rule(self, order: CampaignOrder, rule: TrainingRule) -> CampaignOrder:
        limits, cooldown_s = self._submission.limits, rule.cooldown_s
        return replace(
            order,
            games=rule.min_games or limits.training_games_min,
            cooldown_ms=limits.training_cooldown_ms if cooldown_s is None else round(cooldown_s * 1000),
            window=rule.window or limits.training_window,
            window_games=rule.window_games,
        )


def _repeated_config(tables: Tables | None, campaign_id: str, config: Body) -> Body | None:
    """Return the config of the campaign with this id, if ``config`` repeats the one that created it."""
    if tables is None or (campaign := tables.campaigns.get(campaign_id.lower())) is None:
        return None
    stored = unpacked_map(campaign.order.config)
    if campaign.order.work_type in STAGE_TYPES and repeats.is_repeat(tables, key_of(campaign.order), config, stored):
        return stored
    return None


def _with_model(work_type: str, config: Body, game: Description) -> tuple[Body, bool]:
    """Return a campaign's item config, and whether its items get the promoted model.

    Items get it if their work type takes a model and the config has no ``model`` key.
    """
    known = STAGES.get(work_type)
    takes_best = known is not None and "model" in known.fields and "model" not in config
    # Where an item gets the best model unless it has an explicit null, the null must stay.
    if config.get("model", "") is None and not game.items_take_best:
        config = {name: value for name, value in config.items() if name != "model"}
    return config, takes_best


def _unit_field(
    work_type: str, unit: str | None, item_units: int | None, config: Body, faults: list[Fault]
) -> tuple[str, int | None]:
    """The config field that gives an item's amount of work (empty if none), and the executor's maximum for it."""
    if work_type == RUN_TYPE:
        if unit is not None or item_units not in (None, 1):
            faults.append(Fault("/unit", "each item of a command counts as one unit; leave out unit and item_units"))
        return "", None
    known = catalog.FUNCTIONS.get(work_type)
    if known is None or work_type == TRAINING:
        return unit or UNIT, None
    fields = known.schema.fields
    unit = unit or (UNIT if UNIT in fields else "")
    counted = fields[unit].type if unit in fields else None
    most = counted.maximum if isinstance(counted, Integer) else None
    if item_units is not None and item_units > (1 if not unit else most or item_units):
        message = f"is {item_units}, but the maximum for {work_type} is {most if unit else 1}"
        faults.append(Fault("/item_units", f"{message}; leave it out to size items by the speed of their node"))
    if "seed" in fields and "seed" in config:
        faults.append(Fault("/config/seed", "would make every item play the same games; leave it out"))
    return unit, most


def _warnings(tables: Tables, order: CampaignOrder) -> list[str]:
    """Reasons why the campaign's items would wait or fail, or why its trained models would not be evaluated."""
    config = unpacked(order.config)
    sample = TrainingConfig.fields(files=["0" * 64]) if order.is_training else {order.unit: 1} if order.unit else {}
    faults = item_warnings.find_warnings(tables, order.work_type, {**config, **sample}, waits=True)
    warnings = [unsatisfiable_because(tables, shape_of(tables, order))]
    warnings += [
        item_warnings.as_text(fault)
        + ("" if fault.code == "unsatisfiable" else f": the {order.work_type} executor would refuse every item")
        for fault in faults
    ]
    if order.is_training and config.get("judge", {}) is None:
        fix = 'to promote every model that can play, use judge={"gate": false}'
        warnings.append(f"with judge=null no trained model becomes the best, so self-play gets none; {fix}")
    elif order.is_training and warnings[0] is None:
        evaluation_order = replace(order, work_type="evaluation", requirements=b"")
        why = unsatisfiable_because(tables, shape_of(tables, evaluation_order))
        warnings.append(why and f"the trained models get no gate, because evaluation items cannot run: {why}")
        game = game_catalog.find(tables, str(config.get("board_type")), ("evaluation",))
        if game is not None and "match" not in game.stages:
            warnings.append(f"the trained models get no gate: game {game.name} has no match stage")
    return [warning for warning in warnings if warning]


def _sprt_parameters(sprt: SprtRule) -> tuple[tuple[int, int, int, int], tuple[int, int, bool] | None]:
    """Return ``sprt`` and ``sprt_bounds`` of a campaign's order. Raises Problem."""
    low, high = round(sprt.elo0 * MILLION), round(sprt.elo1 * MILLION)
    is_normalized = sprt.elo_model == NORMALIZED
    try:
        Sprt(low / MILLION, high / MILLION, is_normalized=is_normalized)
    except ValueError as fault:
        raise Problem("invalid_field", str(fault)) from None
    rates = round(sprt.alpha * MILLION), round(sprt.beta * MILLION)
    is_plain = not (is_normalized or low % MILLION or high % MILLION)
    return (low // MILLION, math.ceil(high / MILLION), *rates), None if is_plain else (low, high, is_normalized)


def _cancel(campaign_id: str, principal: Principal) -> EndCampaign:
    return EndCampaign(campaign_id, f"cancelled by {principal.known_name}"[:200] if principal.known_name else "")


async def campaigns(call: Call) -> Page[Campaign]:
    """Return a page of campaigns, sorted by id."""
    tables, query = call.node.replica.machine.tables, call.query_as(PagingByName)
    records, next_cursor = page_of(tables.campaigns, query.cursor, query.limit)
    return {"items": [view(tables, record) for record in records], "next_cursor": next_cursor}


async def campaign(call: Call) -> Campaign:
    tables = call.node.replica.machine.tables
    found = tables.campaigns.get(call.params["id"].lower())
    if found is None:
        raise Problem("not_found", f"there is no campaign {call.params['id']}")
    shown = view(tables, found)
    if found.state == ACTIVE and not shown["why"]:
        shown["why"] = why_loop_waits(call.node.replica.scheduling_view(), CAMPAIGN_SOURCE + found.name) or ""
    return shown


def routes(submission: Submission) -> list[Route]:
    served = Campaigns(submission)
    keyed = ("idempotency_mismatch", "conflict", "queue_full")
    body_example = {"work_type": "selfplay", "config": {"board_type": "hex8", "num_players": 2}, "target": 100000}

    def control(name: str, summary: str, doc: str, **more: Any) -> Route:
        return Route("POST", f"/campaigns/{{id}}/{name}", served.control, (Role.SUBMITTER,), summary, "work",
                     answers=[Answer(200, "The change was applied.", CampaignChanged)],
                     problems=("not_found", "already_final", *keyed), path_fields=NAMED, writes=True, doc=doc,
                     **more)  # fmt: skip

    return [
        Route("POST", "/campaigns", served.create, (Role.SUBMITTER,), "Create a campaign", "work",
              answers=[Answer(200, "The campaign was created, or already existed.", CampaignCreated)],
              problems=(*keyed, "too_large"), body=served.body, body_example=body_example, writes=True,
              doc="Items are created when workers claim. Each is sized to take about ten minutes on the claiming "
                  "node, and the target is never exceeded. Failed items are replaced. A training campaign creates an "
                  "item when its variant has enough new games, the cooldown has passed and a trainer claims."),
        Route("GET", "/campaigns", campaigns, (Role.READER,), "List campaigns", "work",
              answers=[Answer(200, "A page, sorted by id.", Page[Campaign])],
              query=PagingByName.schema(), consistency=Consistency.STALE),
        Route("GET", "/campaigns/{id}", campaign, (Role.READER,), "Get a campaign", "work",
              answers=[Answer(200, "The campaign and its progress.", Campaign)], problems=("not_found",),
              path_fields=NAMED, consistency=Consistency.LINEARIZABLE, shows_scheduler=True),
        control("pause", "Pause a campaign", "No new items are created. Leased items continue and count."),
        control("resume", "Resume a campaign",
                "This also resumes a campaign that paused itself because its items fail."),
        control("cancel", "Cancel a campaign", "The campaign's unfinished items are cancelled too."),
        control("target", "Change a campaign's target",
                "The campaign ends if it has already reached the new target.",
                body=NewTarget.schema(), body_example={"target": 200000}),
    ]  # fmt: skip

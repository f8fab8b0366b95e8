"""Routes of campaigns. A campaign has a target, such as 100,000 games, and creates items as workers claim work."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any, cast

from ringraft.api.server import run_items
from ringraft.api.server.bodies import ANY_OBJECT
from ringraft.api.server.leader import commit, commit_verb
from ringraft.api.server.query import PAGE_DEFAULT, PAGING
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Body, Submission, Verb
from ringraft.api.work.unrated_matches import exclude_if_unequal
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.item_fields import ATTEMPTS, REQUIREMENTS, TIMEOUT_S, WORK_TYPE_ALIASES, packed_requirements
from ringraft.base.run_config import RUN_TYPE
from ringraft.base.schema import ID, NAME, Checker, Fault, Field, Integer, Nullable, Number, Object
from ringraft.games.arguments import ELO_MODEL, NORMALIZED, STAGES
from ringraft.games.description import Description
from ringraft.responses.parts import Page
from ringraft.responses.scheduling import (
    Campaign,
    CampaignChanged,
    CampaignCreated,
)
from ringraft.scheduling.reasons import why_loop_waits
from ringraft.state.commands import CreateCampaign, EndCampaign, Op, PauseCampaign, ResumeCampaign, SetTarget
from ringraft.state.model import Limits
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.scheduling.policy import unsatisfiable_because
from ringraft.state.records import ACTIVE, CAMPAIGN_SOURCE, CampaignOrder
from ringraft.state.schedules.decide import page as page_of
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import shape_of
from ringraft.state.training.datasets import key_of
from ringraft.state.training.decide.campaign import SHARE_MAX, UNITS_MAX, WINDOW_MAX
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
ELO_MAX = 10_000
COOLDOWN_S_MAX = 366 * 86_400
NAMED = {"id": Field(ID, "The campaign's id.")}
TARGET = Nullable(Integer(1, UNITS_MAX))


def _body(limits: Limits) -> Object:
    elo = Number(-ELO_MAX, ELO_MAX)
    probability = Number(0.000001, 0.499)
    sprt = Object(
        {
            "elo0": Field(elo, "The Elo gain under the null hypothesis. Default: 0."),
            "elo1": Field(elo, "The Elo gain under the alternative hypothesis. Default: 50."),
            "elo_model": ELO_MODEL,
            "alpha": Field(probability, "The false positive rate. Default: 0.05."),
            "beta": Field(probability, "The false negative rate. Default: 0.05."),
        }
    )
    stop = Object(
        {
            "elo": Field(
                Nullable(Integer(-ELO_MAX, ELO_MAX)), "Stop when an agent of this variant reaches this rating."
            ),
            "sprt": Field(
                Nullable(sprt), "Stop when the sequential test over the items' wins, draws and losses is decided."
            ),
        }
    )
    rule = Object(
        {
            "min_games": Field(
                Nullable(Integer(1, UNITS_MAX)), "New games of this variant that are needed before each training."
            ),
            "cooldown_s": Field(Nullable(Number(0, COOLDOWN_S_MAX)), "Minimum time between two trainings."),
            "window": Field(
                Nullable(Integer(1, WINDOW_MAX)), "Train on the files of this many of the newest self-play items."
            ),
            "window_games": Field(
                Nullable(Integer(1, UNITS_MAX)),
                "Train on the newest self-play items that hold this many games. It replaces `window`.",
                refers=True,
            ),
        }
    )
    return Object(
        {
            "campaign_id": Field(Nullable(ID), "Default: a generated id."),
            "work_type": Field(ID, "The work type of the items.", required=True),
            "config": Field(Nullable(ANY_OBJECT),
                            "The config of each item. Without `model`, items get the best model."),
            "target": Field(TARGET, "The total units of work, such as games; null runs until a stop rule applies."),
            "unit": Field(Nullable(ID), "The config field with an item's amount of work. Default: num_games."),
            "item_units": Field(
                Nullable(Integer(1, limits.campaign_units_max)),
                "Units per item. Default: as many as the claiming node does in ten minutes.",
            ),
            "priority": Field(Nullable(Integer(0, 100)), "The priority of the items. Default: 50."),
            "share": Field(Nullable(Integer(1, SHARE_MAX)),
                           "The weight among campaigns of the same variant. Default: 10."),
            "max_attempts": Field(Nullable(ATTEMPTS),
                                  "Attempts per item before it is replaced. Default: 3."),
            "timeout_s": Field(Nullable(TIMEOUT_S), "Maximum run time of one attempt."),
            "requirements": Field(Nullable(REQUIREMENTS), "Resources that the node must have."),
            "experiment": Field(Nullable(ID), "The name of the run whose games and models the items use and add to."),
            "stop": Field(Nullable(stop), "Rules that end the campaign before its target.", refers=True),
            "training": Field(Nullable(rule), "For training campaigns: when a training is due. Default: as configured.",
                              refers=True),
        }
    )  # fmt: skip


class Campaigns:
    """The handlers that create and control campaigns, with schemas for the cluster's current limits."""

    def __init__(self, submission: Submission) -> None:
        self.body = _body(submission.limits)
        self._submission = submission
        self._create = Verb("campaigns", Role.SUBMITTER, True, False, Checker(self.body), self._order)
        self._control_verbs = {
            name: Verb(f"campaigns/{name}", Role.SUBMITTER, True, False, _NAMED_BODY, build)
            for name, build in (("pause", _pause), ("resume", _resume), ("cancel", _cancel), ("target", _target))
        }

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
        verb = self._control_verbs[call.route.path.rpartition("/")[2]]
        # The idempotency key covers the id from the path as well as the body.
        body = {"campaign_id": call.params["id"], **(call.body or {})}
        return cast(CampaignChanged, await commit_verb(call, verb, body))

    def _order(self, body: Body, principal: Principal) -> CreateCampaign:
        find, work_type = body.get, body["work_type"]
        work_type = WORK_TYPE_ALIASES.get(work_type, work_type)
        config, tables = find("config") or {}, self._submission.tables()
        config = variants.with_game(tables, config, (work_type,))
        game = game_catalog.of_config(tables, config)
        config, takes_best = _with_model(work_type, config, game)
        config, key = game_catalog.with_players(tables, config)
        needs = packed_requirements(find("requirements") or {})
        if work_type == RUN_TYPE:
            needs = run_items.admit(config, None, needs, principal, self._submission.approved_dir, "")
        stop = find("stop") or {}
        faults: list[Fault] = []
        if tables is not None and work_type in STAGES:
            model_names.refuse_best(tables, config, key, faults, "/config")
        if repeated := _repeated_config(tables, find("campaign_id") or "", config):
            config = repeated
        else:
            config = self._submission.with_models(body, config, key, "", faults)
            config = self._submission.with_run_params(body, config, key, is_campaign=True)
        packed = self._submission.packed(config, "/config", faults)
        unit, units_max = _unit_field(work_type, find("unit"), find("item_units"), config, faults)
        if faults:
            raise problem_from_faults(faults)
        if find("training") is not None and work_type != TRAINING:
            message = f"applies only to {TRAINING} campaigns, not to {work_type}; leave it out"
            raise problem_from_faults([Fault("/training", message)])
        rule = (find("training") or {}) if work_type == TRAINING else None
        sprt, sprt_bounds = (None, None) if stop.get("sprt") is None else _sprt_parameters(stop["sprt"])
        timeout_s = find("timeout_s")
        order = CampaignOrder(
            work_type,
            packed,
            key,
            _or(find("priority"), 50),
            _or(find("share"), 10),
            _or(find("max_attempts"), 3),
            None if timeout_s is None else max(1, round(timeout_s * 1000)),
            needs,
            unit,
            find("target"),
            find("item_units"),
            stop.get("elo"),
            sprt,
            units_max=units_max,
            takes_best=takes_best,
            experiment=find("experiment") or "",
            sprt_bounds=sprt_bounds,
        )
        if rule is not None:
            order = self._with_training_rule(order, rule)
        return CreateCampaign(order, find("campaign_id"), principal.known_name)

    def _with_training_rule(self, order: CampaignOrder, rule: Body) -> CampaignOrder:
        limits, cooldown_s = self._submission.limits, rule.get("cooldown_s")
        return replace(
            order,
            games=_or(rule.get("min_games"), limits.training_games_min),
            cooldown_ms=limits.training_cooldown_ms if cooldown_s is None else round(cooldown_s * 1000),
            window=_or(rule.get("window"), limits.training_window),
            window_games=rule.get("window_games") or 0,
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
    sample = {"files": ["0" * 64]} if order.is_training else {order.unit: 1} if order.unit else {}
    faults = item_warnings.find_warnings(tables, order.work_type, {**config, **sample}, waits=True)
    found = [unsatisfiable_because(tables, shape_of(tables, order))]
    found += [
        item_warnings.as_text(fault)
        + ("" if fault.code == "unsatisfiable" else f": the {order.work_type} executor would refuse every item")
        for fault in faults
    ]
    if order.is_training and config.get("judge", {}) is None:
        fix = 'to promote every model that can play, use judge={"gate": false}'
        found.append(f"with judge=null no trained model becomes the best, so self-play gets none; {fix}")
    elif order.is_training and found[0] is None:
        evaluation_order = replace(order, work_type="evaluation", requirements=b"")
        why = unsatisfiable_because(tables, shape_of(tables, evaluation_order))
        found.append(why and f"the trained models get no gate, because evaluation items cannot run: {why}")
        game = game_catalog.find(tables, str(config.get("board_type")), ("evaluation",))
        if game is not None and "match" not in game.stages:
            found.append(f"the trained models get no gate: game {game.name} has no match stage")
    return [warning for warning in found if warning]


def _or(value: Any, default: Any) -> Any:
    return default if value is None else value


def _sprt_parameters(sprt: Body) -> tuple[tuple[int, int, int, int], tuple[int, int, bool] | None]:
    """Return ``sprt`` and ``sprt_bounds`` of a campaign's order. Raises Problem."""
    low, high = (round(sprt.get(name, default) * MILLION) for name, default in (("elo0", 0), ("elo1", 50)))
    is_normalized = sprt.get("elo_model") == NORMALIZED
    try:
        Sprt(low / MILLION, high / MILLION, is_normalized=is_normalized)
    except ValueError as fault:
        raise Problem("invalid_field", str(fault)) from None
    rates = round(sprt.get("alpha", 0.05) * MILLION), round(sprt.get("beta", 0.05) * MILLION)
    is_plain = not (is_normalized or low % MILLION or high % MILLION)
    return (low // MILLION, math.ceil(high / MILLION), *rates), None if is_plain else (low, high, is_normalized)


def _pause(body: Body, _principal: Principal) -> Op:
    return PauseCampaign(body["campaign_id"])


def _resume(body: Body, _principal: Principal) -> Op:
    return ResumeCampaign(body["campaign_id"])


def _cancel(body: Body, principal: Principal) -> Op:
    return EndCampaign(
        body["campaign_id"], f"cancelled by {principal.known_name}"[:200] if principal.known_name else ""
    )


def _target(body: Body, _principal: Principal) -> Op:
    return SetTarget(body["campaign_id"], body["target"])


_NAMED_BODY = Checker(Object({"campaign_id": Field(ID, required=True), "target": Field(TARGET)}))


async def campaigns(call: Call) -> Page[Campaign]:
    """Return a page of campaigns, sorted by id."""
    tables = call.node.replica.machine.tables
    found, next_cursor = page_of(tables.campaigns, call.query.get("cursor"), call.query.get("limit", PAGE_DEFAULT))
    return {"items": [view(tables, one) for one in found], "next_cursor": next_cursor}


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
    target = Field(TARGET, "Total games or other units; null means no limit.", required=True)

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
              query={**PAGING, "cursor": Field(NAME, "`next_cursor` from the previous page.", refers=True)},
              consistency=Consistency.STALE),
        Route("GET", "/campaigns/{id}", campaign, (Role.READER,), "Get a campaign", "work",
              answers=[Answer(200, "The campaign and its progress.", Campaign)], problems=("not_found",),
              path_fields=NAMED, consistency=Consistency.LINEARIZABLE, shows_scheduler=True),
        control("pause", "Pause a campaign", "No new items are created. Leased items continue and count."),
        control("resume", "Resume a campaign",
                "This also resumes a campaign that paused itself because its items fail."),
        control("cancel", "Cancel a campaign", "The campaign's unfinished items are cancelled too."),
        control("target", "Change a campaign's target",
                "The campaign ends if it has already reached the new target.",
                body=Object({"target": target}), body_example={"target": 200000}),
    ]  # fmt: skip

"""Routes of plans: gauntlets, tournaments, CMA-ES searches and SPSA tunings. ``loops`` extends them.

A plan runs as a chain of steps. Each step is a work item that adds the next games and the next step. The status of a
plan is the result of its newest finished step.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, cast

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.leader import at_leader, commit, ensure_key
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Body, Verb
from ringraft.api.training.agent_names import name_after_files
from ringraft.api.work.routes import find_item
from ringraft.api.work.unrated_matches import exclude_if_unequal
from ringraft.archive.store import BadCursor
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import Fault, Object
from ringraft.client.plans import ENDED
from ringraft.games import builds
from ringraft.games.arguments import NEEDS
from ringraft.games.description import OPTIONS, Description
from ringraft.games.work_types import NO_SEARCH_STEPS, STAGE_NAMES
from ringraft.items.endings import ArgumentError
from ringraft.payloads.plans import PlanConfig, PlanResult, gauntlet_report
from ringraft.requests.plans import LIST_MAX, GauntletsQuery, NamedPlan, PlanPriority, PlansQuery
from ringraft.responses.parts import Json, Page
from ringraft.responses.training import (
    Gauntlet,
    GauntletRow,
    Loop,
    LoopRow,
    Plan,
    PlanChanged,
    PlanRow,
    PlanStarted,
    Search,
    SearchRow,
    Tournament,
    TournamentRow,
    Tuning,
    TuningRow,
)
from ringraft.run_key import RunKey
from ringraft.state.commands import Op, SteerPlan
from ringraft.state.queue.scheduling.offers import offer_of
from ringraft.state.queue.scheduling.policy import unsatisfiable_because
from ringraft.state.records import ItemSpec, ShapeKey
from ringraft.state.tables import Tables
from ringraft.state.training.games import TRAINING, with_game
from ringraft.state.training.outliers import MATCH_TYPES, set_aside
from ringraft.state.training.plans import STREAMING_PLANNERS
from ringraft.state.training.protection import lead_points
from ringraft.training import catalog
from ringraft.training.history import matches
from ringraft.training.history.check_verdict import CHECK_ID, judge_check
from ringraft.training.history.deleted import is_deleted_plan
from ringraft.training.history.plans import Step, report_of, result_of, scalars
from ringraft.training.plan_item import WORK_TYPE, plan_item
from ringraft.training.planners import cmaes, gauntlet, parameters, spsa, tournament
from ringraft.training.planners.game import Game
from ringraft.training.planners.standing import Standing
from ringraft.training.planners.steps import Reporter
from ringraft.training.requests import agent_names, game_catalog, match_conditions, model_names, variants
from ringraft.training.requests import builds as build_requests
from ringraft.training.requests.item_warnings import missing_extra_hint
from ringraft.training.requests.loop_names import IDS_SHOWN, PREFIX_DIGITS_MIN

ID_DIGITS = 12
"""Hex digits in a plan's id (48 bits), which is derived from the caller and the idempotency key."""
STEP_KEYS = frozenset({"gauntlet", "tournament", "search", "loop"})
"""The config of every plan step but the first has one of these keys, with the id of its plan."""
PLAYED_WITH = "played_with"
"""The key of a test's config that has its match's parameters with the defaults, which a later version may change."""
NOUNS = {"cmaes": "CMA-ES search", "spsa": "tuning"}
STEERING = {
    "pause": ("paused", NamedPlan.schema(), "Start no more games of this {}"),
    "resume": ("resumed", NamedPlan.schema(), "Go on with a paused {}"),
    "set": ("set", PlanPriority.schema(), "Change this {}'s priority"),
}
"""By action: the status in its answer, its body and its summary."""


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of plan, such as a gauntlet or a tournament. Each kind has its own routes."""

    name: str
    body: Object
    check: Callable[[Mapping[str, Any]], object]
    """Checks constraints between fields. Raises ArgumentError."""
    report: Reporter
    work_types: tuple[str, ...]
    """The work types of the items that the plan adds."""
    default_game: str | None = None
    warn: Callable[[Tables, Mapping[str, Any]], list[str]] = lambda tables, config: []
    """Returns what to tell at the start of a plan with this config."""
    amend: Callable[[Json], Json] = lambda report: report
    """Corrects a report that an earlier release has written."""
    listed: Callable[[Json], Json] = lambda report: {}
    """Returns the lists and objects of a status that its row has too."""

    @property
    def noun(self) -> str:
        return NOUNS.get(self.name, self.name)


class Plans:
    """The handlers that start, list and report on one kind of plan, such as tournaments."""

    def __init__(self, kind: Kind, prefix: str = "") -> None:
        """``prefix`` starts each id, in place of the kind's name."""
        self._kind = kind
        self._prefix = prefix or f"{kind.name}-"
        self._verb = Verb(f"{kind.name}_start", Role.SUBMITTER, True, False)

    async def start(self, call: Call) -> PlanStarted:
        """Start a plan, such as a tournament, by adding its first step as a work item.

        The item's id is derived from the idempotency key, so a retry finds the same plan.
        """
        # Only the leader is sure to know the names that models have, or are to get.
        if self._needs_leader(call.body) or any(agent_names.agents_in(call.body)):
            await at_leader(call)
        body = await self._request(call)
        body = variants.with_game(call.node.replica.machine.tables, body, self._kind.work_types)
        name_of_game = PlanConfig.of(body).board_type or self._kind.default_game or ""
        config = self._config(call.node.replica.machine.tables, name_of_game, body)
        is_match = self._kind.work_types[0] in MATCH_TYPES
        if is_match:
            config = self._for_matches(call.node.replica.machine.tables, config)
        ensure_key(call, Forwarded.of(call))
        digest = hashlib.sha256(f"{call.principal.name}\n{call.key}".encode()).hexdigest()
        name = self._prefix + digest[:ID_DIGITS]
        op = await self._first_op(call, name, config)
        await commit(call, call.command(self._verb, op), self._verb)
        warnings = self._warnings(call, config) + self._kind.warn(call.node.replica.machine.tables, config)
        if is_match and self._kind.name != "spsa":
            warnings += await exclude_if_unequal(call, self._key(config), config, name)
            warnings += await name_after_files(call, self._variant(config), config)
        return {"status": "started", "id": name, "warnings": warnings}

    def _for_matches(self, tables: Tables, config: Body) -> Body:
        """Add what the matches of a plan need, and what they are played with."""
        config = match_conditions.for_match(tables, self._key(config), config)
        config = build_requests.with_cores(tables, self._variant(config), config)
        params = match_conditions.match_params(game_catalog.of_config(tables, config), config)
        if params and params != PlanConfig.of(config).params and self._kind.name in STREAMING_PLANNERS:
            config[PLAYED_WITH] = params
        return dict(sorted(config.items()))

    def _variant(self, config: Mapping[str, Any]) -> str:
        return catalog.of_plan(config, self._kind.default_game).variant(config)

    def _key(self, config: Mapping[str, Any]) -> str:
        """The run that a plan is started for."""
        variant = Game.of(config, self._kind.default_game).description.variant(config)
        return RunKey.join(variant, PlanConfig.of(config).name)

    async def _request(self, call: Call) -> Body:
        """The fields that the plan is started with. Raises Problem."""
        return dict(call.body)

    def _needs_leader(self, body: Body) -> bool:
        """Only the leader is sure to know a registered game's newest version, and the workers."""
        return (PlanConfig.of(body).board_type or self._kind.default_game) not in catalog.RESERVED

    async def _first_op(self, call: Call, name: str, config: Body) -> Op:
        return call.service.submission.verbs["add"].build(dict(plan_item(name, name, config)), call.principal)

    def _config(self, tables: Tables, name: str, body: Mapping[str, Any]) -> Body:
        """Build the config of a plan's first step: the request plus facts about the game. Raises Problem."""
        game = game_catalog.find(tables, name, self._kind.work_types)
        if game is None:
            raise problem_from_faults([Fault("/board_type", f"is {name!r}: {game_catalog.why_unknown(tables, name)}")])
        faults: list[Fault] = []
        key = RunKey.join(game.variant({**game.plan_fields, **body}), PlanConfig.of(body).name)
        # A worker's own executor may have agents of any name.
        is_open = game.source == catalog.EXECUTOR and "model" not in body
        variant = RunKey.of(key).variant
        body = build_requests.resolved(tables, game, body, key, faults)
        body = agent_names.resolved(tables, body, variant)
        faults += agent_names.malformed(body)
        body = model_names.resolved(tables, body, key, faults, is_open=is_open)
        if faults:
            raise self._refusal(tables, game, body, variant, faults)
        config = {**game.plan_fields, **body, **PlanConfig.fields(planner=self._kind.name)}
        faults = _as_params(game, config) + _parameter_faults(game, self._kind, config)
        tuned = PlanConfig.of(config).parameters
        faults += parameters.type_faults(tuned)
        faults = catalog.faults_of(game, {**body, "params": config.get("params")}, self._stages(config)) + faults
        if faults:
            raise self._refusal(tables, game, body, variant, faults)
        if game.weights and self._kind.name == "cmaes" and config.keys().isdisjoint(("dimensions", "parameters")):
            config.setdefault("mean", list(game.weights))
        try:
            self._kind.check(config)
        except ArgumentError as fault:
            raise Problem("invalid_field", str(fault)) from None
        return dict(sorted(config.items()))

    def _refusal(self, tables: Tables, game: Description, body: Body, variant: str, faults: list[Fault]) -> Problem:
        is_match = self._kind.work_types[0] in MATCH_TYPES
        return problem_from_faults(agent_names.explained(tables, game, body, variant, faults) if is_match else faults)

    def _stages(self, config: Mapping[str, Any]) -> tuple[str, ...]:
        """The work types of the items that this plan adds."""
        return self._kind.work_types

    def _shapes(self, call: Call, config: Mapping[str, Any]) -> list[ShapeKey]:
        """Return what a worker must offer to run the steps of this plan, and each of its stages."""
        tables, game = call.node.replica.machine.tables, Game.of(config, self._kind.default_game)
        stages = [game.item("it", "it", work_type, {}) for work_type in self._stages(config)]
        is_for_leader = self._kind.name in ("loop", *STREAMING_PLANNERS) or builds.FIELD in config
        steps = [] if is_for_leader else [plan_item("it", "it", {})]
        items = (call.service.submission.new_item(dict(one), call.principal, "", []) for one in (*steps, *stages))
        return [ItemSpec("it", 0, with_game(tables, new), None, 0).shape for new in items]

    def _warnings(self, call: Call, config: Mapping[str, Any]) -> list[str]:
        """Return the reasons why the registered workers could not run the items of this plan."""
        tables, game = call.node.replica.machine.tables, Game.of(config, self._kind.default_game)
        waiting: dict[str, list[str]] = {}
        for needs in self._shapes(call, config):
            if (why := unsatisfiable_because(tables, needs)) is not None:
                waiting.setdefault(why, []).append(needs.work_type)
        found = [f"its {', '.join(work_types)} items will wait: {why}" for why, work_types in waiting.items()]
        if TRAINING in self._kind.work_types:
            found += match_conditions.run_warnings(tables, self._key(config), config)
        hint = missing_extra_hint(tables, self._kind.work_types[0], game.board_type)
        return found if hint is None else [*found, hint]

    async def status(self, call: Call) -> Plan:
        """Return a plan's progress: the report of its newest finished step, updated with items finished since."""
        item = await self._first_item(call, call.query_as(NamedPlan).id)
        name = item["work_id"]
        # A plan whose games stream may have taken many thousands of steps.
        start = await self._recent_step(call, name) if self._kind.name in STREAMING_PLANNERS else None
        report = await self._report(call, name, start or item)
        return cast(Plan, report | self._additions(call, item, report))

    async def steer(self, call: Call) -> PlanChanged:
        """Pause or resume a plan, or change the priority of its games."""
        assert call.route is not None
        await at_leader(call)
        action, first = call.route.path.rpartition("/")[2], await self._first_item(call, call.body_as(NamedPlan).id)
        name = first["work_id"]
        # A gauntlet that has begun anew against a new best model has another group since then.
        waiting = PlanResult.of(await self._report(call, name, await self._recent_step(call, name) or first)).next
        step = call.node.replica.machine.tables.item(waiting or name)
        group = name if step is None or waiting is None else step.spec.new.group or name
        priority = call.body_as(PlanPriority).priority if action == "set" else None
        op = SteerPlan(group, {"pause": True, "resume": False}.get(action), priority)
        verb = Verb(f"{self._kind.name}_{action}", Role.SUBMITTER, True, False)
        await commit(call, call.command(verb, op), verb)
        return {"status": STEERING[action][0], "id": name}

    async def _first_item(self, call: Call, given: str) -> Step:
        """Return the first step of the plan with this id. Raises Problem."""
        item: Step | None = await find_item(call, given)
        if item is None or not self._is_own(item):
            item = await self._by_start_of_id(call, given)
        if self._is_deleted(call, item):
            raise Problem("not_found", f"the {self._kind.noun} {item['work_id']} was deleted with its run")
        return item

    async def _recent_step(self, call: Call, name: str) -> Step | None:
        """Return the newest step that has a result, which saves following a long chain from its beginning."""
        recent, _ = await call.node.archive.history(work_type=WORK_TYPE, group=name, limit=3, cursor=None)
        return next((step for step in recent if self._is_own(step) and result_of(step)), None)

    def _additions(self, call: Call, first: Step, report: Json) -> Json:
        """Return the fields that a plan's status and its row have beside those of its report."""
        return self._params(first) | self._agent_names(call, first, report) | self._verdict(call, first, report)

    def _verdict(self, call: Call, first: Step, report: Json) -> Json:
        """Return the field ``verdict`` of a finished match or collapse check."""
        if PlanResult.of(report).state != "done" or not gauntlet_report(report).get("opponents"):
            return {}
        if CHECK_ID.match(first["work_id"]):
            run_lead = lead_points(call.node.replica.machine.tables, self._key(first["config"]))
            return {"verdict": judge_check(report, run_lead)}
        if not matches.is_match(first, self._variant(first["config"])):
            return {}
        verdict = matches.match_view(first, report)["verdict"]
        return {} if verdict is None else {"verdict": verdict}

    def _params(self, first: Step) -> Json:
        """Return the field ``params`` of a plan of matches, unless it has none."""
        params = first["config"].get(PLAYED_WITH, first["config"].get("params"))
        is_match = self._kind.work_types[0] in MATCH_TYPES
        return {"params": params} if is_match and params and isinstance(params, dict) else {}

    def _agent_names(self, call: Call, first: Step, report: Json) -> Json:
        """Return the field ``agent_names`` of a plan, unless none of its models has a name."""
        opponents = [row["opponent"] for row in gauntlet_report(report).get("opponents", ())]
        agents = [*agent_names.agents_in(first["config"]), *opponents]
        tables, variant = call.node.replica.machine.tables, self._variant(first["config"])
        names = agent_names.of_agents(tables, variant, agents)
        if self._kind.name == "tournament" or CHECK_ID.match(first["work_id"]):
            names = agent_names.of_generations(tables, variant, agents) | names
        elif matches.is_match(first, variant):
            # Several runs may have the same file, so the names are those that the match was asked for.
            match = matches.match_view(first, report)
            sides = zip(agents, match["names"], match["generations"], strict=False)
            names |= {agent: f"{RunKey.join(variant, name)}@{number}" for agent, name, number in sides if number}
        return {"agent_names": names} if names and self._kind.work_types[0] in MATCH_TYPES else {}

    async def _by_start_of_id(self, call: Call, given: str) -> Step:
        """The first step of the one recent plan whose id begins so, with or without its first word. Raises Problem."""
        by_id: dict[str, Step] = {}
        word, _, digits = given.lower().rpartition("-")
        if PREFIX_DIGITS_MIN <= len(digits) < ID_DIGITS:
            start, unstarted = f"{word or self._kind.name}-{digits}", self._unstarted(call)
            await call.node.replica.wait_archived()
            started, _ = await call.node.archive.plans(self._kind.name, cursor=None, limit=LIST_MAX, prefix=start)
            steps = [step for step in (*started, *unstarted) if self._is_own(step)]
            by_id = {step["work_id"]: step for step in steps if step["work_id"].startswith(start)}
        if len(by_id) > 1:
            ids = ", ".join(sorted(by_id)[:IDS_SHOWN])
            raise Problem("not_found", f"{given} stands for {len(by_id)} ids; give a whole id: {ids}")
        if not by_id:
            fix = f"see `ringraft {self._kind.name} list`"
            raise Problem("not_found", f"there is no {self._kind.noun} {given}; {fix}")
        return by_id.popitem()[1]

    async def list_plans(self, call: Call) -> Page[PlanRow]:
        """Return a page of plans of this kind, newest first. Within the page, unfinished ones come first."""
        query = GauntletsQuery.of(call.query)  # The queries of the other kinds have a subset of its fields.
        cursor, archive = query.cursor, call.node.archive
        prefix = "" if query.gates else self._prefix
        run = query.config and variants.resolved(call.node.replica.machine.tables, query.config, variants.Use.READ)

        def is_wanted(first: Step) -> bool:
            return first["work_id"].startswith(prefix) and run in (None, self._run_of(first))

        # Read before the archive, so that a first step that finishes in between is not missed.
        unstarted = list(filter(is_wanted, self._unstarted(call))) if cursor is None else []
        await call.node.replica.wait_archived()
        try:
            limit = min(query.limit, LIST_MAX)
            started, following = await archive.plans(
                self._kind.name, cursor=cursor, limit=limit, prefix=prefix, is_wanted=is_wanted if run else None
            )
            firsts = {item["work_id"]: item for item in (*started, *unstarted) if self._is_own(item)}
            rows = [await self._row(call, item) for item in firsts.values() if not self._is_deleted(call, item)]
        except BadCursor:
            raise problem_from_faults(
                [Fault("?cursor", "is not valid; use next_cursor from the previous page")]
            ) from None
        rows = await self._with_others(call, rows, limit, run, is_first=cursor is None)
        rows.sort(key=lambda row: (row["state"] not in ENDED, row["created_at"]), reverse=True)
        return {"items": rows, "next_cursor": following}

    async def _with_others(
        self, call: Call, rows: list[PlanRow], limit: int, run: str | None, *, is_first: bool
    ) -> list[PlanRow]:
        """Add the plans that belong on a page although the archive does not list them there."""
        return rows

    def _is_own(self, item: Step) -> bool:
        return item["work_type"] == WORK_TYPE and PlanConfig.of(item["config"]).planner == self._kind.name

    def _is_deleted(self, call: Call, first: Step) -> bool:
        tables = call.node.replica.machine.tables
        if not tables.deleted_runs:
            return False
        run = self._run_of(first)
        return bool(run) and is_deleted_plan(tables, run, first)

    def _run_of(self, first: Step) -> str:
        """Return the key of a plan's run, or "" without one. A step that was added by hand may hold anything."""
        variant, name = self._variant(first["config"]), PlanConfig.of(first["config"]).name
        return variant and RunKey.join(variant, name if type(name) is str else "")

    def _unstarted(self, call: Call) -> list[Step]:
        """The newest plans whose first step is still pending or leased, and therefore not in the archive."""
        machine = call.node.replica.machine
        tables = machine.tables
        work_ids = [work_id for _, work_id in tables.indexes.pending.get(WORK_TYPE, ())][-LIST_MAX:]
        for leases in tables.indexes.leases.values():
            work_ids += (work_id for work_id in leases if tables.items[work_id].spec.new.work_type == WORK_TYPE)
        steps = [item for item in map(machine.item, work_ids) if item is not None and self._is_own(item)]
        parents = [step["parent"] and machine.item(step["parent"]) for step in steps]
        return [
            step
            for step, parent in zip(steps, parents, strict=True)
            if not (parent and self._is_own(parent)) and STEP_KEYS.isdisjoint(step["config"])
        ]

    async def _row(self, call: Call, first: Step) -> PlanRow:
        """One row of the list of plans: mostly the fields of its status that are neither lists nor objects."""
        name = first["work_id"]
        start = await self._recent_step(call, name)
        report = await self._report(call, name, start or call.node.replica.machine.item(name) or first)
        requested = {key: first["config"].get(key) for key in ("board_type", "num_players", "name")}
        figures = scalars(report) | self._kind.listed(report) | self._additions(call, first, report)
        return cast(PlanRow, {**requested, **figures, "created_at": first["created_at"]})

    async def _report(self, call: Call, name: str, item: Step) -> Json:
        machine = call.node.replica.machine
        standing = Standing(set_aside=set_aside(machine.tables))
        report = await report_of(name, item, self._kind.report, standing, machine.item, partial(find_item, call))
        return self._kind.amend(report)


def _parameter_faults(game: Description, kind: Kind, config: Body) -> list[Fault]:
    """Named parameters reach a game's program as options."""
    if "parameters" not in config or STAGE_NAMES[kind.work_types[0]] in game.option_stages:
        return []
    if kind.name == "spsa":
        return [Fault("/parameters", catalog.NO_OPTIONS.format(game.name))]
    return [Fault("/parameters", f"the tune stage of {game.name} takes no options; add {{options}} to its command")]


def _search_warnings(tables: Tables, _: Mapping[str, Any]) -> list[str]:
    offers = [offer_of(node.games) for node in tables.nodes.values() if node.is_worker]
    if not offers or any(offer.names(NO_SEARCH_STEPS) is None for offer in offers):
        return []
    return ["it will fail, because no worker has the package cmaes; run `pip install cmaes` on one, and restart it"]


def _as_params(game: Description, config: Body) -> list[Fault]:
    """Move options such as ``simulations`` into ``params``, unless the game's items take them as fields.

    Returns a fault for each option that the game does not declare.
    """
    faults = []
    for name in OPTIONS:
        if name not in config or name in game.options:
            continue
        if name in game.params:
            params = {name: config.pop(name), **PlanConfig.of(config).params}
            config |= PlanConfig.fields(params=dict(sorted(params.items())))
        else:
            known = ", ".join(game.params) or "none"
            faults.append(
                Fault(f"/{name}", f"applies only to built-in games; use params for {game.name} (declared: {known})")
            )
    return faults


def with_needs(own: Object) -> Object:
    return replace(own, fields={**own.fields, **NEEDS})


def _match_body(own: Object) -> Object:
    return agent_names.taking_names(with_needs(own))


def _test_figures(report: Json) -> Json:
    """A list of tests needs no traces, which are most of a status."""
    figures = {name: report[name] for name in ("test", builds.FIELD) if name in report}
    rows = [{name: row[name] for name in row if name != "trace"} for row in report.get("opponents", ())]
    return figures | ({"opponents": rows} if rows else {})


GAUNTLET = Kind(
    "gauntlet", _match_body(gauntlet.BODY), gauntlet.Gauntlet.of, gauntlet.report, ("evaluation",),
    warn=lambda _, config: gauntlet.start_warnings(config), listed=_test_figures,
)  # fmt: skip
KINDS = (
    GAUNTLET,
    Kind(
        "cmaes", with_needs(cmaes.BODY), cmaes.Search.of, cmaes.report, ("cmaes",), catalog.TUNED_GAME,
        _search_warnings, cmaes.with_mean_as_best,
    ),
    Kind("spsa", _match_body(spsa.BODY), spsa.Tuning.of, spsa.report, ("evaluation",)),
    Kind(
        "tournament", _match_body(tournament.BODY), tournament.Tournament.of, tournament.report, ("tournament",),
        catalog.TOURNAMENT_GAME,
    ),
)  # fmt: skip
SUMMARIES = {
    "gauntlet": ("Test a candidate against opponents", "Get a gauntlet's results"),
    "cmaes": ("Tune a vector of weights with CMA-ES", "Get the progress of a CMA-ES search"),
    "spsa": ("Tune an agent's options with SPSA", "Get the values of an SPSA tuning"),
    "loop": ("Run generations of self-play, training and a gate", "Get a loop's progress"),
    "tournament": ("Start a tournament between agents", "Get a tournament's standings"),
}
ANSWERS: Mapping[str, tuple[Any, Any]] = {
    "gauntlet": (Gauntlet, Page[GauntletRow]),
    "cmaes": (Search, Page[SearchRow]),
    "spsa": (Tuning, Page[TuningRow]),
    "loop": (Loop, Page[LoopRow]),
    "tournament": (Tournament, Page[TournamentRow]),
}
EXAMPLES: Mapping[str, Any] = {
    "gauntlet": {"board_type": "hex5", "candidate": "mcts-64"},
    "cmaes": {"population": 8, "generations": 5},
    "spsa": {
        "board_type": "uci_chess",
        "candidate": "stockfish-skill20",
        "parameters": {"Move Overhead": {"start": 90, "min": 0, "max": 300}},
    },
    "loop": {"board_type": "hex5", "generations": 3},
    "tournament": {"agents": ["random", "mcts-16", "mcts-64"]},
}


def routes() -> list[Route]:
    handlers = [(Plans(kind), kind) for kind in KINDS]
    return [route for own in handlers for route in (*routes_of(*own), *_steering_routes(*own))]


def _steering_routes(plans: Plans, kind: Kind) -> list[Route]:
    return [
        Route("POST", f"/{kind.name}/{action}", plans.steer, (Role.SUBMITTER,), summary.format(kind.noun), "training",
              answers=[Answer(200, "The change was committed.", PlanChanged)], body=body, writes=True,
              problems=("not_found", "conflict", "idempotency_mismatch", "rate_limited"),
              body_example={"id": f"{kind.name}-3f9c2a71b0d4", **({"priority": 70} if action == "set" else {})})
        for action, (_, body, summary) in STEERING.items() if kind.name in STREAMING_PLANNERS
    ]  # fmt: skip


def routes_of(
    plans: Plans, kind: Kind, problems: tuple[str, ...] = (), named: type[NamedPlan] = NamedPlan
) -> list[Route]:
    """``problems`` are further reasons to refuse a start. ``named`` is the query of a request for the status."""
    status, page = ANSWERS[kind.name]
    starts, reads = SUMMARIES[kind.name]
    is_loop = kind.name == "loop"
    query = (GauntletsQuery if kind.name == "gauntlet" else PlansQuery).schema()
    return [
        Route("GET", f"/{kind.name}/list", plans.list_plans, (Role.READER,), f"List {kind.name} plans", "training",
              answers=[Answer(200, "Newest first; within a page, unfinished ones come first.", page)],
              problems=("not_found", "rate_limited"), consistency=Consistency.STALE, query=query,
              shows_scheduler=is_loop),
        Route("POST", f"/{kind.name}/start", plans.start, (Role.SUBMITTER,), starts, "training",
              answers=[Answer(200, "It was started.", PlanStarted)],
              problems=("queue_full", "idempotency_mismatch", "work_id_taken", "conflict", *problems), body=kind.body,
              body_example=EXAMPLES[kind.name], writes=True),
        Route("GET", f"/{kind.name}/status", plans.status, (Role.READER,), reads, "training",
              answers=[Answer(200, "Its latest progress report, updated with the items finished since.", status)],
              problems=("not_found", "rate_limited"), consistency=Consistency.STALE,
              query=named.schema(), shows_scheduler=is_loop),
    ]  # fmt: skip

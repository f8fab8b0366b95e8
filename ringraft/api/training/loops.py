"""Routes of training loops. A loop with an end is a plan, and an endless one is two campaigns.

Both kinds have a record in the state, which is their status. A loop without a record ended before release 0.3, or long
ago, and is read from the archive like any plan.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, cast

import msgpack

from ringraft.api.server.leader import at_leader, commit, on_current_state
from ringraft.api.server.permissions import gate
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Body, Verb
from ringraft.api.training import forks, generations, plans, rollback_games
from ringraft.api.training.progress import newest_generation
from ringraft.api.training.recovery import recovery_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import Anything, Array, Checker, Fault, Field, Object, String, shown
from ringraft.games.arguments import PARAMS_MAX
from ringraft.games.description import Description
from ringraft.games.loop_settings import SETTINGS, WINDOWS, LoopSettings, changed, fields_where, with_defaults
from ringraft.games.manifest import PLACES_OF_STAGE_FIELDS
from ringraft.games.outcomes import unfinished_text
from ringraft.items.endings import ArgumentError
from ringraft.payloads.games import GameConfig
from ringraft.payloads.plans import PlanConfig
from ringraft.problems import short_lives
from ringraft.problems.work import why_due_items_wait
from ringraft.requests.loops import LoopRecovery, NamedLoop
from ringraft.responses.parts import Json
from ringraft.responses.training import Loop, LoopChanged, LoopRecovered, Plan, PlanRow, PlanStarted
from ringraft.run_key import RunKey
from ringraft.scheduling.reasons import why_loop_waits
from ringraft.state.commands import Add, ChangeLoop, ControlLoop, Op, StartLoop
from ringraft.state.model import Command, Origin, Purpose
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.scheduling.policy import places_by_worker
from ringraft.state.records import ACTIVE, CANCELLED, DONE, FAILED, PAUSED, LoopRecord, StopCause
from ringraft.state.tables import Tables
from ringraft.state.training.decide.loop import STAGES
from ringraft.state.training.decide.promotion import GAMES
from ringraft.state.training.exclusions import rules_of
from ringraft.state.training.protection import stop_cause
from ringraft.state.waiting.stuck import why_waits
from ringraft.training.catalog import BUNDLE
from ringraft.training.controller import versions
from ringraft.training.controller.league import current_league, first_league
from ringraft.training.controller.orders import order_of
from ringraft.training.controller.recovery import resume_warnings
from ringraft.training.controller.safeguards import why_over_budget
from ringraft.training.controller.sizes import SIZES, default_origins, default_sizes, match_warnings, size_warnings
from ringraft.training.history import rollbacks
from ringraft.training.history.experiments import params_of
from ringraft.training.history.loops import always_listed, best_of, complete_report, config_of, loop_view, settings_of
from ringraft.training.history.plans import Step, scalars
from ringraft.training.history.players import add_players
from ringraft.training.history.stalls import why_waits_for_training
from ringraft.training.planners import loop
from ringraft.training.planners.game import Game
from ringraft.training.planners.rounds.reports import report_running
from ringraft.training.planners.standing import Standing
from ringraft.training.requests import (
    added_seeds,
    branches,
    continuation,
    game_catalog,
    league,
    lineage_warnings,
    safeguards,
    variants,
)
from ringraft.training.requests.loop_names import id_of, unfinished_runs

OF_STAGES = {
    name: f"belongs to a stage; write it under {stages} in game.yaml, and add the game again"
    for name, stages in PLACES_OF_STAGE_FIELDS.items()
    if name not in SETTINGS
}
BODY = Object({**league.taking_names(loop.BODY.fields), **continuation.FIELDS, **added_seeds.FIELDS}, refused=OF_STAGES)
KIND = plans.Kind("loop", BODY, loop.Loop.of, report_running, STAGES)
CHANGEABLE = fields_where(lambda setting: setting.traits.can_change)
FIXED = [name for name in BODY.fields if name not in CHANGEABLE]
NAMED = NamedLoop.schema()
REMOVE_PARAMS = "remove_params"
AS_AT_START = Field(Anything(), "As in `/loop/start`.", refers=True)
CHANGE = Object(
    {
        **NAMED.fields,
        **dict.fromkeys(CHANGEABLE, AS_AT_START),
        "window_games": replace(AS_AT_START, always_valid=CHANGEABLE["window_games"].type),
        REMOVE_PARAMS: Field(
            Array(String(256, 1), PARAMS_MAX, 1), "Parameters that go back to the game's defaults.", refers=True
        ),
    },
    refused=OF_STAGES | dict.fromkeys(FIXED, "cannot be changed; start another loop with the new value"),
)
CHANGES = Checker(Object(league.taking_names(CHANGEABLE)))


class Loops(plans.Plans):
    """The handlers of training loops."""

    def __init__(self) -> None:
        super().__init__(KIND)

    async def start(self, call: Call) -> PlanStarted:
        """Start a loop."""
        started, tables = await super().start(call), call.node.replica.machine.tables
        if (record := tables.loops.get(started["id"])) is not None:
            config = config_of(record)
            takes_best = bool(record.order or record.experiment) or Game.of(config).description.loops_take_best
            started["warnings"] += lineage_warnings.of_trainer(
                tables, record.key, record.loop_id, config, takes_best=takes_best
            )
            asked = LoopSettings.of(call.body)
            if asked.board_type and asked.num_players is None:
                given = RunKey.join(asked.board_type, asked.name)
                started["warnings"] += variants.namesake_warnings(tables, given, record.key)
            if (takes_best or settings_of(record).model) and not call.body.get(continuation.KEEP):
                started["warnings"] += continuation.warnings(tables, record, call.body)
        return started

    async def _request(self, call: Call) -> Body:
        tables = call.node.replica.machine.tables
        body = variants.with_game(tables, dict(call.body), STAGES)
        game = game_catalog.of_config(tables, body)
        _refuse_board_as_name(LoopSettings.of(call.body), game)
        _check_version(tables, call.body)
        key = RunKey.join(game.variant({**game.plan_fields, **body}), LoopSettings.of(body).name)
        keeps_settings = body.pop(continuation.KEEP, False)
        if example := body.pop(added_seeds.SAME_AS, None):
            body = added_seeds.with_settings(tables, key, example, body)
        elif keeps_settings:
            body = continuation.with_kept(tables, key, body)
        else:
            body = with_defaults(game.loop_defaults, body)
            body |= default_sizes(game, body)
        return _with_league(tables, LoopSettings.of(body).board_type or "", key, body, call.body)

    def _needs_leader(self, body: Body) -> bool:
        return True

    async def _first_op(self, call: Call, name: str, config: Body) -> Op:
        tables = call.node.replica.machine.tables
        settings = LoopSettings.of(config)
        if added_seeds.SAME_AS in call.body and name not in tables.loops:
            added_seeds.check(tables, self._key(config), call.body[added_seeds.SAME_AS], config)
        key = self._key(config)
        fork, best = forks.fork_of(call, key, config) if settings.forked_from else (None, best_of(tables, key))
        trained = await newest_generation(call, key) if fork is None else fork.generation
        config = config | {"first_generation": trained + 1}
        if fork is not None and not (settings.endless or settings.name):
            config["model"] = best  # A built-in game's loop would start from nothing.
        config, op = dict(sorted(config.items())), None
        if settings.endless:
            config["promoted"] = best
            op = StartLoop(name, msgpack.packb(config), order_of(tables, name, config), trained, call.principal.name)
            op = replace(op, league=first_league(tables, op))
        first = op or await self._first_step(call, name, config)
        if name not in tables.loops:  # Otherwise the request is a repeat.
            gate.check(tables, call.principal, first)  # A loop that is refused must leave no fork behind.
            await (forks.commit_fork(call, fork) if fork else forks.set_source(call, key, name, config))
        return first

    async def _first_step(self, call: Call, name: str, config: Body) -> Op:
        add = await super()._first_op(call, name, config)
        assert isinstance(add, Add)
        return replace(add, item=replace(add.item, origin=Origin(name, 0, Purpose.STEP)))

    def _warnings(self, call: Call, config: Mapping[str, Any]) -> list[str]:
        settings = LoopSettings.of(config)
        idle = [
            f"{name} has no effect {kind}"
            for kind in settings.kinds(trainer_plays=Game.of(config).trainer_plays)
            for name, setting in SETTINGS.items()
            if name in call.body and kind in setting.unused_in
        ]
        branched = []
        if added_seeds.SAME_AS not in call.body:
            branched = branches.warnings(call.node.replica.machine.tables, self._key(config), call.body)
        sized = self._size_warnings(call, config)
        return (
            super()._warnings(call, config)
            + idle
            + sized
            + branched
            + safeguards.warnings(call.node.replica.machine.tables, settings)
        )

    def _size_warnings(self, call: Call, config: Mapping[str, Any]) -> list[str]:
        tables = call.node.replica.machine.tables
        shapes = (shape for shape in self._shapes(call, config) if shape.work_type == GAMES)
        items_at_once = sum(sum(places_by_worker(tables, shape)) for shape in shapes)
        settings, game = LoopSettings.of(config), game_catalog.of_config(tables, config)
        if call.request.path.endswith("/start") and not _takes_earlier_settings(call.body):
            origins = default_origins(settings, game.loop_defaults, call.body)
        else:
            origins = {name: "as the run had it before" for name in SIZES if name not in call.body}
        item_games = loop.Loop.of(config, standing=Standing(item_games=game.item_games)).games_per_item
        too_long = short_lives.start_warnings(tables, self._key(config), game.variant(config), item_games)
        return [*size_warnings(settings, game, items_at_once, origins), *match_warnings(settings, game), *too_long]

    def _stages(self, config: Mapping[str, Any]) -> tuple[str, ...]:
        has_selfplay = not (LoopSettings.of(config).games_from or PlanConfig.of(config).trainer_plays)
        return tuple(work_type for work_type in STAGES if work_type != GAMES or has_selfplay)

    async def control(self, call: Call) -> LoopChanged:
        """Pause, resume or cancel a loop."""
        assert call.route is not None
        action = call.route.path.rpartition("/")[2]
        verb = Verb(f"loop_{action}", Role.SUBMITTER, True, False, Checker(NAMED))
        given = call.body_as(NamedLoop).id
        name = given.lower()
        if name not in call.node.replica.machine.tables.loops or action == "resume":
            await at_leader(call)
            name = id_of(call.node.replica.machine.tables, given)
        if action == "resume":
            safeguards.check_budget(call.node.replica.machine.tables, name)
            await _follow_version(call, name)
        command = call.command(verb, ControlLoop(name, action, call.principal.known_name))
        answer = await _commit_change(call, name, command, verb)
        record = call.node.replica.machine.tables.loops.get(name)
        if record is None:
            return answer
        if action == "resume" and (warnings := resume_warnings(call.node.replica.machine.tables, record)):
            answer = {**answer, "warnings": warnings}
        return {**answer, "config": record.key}

    async def recover(self, call: Call) -> LoopRecovered:
        """Take a loop back to a generation, with the settings and the code that trained it."""
        return await on_current_state(call, lambda: self._recover(call))

    async def _recover(self, call: Call) -> LoopRecovered:
        await at_leader(call)
        tables = call.node.replica.machine.tables
        name = id_of(tables, call.body_as(LoopRecovery).id, is_exact=True)
        op, warnings = recovery_of(call, name)
        record = tables.loops[name]
        before, protected_from = rules_of(tables, record.key), rollback_games.first_protected(tables, record.key)
        answer, _ = generations.try_rollback(tables, op.rollback)
        why_paused = why_over_budget(tables, record, settings_of(record).budget)
        verb = Verb("loop_recover", Role.DEVELOPER, True, False, Checker(LoopRecovery.schema()))
        recovered: LoopRecovered = await commit(call, call.command(verb, op), verb)
        after = rules_of(call.node.replica.machine.tables, record.key)
        rollback = await generations.with_games(call, op.rollback, answer, before, after, protected_from)
        tables = call.node.replica.machine.tables
        rollback["effects"] = rollbacks.effects(tables, rollback, excludes_changed_games=op.exclusion is not None)
        rollback["undo"] = rollbacks.undo_command(rollback)
        return {
            **recovered,
            "config": record.key,
            "rollback": rollback,
            "excludes_changed_games": op.exclusion is not None,
            "why_paused": why_paused,
            "warnings": warnings + rollback["warnings"],
        }

    async def change(self, call: Call) -> LoopChanged:
        """Change a loop's settings. They are checked together with the others, against the game's newest version."""
        return await on_current_state(call, lambda: self._change(call))

    async def _change(self, call: Call) -> LoopChanged:
        await at_leader(call)
        tables = call.node.replica.machine.tables
        name = id_of(tables, NamedLoop.of(call.body).id)
        record = tables.loops.get(name)
        if record is None and name in tables.indexes.loop_items:
            raise Problem("conflict", f"{name} began before the upgrade: pause and resume it, then change it")
        if record is None:
            raise Problem("not_found", f"there is no loop {name} that can be changed")
        changes = unpacked_map(record.changes) | self._changes(tables, record, call.body)
        config = changed(unpacked_map(record.settings), changes)
        _check_version(tables, call.body)
        order = order_of(tables, name, config) if record.is_endless else None
        verb = Verb("loop_set", Role.SUBMITTER, True, False, Checker(CHANGE))
        budget = LoopSettings.of_unchecked(config).budget
        over_budget = why_over_budget(tables, record, budget) if "budget" in call.body else None
        lifts_budget = "budget" in call.body and over_budget is None
        op = ChangeLoop(name, msgpack.packb(changes), record.changes, order, call.principal.name, lifts_budget)
        if "games_from" in call.body and record.state not in (DONE, CANCELLED):
            gate.check(tables, call.principal, op)  # A change that is refused must leave the source as it is.
            await forks.set_source(call, record.key, name, config)
        answer = await _commit_change(call, name, call.command(verb, op), verb)
        is_resumed = lifts_budget and stop_cause(record) is StopCause.BUDGET
        warnings = self._warnings(call, config)
        had = settings_of(record).params or {}
        if unset := [shown(key) for key in call.body.get(REMOVE_PARAMS, ()) if key not in had]:
            warnings.append(f"the loop did not set {', '.join(unset)}; its parameters were {', '.join(had) or 'none'}")
        if over_budget is not None:
            warnings = [f"the loop cannot run, because {over_budget}; give a higher budget", *warnings]
        return {**answer, "config": record.key, "is_resumed": is_resumed, "warnings": warnings}

    def _changes(self, tables: Tables, record: LoopRecord, body: Body) -> Body:
        """The fields of the loop's config that a request changes. None removes a field. Raises Problem."""
        given, before = {key: value for key, value in body.items() if key != "id"}, config_of(record)
        if not given:
            raise problem_from_faults([Fault("", f"changes nothing; give any of {', '.join(CHANGEABLE)}")])
        removed = given.pop(REMOVE_PARAMS, ())
        if faults := CHANGES.faults(given):
            raise problem_from_faults(faults)
        board_type = LoopSettings.of(before).board_type or ""
        given = _with_league(tables, board_type, record.key, given, given)
        asked = {key: value for key, value in before.items() if key in KIND.body.fields}
        if not given.keys().isdisjoint(WINDOWS):
            asked = {key: value for key, value in asked.items() if key not in WINDOWS}
        game = game_catalog.of_config(tables, before)
        params = _kept_params(params_of(before), given, removed)
        # A version of the game may have dropped a parameter. It stays, because a restore may bring it back.
        ignored = {key: value for key, value in params.items() if game.source == BUNDLE and key not in game.params}
        if dropped := sorted(ignored.keys() & params_of(given).keys()):
            fix = f"take it out of the loop with {shlex.quote(f'{REMOVE_PARAMS}={json.dumps(dropped)}')}"
            message = f"{game.name} has no parameter {shown(dropped[0])} any more; {fix}"
            raise problem_from_faults([Fault("/params", message)])
        asked |= given
        if "params" in asked:
            kept = {key: params[key] for key in params if key not in ignored}
            asked |= GameConfig.fields(params=kept | params_of(given))
        config = self._config(tables, board_type, asked)
        if ignored:
            config |= GameConfig.fields(params=dict(sorted((ignored | params_of(config)).items())))
        if Game.of(config).description.variant(config) != record.class_key:
            message = f"would change the rules of {record.class_key}; start another loop for them"
            raise problem_from_faults([Fault("/params", message)])
        return {key: config.get(key) for key in CHANGEABLE if config.get(key) != before.get(key)}

    async def status(self, call: Call) -> Plan:
        """Return a loop's progress."""
        tables = call.node.replica.machine.tables
        record = tables.loops.get(id_of(tables, NamedLoop.of(call.query).id))
        if record is None:
            return await super().status(call)
        view = self.view(call, record)
        add_players(tables, record.key, view.get("history", ()))
        if record.has_ended:
            view["unfinished_runs"] = unfinished_runs(tables, record)
        return view

    async def _report(self, call: Call, name: str, item: Step) -> Json:
        return dict(complete_report(item["config"], await super()._report(call, name, item)))

    async def _row(self, call: Call, first: Step) -> PlanRow:
        record = call.node.replica.machine.tables.loops.get(first["work_id"].lower())
        return await super()._row(call, first) if record is None else self._record_row(call, record)

    async def _with_others(
        self, call: Call, rows: list[PlanRow], limit: int, run: str | None, *, is_first: bool
    ) -> list[PlanRow]:
        """The first page has the loops that need attention however old, and the newest endless ones (no steps)."""
        current, ended = always_listed(call.node.replica.machine.tables)
        current = {loop_id: record for loop_id, record in current.items() if run in (None, record.key)}
        ended = [record for record in ended if run in (None, record.key)]
        others = [*current.values(), *ended[:limit]] if is_first else []
        return [row for row in rows if row["id"] not in current] + [self._record_row(call, one) for one in others]

    def _record_row(self, call: Call, record: LoopRecord) -> PlanRow:
        return cast(PlanRow, scalars(self.view(call, record)))

    def view(self, call: Call, record: LoopRecord) -> Loop:
        machine = call.node.replica.machine
        stuck = now = None
        if record.state == ACTIVE:
            now = why_loop_waits(call.node.replica.scheduling_view(), record.loop_id)
            if stuck := self._why_stuck(call, record):
                stuck = "; ".join(filter(None, [now, stuck]))
        view = loop_view(machine.tables, record, machine.item, stuck, current_league(machine.tables, record))
        if "why" not in view:
            reasons = [now, why_waits_for_training(machine.tables, record, call.service.wall_ms())]
            if any(reasons):
                view["why"] = "; ".join(filter(None, reasons))
        return view

    def _why_stuck(self, call: Call, record: LoopRecord) -> str | None:
        """Explain why no worker can run one of the loop's stages; None if each has one."""
        tables = call.node.replica.machine.tables
        if why := why_due_items_wait(tables, record):
            return why
        try:
            shapes = self._shapes(call, config_of(record))
        except (ArgumentError, LookupError, TypeError, ValueError, AttributeError):
            return None  # A step that was added by hand. It fails with the reason.
        for each in shapes:
            if why := why_waits(tables, each):
                return f"its {each.work_type} items wait once they are due: {why}"
        return None


async def _commit_change(call: Call, loop_id: str, command: Command, verb: Verb) -> LoopChanged:
    """Return the answer to a command. Raises Problem, which for an ended loop names the game's unfinished ones."""
    try:
        return cast(LoopChanged, await commit(call, command, verb))
    except Problem as problem:
        tables = call.node.replica.machine.tables
        record = tables.loops.get(loop_id)
        if problem.code != "already_final" or record is None or not (runs := unfinished_runs(tables, record)):
            raise
        ended = f"{loop_id} ({record.key}) is already {record.state.lower()}"
        detail = (problem.detail if record.state == FAILED else ended) + unfinished_text(runs)
        raise Problem(problem.code, detail, members=problem.members) from None


async def _follow_version(call: Call, loop_id: str) -> None:
    """Fit a paused or failed loop to its game's current version. Raises Problem if it cannot run on that."""
    tables = call.node.replica.machine.tables
    record = tables.loops.get(loop_id)
    if record is None or record.state not in (PAUSED, FAILED):
        return
    # The game is looked up without the loop's board, which this version may lack.
    game = tables.games.get(RunKey.of(record.class_key).game)
    if game is not None and (obstacle := versions.obstacle_of(tables, record, game)):
        raise Problem("conflict", f"{obstacle}; ringraft game versions {game.name} lists those that can be restored")
    if (change := versions.follow(tables, record)) is not None:
        await commit(call, Command(change))


def _kept_params(params: Mapping[str, Any], given: Body, removed: Sequence[str]) -> Body:
    """Return those of a loop's parameters that a request neither removes nor gives as a setting. Raises Problem."""
    if both := sorted(params_of(given).keys() & removed):
        message = f"has {shown(both[0])}, which params sets; leave it out of one of them"
        raise problem_from_faults([Fault(f"/{REMOVE_PARAMS}", message)])
    return {name: value for name, value in params.items() if name not in given and name not in removed}


def _takes_earlier_settings(request: Body) -> bool:
    return bool(request.get(continuation.KEEP) or request.get(added_seeds.SAME_AS))


def _check_version(tables: Tables, request: Body) -> None:
    """Raise Problem for a setting that an older voter would ignore when it leads."""
    for name, setting in SETTINGS.items():
        if name in request and tables.version < setting.since:
            needs = f"{name} needs command version {setting.since}, but some voters have only {tables.version}"
            raise Problem("upgrading", f"{needs}: upgrade them first")


def _with_league(tables: Tables, board_type: str, key: str, settings: Body, request: Body) -> Body:
    """An unknown game is refused later. Raises Problem."""
    game = game_catalog.find(tables, board_type, STAGES)
    if game is None:
        return settings
    faults: list[Fault] = []
    checked = league.checked(tables, game, key, settings, request, faults)
    if faults:
        raise problem_from_faults(faults)
    return checked


def _refuse_board_as_name(asked: LoopSettings, game: Description) -> None:
    """``discs:square8`` would be a run on the first board, whatever its name says. Raises Problem."""
    own_name, board = RunKey.split_board(game.name)
    name = asked.name
    if board and name in game.boards and not RunKey(asked.board_type or "").board:
        message = f"is {name}, which is a board; write {RunKey.join_board(own_name, name)} to play on it"
        raise problem_from_faults([Fault("/name", message)])


def routes() -> list[Route]:
    served, name = Loops(), "loop-0123456789ab"
    problems = ("not_found", "already_final", "conflict", "idempotency_mismatch", "queue_full", "upgrading")

    def route(action: str, summary: str, doc: str, **example: Any) -> Route:
        return Route("POST", f"/loop/{action}", served.change if example else served.control, (Role.SUBMITTER,),
                     summary, "training", problems=problems, writes=True, doc=doc,
                     answers=[Answer(200, "The change was applied.", LoopChanged)],
                     body=CHANGE if example else NAMED, body_forms=({"minProperties": 2},) if example else (),
                     body_example={"id": name, **example})  # fmt: skip

    return [
        *plans.routes_of(served, KIND, problems=("not_found", "conflict", "upgrading"), named=NamedLoop),
        route("pause", "Pause a loop", "None of its items starts. Those that run go on, and count."),
        route("resume", "Resume a loop",
              "A failed loop repeats the work that failed, with the newest version of its game."),
        route("cancel", "Cancel a loop", "`count` is the number of unfinished items that were cancelled."),
        route("set", "Change a loop's settings",
              "They apply to the items that are created from now on. `params` are merged into the loop's.",
              window_games=1_000_000),
        Route("POST", "/loop/recover", served.recover, (Role.DEVELOPER,), "Take a loop back to its strongest model",
              "training", problems=problems, writes=True, body=LoopRecovery.schema(), body_example={"id": name},
              answers=[Answer(200, "The loop goes on from `generation`.", LoopRecovered)],
              doc="A rollback that also restores the generation's settings and code, and resumes the loop."),
    ]  # fmt: skip

"""Routes that exclude results from a variant's ratings, include them again, and list the exclusions."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.training.elo import results_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base import rfc3339 as times
from ringraft.base.schema import Fault, String
from ringraft.bounds import EXCLUSION_NOTE_CHARS_MAX
from ringraft.requests.ratings import OfVariant, SelectedResults
from ringraft.responses import result_exclusions as shown
from ringraft.responses.parts import Items
from ringraft.run_key import RunKey
from ringraft.state.commands import ExcludeResults, IncludeResults
from ringraft.state.records import ResultExclusion, ResultSelection
from ringraft.state.tables import Tables
from ringraft.state.training.decide.exclusion import NAME_CHARS_MAX
from ringraft.state.training.decide.result_exclusion import why_no_room
from ringraft.state.training.result_exclusions import (
    excluding,
    including,
    item_of_campaign,
    rules_of,
)
from ringraft.state.view import rfc3339
from ringraft.training.ratings.results import identity
from ringraft.training.requests import agent_names, model_names, variants

CONDITIONS: Final = ("item", "agent", "node", "since", "until")
BODY: Final = SelectedResults.schema(item=String(NAME_CHARS_MAX, 1), why=String(EXCLUSION_NOTE_CHARS_MAX))
FORMS: Final = tuple({"required": [name]} for name in CONDITIONS)
VERBS: Final = {name: Verb(f"elo_{name}", Role.DEVELOPER, True, False) for name in ("exclude", "include")}


def _selection(tables: Tables, key: str, asked: SelectedResults) -> ResultSelection:
    """Raises Problem."""
    if not (asked.item or asked.agent or asked.node or asked.since or asked.until):
        raise Problem("invalid_field", f"nothing is selected: give at least one of {', '.join(CONDITIONS)}")
    faults: list[Fault] = []
    config = agent_names.resolved(tables, {"model": asked.agent}, RunKey.of(key).variant)
    agent = model_names.resolved(tables, config, key, faults)["model"]
    if faults:
        raise problem_from_faults([fault._replace(pointer="/agent") for fault in faults])
    item = asked.item.lower()
    if (campaign := tables.campaigns.get(item)) is not None:
        item = item_of_campaign(campaign)
    # A time of 0 would be no condition.
    since_ms, until_ms = (max(1, times.wall_ms(text) or 0) if text else 0 for text in (asked.since, asked.until))
    if 0 < until_ms <= since_ms:
        raise Problem("conflict", f"until is {asked.until}, which is not after since; give a later time")
    return ResultSelection(item, identity(agent, None), asked.node.lower(), since_ms, until_ms)


async def _count(call: Call, variant: str, *filters: list[ResultSelection]) -> list[shown.ResultCount]:
    await call.node.replica.wait_archived()
    return [{"results": one.results, "games": one.games} for one in await results_of(call).covered(variant, filters)]


def _less(first: shown.ResultCount, second: shown.ResultCount) -> shown.ResultCount:
    return {"results": first["results"] - second["results"], "games": first["games"] - second["games"]}


async def _refuse_typing_error(call: Call, asked: SelectedResults, variant: str, selection: ResultSelection) -> None:
    """A name must have results, or be that of an item, a campaign, a loop or a worker that may yet give some."""
    tables, named = call.node.replica.machine.tables, replace(selection, since_wall_ms=0, until_wall_ms=0)
    running = {*tables.loops, *map(item_of_campaign, tables.campaigns.values())}
    is_known_item = not named.item or named.item in running or tables.item(named.item) is not None
    if is_known_item and not named.agent and (not named.node or named.node in tables.nodes):
        return
    if not (await _count(call, variant, [named]))[0]["results"]:
        names = {"item": asked.item, "agent": asked.agent, "node": asked.node}
        given = " and ".join(f"{field} {name}" for field, name in names.items() if name)
        raise Problem("not_found", f"{variant} has no results of {given}; `ringraft elo history` lists them")


async def change(call: Call) -> shown.ResultsChanged:
    """Exclude results, or include them again."""
    await at_leader(call)
    asked = call.body_as(SelectedResults)
    name, tables = call.request.path.rpartition("/")[2], call.node.replica.machine.tables
    key, is_excluding = variants.resolved(tables, asked.config, variants.Use.CHANGE), name == "exclude"
    variant, experiment = RunKey.split(key)
    if experiment and not asked.item and not asked.agent:
        fix = f"give its loop's id as item, or give {variant} to {name} the results of all its runs"
        raise Problem("conflict", f"{key} shares its results with the other runs of {variant}; {fix}")
    selection, before = _selection(tables, key, asked), rules_of(tables, variant)
    op: ExcludeResults | IncludeResults
    if is_excluding:
        await _refuse_typing_error(call, asked, variant, selection)
        op = ExcludeResults(variant, selection, call.principal.name, asked.why)
        rules = excluding(before, ResultExclusion(selection, tables.wall_ms))
        if (refusal := why_no_room(tables, variant, rules)) is not None:
            raise Problem(refusal.code, refusal.detail)
    else:
        op, rules = IncludeResults(variant, selection, call.principal.name), including(before, selection)
    old, new = ([rule.selection for rule in some] for some in (before, rules))
    included = [] if is_excluding else [selection]
    were, are, selected, either = await _count(call, variant, old, new, included, [*included, *new])
    if not asked.dry_run:
        await commit(call, call.command(VERBS[name], op), VERBS[name])
    return {
        "status": "excluded" if is_excluding else "included",
        "config": variant,
        "dry_run": asked.dry_run,
        "changed": _less(are, were) if is_excluding else _less(were, are),
        "excluded": are,
        "has_changed_rules": rules != before,
        "still_excluded": _less(selected, _less(either, are)),
    }


def _view(variant: str, rule: ResultExclusion) -> shown.ResultExclusion:
    own = rule.selection
    return {
        "config": variant,
        "item": own.item or None,
        "agent": own.agent or None,
        "node": own.node or None,
        "since": rfc3339(own.since_wall_ms or None),
        "until": rfc3339(own.until_wall_ms or None),
        "at": rfc3339(rule.wall_ms),
        "by": rule.by,
        "why": rule.why,
    }


async def list_exclusions(call: Call) -> Items[shown.ResultExclusion]:
    tables = call.node.replica.machine.tables
    variant = variants.variant_of(tables, call.query_as(OfVariant).config, variants.Use.READ)
    return {"items": [_view(variant, rule) for rule in rules_of(tables, variant)]}


def routes() -> list[Route]:
    def one(name: str, summary: str, doc: str) -> Route:
        example: dict[str, Any] = {"config": "hex8", "item": "gauntlet-8f3659e69372"}
        return Route("POST", f"/elo/{name}", change, (Role.DEVELOPER,), summary, "training",
                     answers=[Answer(200, "`changed` counts the results that went or came.", shown.ResultsChanged)],
                     problems=("not_found", "conflict", "queue_full", "idempotency_mismatch", "rate_limited",
                               "starting"),
                     writes=True, body=BODY, body_forms=FORMS, body_example=example, doc=doc)  # fmt: skip

    return [
        one("exclude", "Exclude results from the ratings",
            "It selects the results that meet every given condition, also those that arrive later. Nothing is deleted, "
            "and promotions stay."),
        one("include", "Undo an exclusion of results",
            "It removes the exclusions that have every given condition."),
        Route("GET", "/elo/exclusions", list_exclusions, (Role.READER,), "List the exclusions of results", "training",
              answers=[Answer(200, "Oldest first.", Items[shown.ResultExclusion])], problems=("not_found",),
              consistency=Consistency.LINEARIZABLE,
              query=OfVariant.schema()),
    ]  # fmt: skip

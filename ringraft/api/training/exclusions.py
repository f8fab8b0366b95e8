"""Routes that exclude games from a dataset's windows and include them again, and the counts of what that changes.

The command only stores a rule. Counting and searching read every page, so they are done here, in time slices.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.training import file_names, older_games
from ringraft.api.training.dataset_names import NAMED, dataset_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Checker
from ringraft.requests.datasets import GameSelection
from ringraft.responses import training as shown
from ringraft.state.commands import ExcludeGames, IncludeGames
from ringraft.state.model import Rejected
from ringraft.state.records import DatasetRecord, Exclusion, Selection
from ringraft.state.tables import Tables
from ringraft.state.training import exclusions
from ringraft.state.training.decide.exclusion import with_rules
from ringraft.state.training.exclusions import Filter, rules_of
from ringraft.state.training.pages import items_of
from ringraft.state.training.totals import Totals
from ringraft.state.training.volumes import concerning, volumes_of
from ringraft.state.view import rfc3339, totals_view
from ringraft.training.history.listed_games import filter_with, listed_pages, positions

CONDITIONS: Final = ("node", "item", "file", "generations", "version", "positions")
BODY: Final = GameSelection.schema()
FORMS: Final = tuple({"required": [name]} for name in CONDITIONS)
VERBS: Final = {name: Verb(name, Role.DEVELOPER, True, False, Checker(BODY)) for name in ("exclude", "include")}


async def count(
    call: Call, dataset: DatasetRecord, *filters: Filter, wait_s: float | None = None
) -> tuple[list[Totals], Totals]:
    """For each filter, the sums over the items that it excludes; and those over older items that are not counted."""
    found = [Totals()] * len(filters)
    if any(filters):
        async for page, after in listed_pages(call.node.replica.machine.tables, dataset):
            found = [one.joined(rules.of_page(page, after).totals) for one, rules in zip(found, filters, strict=True)]
    older, uncounted = await older_games.count(call, dataset, *(one.selections for one in filters), wait_s=wait_s)
    return [one.joined(more) for one, more in zip(found, older, strict=True)], uncounted


def rule_view(rule: Exclusion, *, is_distrust: bool = False) -> shown.Exclusion:
    own = rule.selection
    return {
        "node": own.node or None,
        "item": own.item or None,
        "file": own.file.hex() or None,
        "file_name": rule.file_name or None,
        "generations": None if own.generations is None else list(own.generations),
        "version": own.version,
        "positions": [own.first, own.end - 1] if own.end and exclusions.is_by_position(own) else None,
        "since": rfc3339(own.since_wall_ms or None),
        "is_distrust": is_distrust,
        "at": rfc3339(rule.wall_ms),
        "by": rule.by,
        "why": rule.why,
    }


def rules_view(tables: Tables, rules: Sequence[Exclusion]) -> list[shown.Exclusion]:
    """A dataset's rules, followed by the distrusted workers."""
    distrusts = (
        Exclusion(Selection(node=name, since_wall_ms=one.since_wall_ms), one.wall_ms, one.by, one.why)
        for name, one in sorted(tables.distrusts.items())
    )
    return [*map(rule_view, rules), *(rule_view(one, is_distrust=True) for one in distrusts)]


async def _selection(call: Call, dataset: DatasetRecord, asked: GameSelection) -> tuple[Selection, str]:
    """What a request selects, and the name by which it gave its file. Raises Problem."""
    if not any(name in call.body for name in CONDITIONS):
        raise Problem("invalid_field", f"nothing is selected: give at least one of {', '.join(CONDITIONS)}")
    generations, places = _ends("generations", asked.generations), _ends("positions", asked.positions)
    if places is not None:
        return _by_position(call, dataset, *places), ""
    selection = Selection(asked.node.lower(), asked.item.lower(), b"", generations, asked.version)
    if not asked.file:
        return selection, ""
    pages = (page async for page, _ in listed_pages(call.node.replica.machine.tables, dataset))
    sha256, name = await file_names.resolve(call, dataset, asked.file, pages)
    return replace(selection, file=sha256), name


def _ends(field: str, ends: list[int] | None) -> tuple[int, int] | None:
    """Raises Problem."""
    if ends is None:
        return None
    if not ends or ends[0] > ends[-1]:
        raise Problem("invalid_field", f"{field} is {ends}: give the first and the last, such as [41, 45]")
    return ends[0], ends[-1]


def _by_position(call: Call, dataset: DatasetRecord, first: int, last: int) -> Selection:
    if others := [name for name in CONDITIONS if name in call.body and name != "positions"]:
        raise Problem("conflict", f"positions cannot be combined with {others[0]}; leave one out")
    if last >= dataset.totals.items:
        raise Problem("not_found", f"{dataset.key} has no position {last}; give positions below {dataset.totals.items}")
    return Selection(first=first, end=last + 1)


async def _bounded(call: Call, dataset: DatasetRecord, selection: Selection) -> Selection:
    """Refuse what is probably a typing error, and let the search for a file or an item begin where it first is."""
    tables = call.node.replica.machine.tables
    first = await anext(positions(tables, dataset, Filter([selection])), None)
    if first is None and (selection.node or selection.file or selection.item):
        first = await older_games.first_match(call, dataset, selection)
    if first is not None:
        return replace(selection, first=first) if selection.file or selection.item else selection
    is_known = selection.node in tables.nodes and not (selection.file or selection.item)
    if not is_known and (selection.node or selection.file or selection.item):
        asked = " and ".join(f"{name} {call.body[name]}" for name in CONDITIONS if name in call.body)
        raise Problem("not_found", f"{dataset.key} has no games of {asked}; its items list each one's origin")
    return selection


async def _still_excluding(
    call: Call, dataset: DatasetRecord, selection: Selection, rules: Sequence[Exclusion]
) -> tuple[Totals, list[shown.Exclusion]]:
    """The selected items that ``rules`` exclude, and the rules that cover the first of them in each page."""
    tables = call.node.replica.machine.tables
    chosen, after_all = Filter([selection]), filter_with(tables, rules)
    totals, causes = Totals(), set[int]()
    async for page, after in listed_pages(tables, dataset):
        own = chosen.of_page(page, after).numbers
        flags = after_all.of_page(page, after).numbers if own else b""
        pairs = zip(enumerate(items_of(page), page.before.items), own, flags, strict=True) if flags else ()
        both = [one for one, is_chosen, is_excluded in pairs if is_chosen and is_excluded]
        for _, one in both:
            totals = totals.plus(one)
        if both:
            causes |= {place for place, one in enumerate(after_all.selections) if exclusions.matches(one, *both[0])}
    others = after_all.selections
    (selected, excluded, either), _ = await older_games.count(call, dataset, [selection], others, [selection, *others])
    if (older := selected.joined(excluded).since(either)).items:
        totals = totals.joined(older)
        for volume in volumes_of(tables, dataset):
            if concerning(volume, [selection]):
                causes.update(map(others.index, concerning(volume, others)))
            await asyncio.sleep(0)
    return totals, [one for place, one in enumerate(rules_view(tables, rules)) if place in causes]


async def change(call: Call) -> shown.ExclusionChanged:
    """Exclude games, or include them again."""
    await at_leader(call)
    verb, asked = VERBS[call.request.path.rpartition("/")[2]], call.body_as(GameSelection)
    tables, dataset = call.node.replica.machine.tables, dataset_of(call)
    if dataset.key not in tables.datasets:
        raise Problem("not_found", f"{dataset.key} has no games; `ringraft dataset list` shows the datasets")
    if dataset.games_from:
        raise Problem("conflict", f"{dataset.key} trains on the games of {dataset.games_from}: {verb.name} them there")
    selection, name = await _selection(call, dataset, asked)
    op: ExcludeGames | IncludeGames = IncludeGames(dataset.key, selection, call.principal.name)
    if verb.name == "exclude":
        selection = await _bounded(call, dataset, selection)
        op = ExcludeGames(dataset.key, selection, call.principal.name, asked.why, name)
    before = rules_of(tables, dataset.key)
    if isinstance(op, ExcludeGames):
        rules = exclusions.excluding(before, Exclusion(selection, tables.wall_ms, op.by, op.why, name))
    else:
        rules = exclusions.including(before, selection)
    if isinstance(refusal := with_rules(tables, dataset.key, rules), Rejected):
        raise Problem(refusal.code, refusal.detail)
    answer = await _effect(call, dataset, selection, before, rules, is_excluding=isinstance(op, ExcludeGames))
    if not asked.dry_run:
        await commit(call, call.command(verb, op, {**call.body, "dataset": dataset.key}), verb)
    return {**answer, "dry_run": asked.dry_run}


async def _effect(
    call: Call, dataset: DatasetRecord, selection: Selection, before: Sequence[Exclusion],
    rules: Sequence[Exclusion], *, is_excluding: bool,
) -> shown.ExclusionChanged:  # fmt: skip
    tables = call.node.replica.machine.tables
    (were, are), uncounted = await count(
        call, dataset, exclusions.filter_of(tables, dataset), filter_with(tables, rules)
    )
    if selection.file or selection.item:  # Its exclusion knows where it is, so no volume has to be searched.
        same = (
            one.selection
            for one in before
            if (one.selection.file, one.selection.item) == (selection.file, selection.item)
        )
        selection = replace(selection, first=min((one.first for one in same), default=0))
    still, causes = (Totals(), []) if is_excluding else await _still_excluding(call, dataset, selection, rules)
    return {
        "status": "excluded" if is_excluding else "included",
        "dataset": dataset.key,
        "dry_run": True,
        "file": selection.file.hex() or None,
        "changed": totals_view(are.since(were) if is_excluding else were.since(are)),
        "excluded": totals_view(are),
        "uncounted": totals_view(uncounted),
        "left_games": dataset.totals.games - min(are.games, dataset.totals.games),
        "has_changed_rules": tuple(rules) != tuple(before),
        "still_excluded": totals_view(still),
        "still_excluded_by": causes,
    }


def routes() -> list[Route]:
    def one(name: str, summary: str, doc: str) -> Route:
        example: dict[str, Any] = {"node": "w7"}
        return Route("POST", f"/datasets/{{dataset}}/{name}", change, (Role.DEVELOPER,), summary, "training",
                     answers=[Answer(200, "`changed` sums the items that went or came.", shown.ExclusionChanged)],
                     problems=("not_found", "conflict", "queue_full", "idempotency_mismatch", "store_unavailable"),
                     path_fields=NAMED,
                     writes=True, body=BODY, body_forms=FORMS, body_example=example, doc=doc)  # fmt: skip

    return [
        one("exclude", "Exclude games from a dataset's windows",
            "It selects the items that meet every given condition, also those that are added later. A file selects its "
            "whole item. Each training that is granted from then on gets older games in their place."),
        one("include", "Undo an exclusion",
            "It removes the exclusions that have every given condition, and takes `generations` out of their ranges. "
            "Games that another exclusion or a ban covers stay excluded."),
    ]  # fmt: skip

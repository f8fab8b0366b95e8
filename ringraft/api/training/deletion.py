"""The route that deletes runs, a whole game, or the files of items. ``state.training.deletions`` explains it."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from aiohttp import web

from ringraft.api.files.inventory import Count
from ringraft.api.files.usage import WAIT_S, Counts, space_view
from ringraft.api.server.audit import audit_request
from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.work.policy_names import match_submitters
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_rejection
from ringraft.base.request_error import RequestError
from ringraft.base.schema import Checker
from ringraft.client.admin import BACKUP_LOCK_S
from ringraft.data import whole_files
from ringraft.data.store import IDLE_S
from ringraft.duties.deletions import LIST_NAME, LISTED_MAX, running_backups
from ringraft.duties.file_replication import COLLECT_EVERY_S, EXPEDITE_FOR_S
from ringraft.duties.run_files import ELSEWHERE, PINS, UNUSED, UPLOADS, Space, Submission, code_of, entry_context
from ringraft.games.outcomes import first_few
from ringraft.requests.datasets import DeletionRequest
from ringraft.responses.deletion import DeletedRun, DeletedSubmission, Kept, RunsDeleted
from ringraft.run_key import RunKey
from ringraft.state.commands import AdvanceDeletion, DeleteRuns
from ringraft.state.encoding.versions import fit_to_version
from ringraft.state.model import Command, Rejected
from ringraft.state.payloads import SHA256_BYTES, unpacked_map
from ringraft.state.queue.scheduling.policy import OPERATOR
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training import deletions, generations
from ringraft.state.training.boards import registered_name
from ringraft.state.training.datasets import source_of
from ringraft.state.training.decide.cost import cost_of_run
from ringraft.state.training.decide.deletion import LISTS_MAX, unfinished_items, why_not
from ringraft.state.training.loops import live_steps
from ringraft.state.training.runs import all_runs
from ringraft.state.view import cost_view, rfc3339
from ringraft.training.history.deleted import runs_in_match
from ringraft.training.history.loops import settings_of
from ringraft.training.history.progress import last_activity
from ringraft.training.requests import variants

SUBJECTS: Final = ("runs", "game", "groups", "items", "unused")
KEPT_SHOWN: Final = 200
DELETE: Final = Verb("training/delete", Role.ADMIN, True, False, Checker(DeletionRequest.schema()))


class Inventory(NamedTuple):
    """The files of the runs to delete."""

    freed: Space
    kept: dict[str, int]
    """The bytes that each other owner has too."""
    lists: tuple[bytes, ...] = ()
    warnings: tuple[str, ...] = ()
    holds: Mapping[str, str] = {}
    """As in ``Count``."""
    outputs: Mapping[str, list[Submission]] = {}
    """By each name to record as deleted: the submissions that have made files. Empty if those are deleted."""


INVENTORIES: Final[web.AppKey[Counts[Inventory]]] = web.AppKey("deletion_inventories")


async def delete(call: Call) -> RunsDeleted:
    """The command brings its own audit entry, so a dry run and a poll leave none. A refusal gets one here."""
    asked = call.body_as(DeletionRequest)
    if sum(name in call.body for name in SUBJECTS) != 1:
        raise Problem("invalid_field", f"give exactly one of {', '.join(SUBJECTS)}")
    if asked.unused is False:
        raise Problem("invalid_field", "unused is false, so there is nothing to delete; set it to true")
    if asked.submitters and not asked.groups:
        raise Problem("invalid_field", "submitters chooses among the items of groups; give groups too, or leave it out")
    try:
        return await _delete(call)
    except RequestError as error:
        if error.code in ("not_found", "conflict") and not asked.dry_run:
            assert call.route is not None
            refusal = {"refused": error.code, **call.body}
            await audit_request(call, call.route, call.request.path, refusal, call.service.node_id)
        raise


async def _delete(call: Call) -> RunsDeleted:
    asked = call.body_as(DeletionRequest)
    command = call.command(DELETE, DeleteRuns((), outputs=_outputs_in(asked)))
    if isinstance(fitting := fit_to_version(command, call.node.replica.machine.voter_table), Rejected):
        raise problem_from_rejection(fitting)
    await at_leader(call)
    await at_leader(call, Consistency.LINEARIZABLE)
    if command.key is not None and (command.key.principal, command.key.key) in call.node.replica.machine.tables.keys:
        # A repeat gets the first outcome, although a new run may have the name by now.
        return await _carry_out(call, DeleteRuns(()), _empty_answer(call))
    op, already_deleted = await _resolve(call)
    answer = _empty_answer(call) | {"already_deleted": already_deleted}
    if already_deleted and not op.keys:
        return answer
    _check(call.node.replica.machine.tables, op)
    inventory = await call.request.app[INVENTORIES].result(
        (op, asked.dry_run, *asked.submitters),
        lambda: _take_inventory(call, op, asked.dry_run),
        min(WAIT_S, call.left_s() / 2),
    )
    if inventory is None:
        return answer | {"status": "counting"}
    if op.outputs == (UNUSED,):
        if not inventory.freed.files:
            return answer | {"already_deleted": [UNUSED], "warnings": list(inventory.warnings)}
    elif op.outputs:
        for output, submissions in inventory.outputs.items():
            if not submissions:
                answer["already_deleted"].append(output)
        op = replace(op, outputs=tuple(output for output, submissions in inventory.outputs.items() if submissions))
        if not op.outputs:
            return answer | {"warnings": list(inventory.warnings)}
    _check(call.node.replica.machine.tables, op)
    answer = _described(call, op, inventory, answer)
    if asked.dry_run:
        return answer | {"status": "planned"}
    return await _carry_out(call, replace(op, lists=inventory.lists), answer)


async def _carry_out(call: Call, op: DeleteRuns, answer: RunsDeleted) -> RunsDeleted:
    """Start the deletion, and take its steps while the request has time. The leader's duty takes the others."""
    number = (await commit(call, call.command(DELETE, op), DELETE))["number"]
    until_s = call.left_s() / 2
    while call.left_s() > until_s:
        try:
            if (await commit(call, Command(AdvanceDeletion(number))))["is_done"]:
                return answer
        except Problem:
            break
    return answer | {"status": "deleting"}


# -- what is meant -----------------------------------------------------------------------------------------------


async def _resolve(call: Call) -> tuple[DeleteRuns, list[str]]:
    """Return the command, and the names under which all is deleted already. Raises Problem."""
    asked = call.body_as(DeletionRequest)
    if outputs := _outputs_in(asked):
        return DeleteRuns((), by=call.principal.name, outputs=outputs), []
    if asked.game is not None:
        await call.node.replica.wait_archived()
        return _resolve_game(call, asked.game, await call.node.archive.read(last_activity))
    tables = call.node.replica.machine.tables
    living = {key for key in all_runs(tables) if not deletions.is_being_deleted(tables, key)}
    keys: set[str] = set()
    already_deleted = []
    for given in asked.runs:
        named = _keys_named(tables, RunKey.parse(given).run, all_variants=asked.all_variants)
        if named & living:
            keys |= named & living
        elif any(key in tables.deleted_runs or deletions.is_being_deleted(tables, key) for key in named):
            already_deleted.append(given)
        else:
            ending = variants.missing_run_hint(tables, min(named), "add --all-seeds, or name some of its runs")
            raise Problem("not_found", f"there is no run {given}, so nothing was deleted{ending}")
    return DeleteRuns(tuple(sorted(keys)), by=call.principal.name), already_deleted


def _outputs_in(asked: DeletionRequest) -> tuple[str, ...]:
    if asked.unused:
        return (UNUSED,)
    return tuple(sorted({*map(deletions.group_owner, asked.groups), *map(deletions.item_owner, asked.items)}))


def _items_in_queue(call: Call) -> list[Item]:
    """Return those of the request's items and of its groups."""
    tables, asked = call.node.replica.machine.tables, call.body_as(DeletionRequest)
    members = (work_id for group in asked.groups for work_id in tables.indexes.groups.get(group, ()))
    return list(filter(None, map(tables.item, (*members, *asked.items))))


def _choose_submitters(call: Call, named: str, submitters: Collection[str]) -> set[str]:
    """Return whose files go, of all who have used a group's name or an item's id. Raises Problem.

    Those whose files are deleted already count too, or a repeat of the request would take the next one's.
    """
    asked = call.body_as(DeletionRequest)
    if not asked.groups or not submitters:
        return set(submitters)
    listed = first_few(sorted(submitters), variants.NAMES_SHOWN)
    chosen: set[str] = set()
    for name in asked.submitters:
        namesakes = match_submitters(submitters, name)
        if not namesakes:
            raise Problem("not_found", f"submitters: {named} has no items of {name}; give some of {listed}")
        chosen.update([name] if name in submitters else namesakes)
    if chosen or len(submitters) == 1:
        return chosen or set(submitters)
    caller = call.principal.account or OPERATOR
    if caller not in submitters:
        fix = "name whose files go with --submitter, or the field submitters"
        raise Problem("conflict", f"{named} has items of {listed}, and none of {caller}: {fix}")
    return {caller}


def _choose_outputs(
    call: Call, named: str, submissions: Mapping[str, Submission]
) -> tuple[dict[str, list[Submission]], list[str]]:
    """Return what goes of a group or an item by the name to record, and warnings on what stays. Raises Problem."""
    chosen = _choose_submitters(call, named, submissions)
    if chosen == submissions.keys():
        return {named: list(submissions.values())}, []
    outputs = {submissions[name].owner: [submissions[name]] for name in sorted(chosen)}
    spared = sorted(name for name in submissions.keys() - chosen if submissions[name].created_wall_ms)
    if not spared:
        return outputs, []
    listed = first_few(spared, variants.NAMES_SHOWN)
    return outputs, [f"{named} also has items of {listed}, whose files stay unless --submitter names them"]


def _check_finished(tables: Tables, output: str, submissions: Collection[Submission]) -> None:
    work_ids = (work_id for submission in submissions for work_id in submission.created_wall_ms)
    for item in filter(None, map(tables.item, work_ids)):
        if item.end is None:
            group = item.spec.new.group or ""
            selected = f"--group {group}" if output == deletions.group_owner(group) else item.spec.work_id
            fix = f"wait for it, or run 'ringraft work cancel {selected}'"
            if output == deletions.group_owner(group):
                fix += ", or name the finished items with --item"
            raise Problem("conflict", f"the item {item.spec.work_id} is unfinished: {fix}")


def _keys_named(tables: Tables, given: str, *, all_variants: bool) -> set[str]:
    """Return the keys that a name can stand for. A run may have outlived its game or its board."""
    known = all_runs(tables) | tables.deleted_runs.keys()
    key = given if given in known else variants.with_defaults(tables, given)
    if all_variants:
        return set(variants.fitting(tables, given, known)) or {key}
    return {key if key in known else variants.find(tables, given, variants.Use.CHANGE)}


def _resolve_game(call: Call, game: str, archived: dict[str, int]) -> tuple[DeleteRuns, list[str]]:
    """``archived`` is the result of ``last_activity``, which alone knows the variants that have only results."""
    tables = call.node.replica.machine.tables
    own_name = RunKey.split_board(game)[0]
    if game not in tables.games and own_name in tables.games:
        fix = f"give {own_name} for all boards, or delete the board's runs with ringraft delete"
        raise Problem("not_found", f"{game} is a board and no game; {fix}")
    keys = deletions.keys_of_game(tables, game)
    for key, at_ms in archived.items():
        if deletions.is_of_game(tables, key, game) and at_ms > deletions.game_deleted_wall_ms(tables, key):
            keys |= {key, RunKey.of(key).variant}
    is_under_way = any(other.game == game and not other.is_done for other in tables.deletions.values())
    if not is_under_way and (keys or game in tables.games):
        return DeleteRuns(tuple(sorted(keys)), game, by=call.principal.name), []
    was_there = game in tables.game_histories or any(
        deletions.is_of_game(tables, key, game) for key in tables.deleted_runs
    )
    if is_under_way or was_there:
        return DeleteRuns(()), [game]
    raise Problem("not_found", f"no game {game} is registered or has runs or ratings; see ringraft data usage")


def _check(tables: Tables, op: DeleteRuns) -> None:
    """Raise Problem if something uses the runs. Only the leader reads the settings of loops and matches."""
    if (refusal := why_not(tables, op, entry_context(tables))) is not None:
        raise problem_from_rejection(refusal)
    for name, loop in sorted(tables.loops.items()):
        followed = set(op.keys).intersection(settings_of(loop).league or ())
        if followed and not loop.has_ended and loop.key not in op.keys:
            run = min(followed)
            fix = f"run 'ringraft loop set {name} league=...' without it first; a model such as {run}@N would stay"
            raise Problem("conflict", f"the league of {loop.key} follows the best model of {run}: {fix}")
    for variant in sorted({RunKey.of(key).variant for key in op.keys}):
        for step in live_steps(tables, variant):
            if playing := set(runs_in_match(variant, unpacked_map(step.spec.new.config))).intersection(op.keys):
                match_id = step.spec.new.group
                fix = f"wait for it, or run 'ringraft work cancel --group {match_id}'"
                raise Problem("conflict", f"{min(playing)} still plays in {match_id}: {fix}")


# -- the files ---------------------------------------------------------------------------------------------------


async def _take_inventory(call: Call, op: DeleteRuns, is_dry_run: bool) -> Inventory:
    """Count all files. Unless it is a dry run, store the lists of those that may go. Raises Problem."""
    tables, count, deleted = call.node.replica.machine.tables, Count(call), {*op.keys, code_of(op.game)}
    made_by: dict[str, bytearray] = defaultdict(bytearray)
    async for batch in count.batches(op.outputs):
        # Which submitters' parts of a group go is known only at the end.
        if batch.owner in deleted or batch.owner.endswith(op.outputs):
            made_by[batch.owner] += b"".join(batch.files) if batch.is_made and not is_dry_run else b""
    outputs: dict[str, list[Submission]] = {}
    if UNUSED in op.outputs:
        made_by[UNUSED], outputs[UNUSED] = bytearray().join(await count.add_unused()), []
        deleted.add(UNUSED)
    warnings = count.warnings()
    for named in sorted(set(op.outputs) - {UNUSED}):
        chosen, on_spared = _choose_outputs(call, named, count.files.submissions.get(named, {}))
        warnings += on_spared
        for output, submissions in chosen.items():
            _check_finished(tables, output, submissions)
            owners = {submission.owner for submission in submissions}
            outputs[output] = [part for part in submissions if part.owner in made_by and part.created_wall_ms]
            if outputs[output]:
                deleted |= owners
            elif tables.deleted_outputs.keys().isdisjoint({named, *owners}):
                hint = "the files of a run's items go with that run; see ringraft data usage"
                missing = f"{output} has no files of its own, so nothing was deleted"
                raise Problem("not_found", "; ".join([missing, *on_spared, hint]))
    made = bytearray().join(made_by.pop(owner, b"") for owner in sorted(deleted))
    # What another owner has now is not listed, or it would go with that owner although no dry run has said so.
    listed = await asyncio.to_thread(count.ownership.unshared, made, {*deleted, *count.holds})
    list_bytes = LISTED_MAX * SHA256_BYTES
    starts = range(0, len(listed), list_bytes)[:LISTS_MAX]
    lists = [await _store_list(call, bytes(listed[start : start + list_bytes])) for start in starts]
    freed, kept = await asyncio.to_thread(count.ownership.without, deleted)
    return Inventory(freed, kept, tuple(lists), tuple(warnings), count.holds, outputs)


async def _store_list(call: Call, content: bytes) -> bytes:
    """Return the SHA-256 of the stored list. A full disk must not prevent a deletion, so one copy is enough."""
    try:
        sha256 = await whole_files.write(call.node.transfers, content, LIST_NAME, needs_other=False, frees_space=True)
    except whole_files.FAULTS as fault:
        fix = "nothing was deleted; see ringraft data status"
        raise Problem("store_unavailable", f"the list of the files cannot be stored ({fault}); {fix}") from None
    return bytes.fromhex(sha256)


# -- the answer --------------------------------------------------------------------------------------------------


def _empty_answer(call: Call) -> RunsDeleted:
    return {
        "status": "deleted",
        "game": call.body_as(DeletionRequest).game,
        "runs": [],
        "outputs": [],
        "submissions": [],
        "already_deleted": [],
        "freed": space_view(Space()),
        "kept_bytes": 0,
        "kept": [],
        "freed_at": None,
        "warnings": [],
    }


def _described(call: Call, op: DeleteRuns, inventory: Inventory, answer: RunsDeleted) -> RunsDeleted:
    tables = call.node.replica.machine.tables
    living = all_runs(tables)
    runs = [key for key in op.keys if key in living]
    kept: list[Kept] = [
        {"owner": owner, "bytes": inventory.kept.get(owner, 0), "why": why}
        for owner in sorted({*living, *inventory.kept}.difference(op.keys))
        if (why := inventory.holds.get(owner) or _why_kept(tables, owner, op.keys)) or owner in inventory.kept
    ]
    for row in kept:
        row["why"] = row["why"] or "it uses the same files"
    if len(kept) > KEPT_SHOWN:
        kept = sorted(kept, key=lambda row: -row["bytes"])[:KEPT_SHOWN]
    warnings = [*inventory.warnings, *_backup_warnings(call)]
    spellings = (RunKey.join(registered_name(tables, key), RunKey.of(key).name) for key in runs)
    if namesakes := sorted({key for one in spellings for key in variants.fitting(tables, one, living)} - {*op.keys}):
        warnings.append(f"these runs of the same name stay: {first_few(namesakes, variants.NAMES_SHOWN)}")
    return answer | {
        "runs": [_run_view(tables, key) for key in runs],
        "outputs": list(op.outputs),
        "submissions": [_submission_view(output, part) for output in op.outputs for part in inventory.outputs[output]],
        "freed": space_view(inventory.freed),
        "kept_bytes": inventory.freed.shared_bytes,
        "kept": kept,
        "freed_at": rfc3339(_freed_wall_ms(call, op)) if inventory.freed.files else None,
        "warnings": warnings,
    }


def _submission_view(output: str, submission: Submission) -> DeletedSubmission:
    times_ms = submission.created_wall_ms.values()
    return {
        "output": output,
        "submitter": submission.submitter,
        "items": len(times_ms),
        "first_created_at": rfc3339(min(times_ms)),
        "last_created_at": rfc3339(max(times_ms)),
    }


def _run_view(tables: Tables, key: str) -> DeletedRun:
    return {
        "run": key,
        "generations": len(generations.numbers(tables, key)),
        "games": tables.datasets[key].totals.games if key in tables.datasets else 0,
        "loops": sum(loop.key == key for loop in tables.loops.values()),
        "submitters": sorted({loop.by or OPERATOR for loop in tables.loops.values() if loop.key == key}),
        "cancelled": len(unfinished_items(tables, [key])),
        **cost_view(cost_of_run(tables, key)),
    }


def _why_kept(tables: Tables, owner: str, keys: tuple[str, ...]) -> str:
    """Return what another owner needs of the runs, or an empty string."""
    if owner == PINS:
        return "they are pinned; after 'ringraft data unpin', 'ringraft delete --unused' frees them"
    if owner == UPLOADS:
        return "they were uploaded; after 'ringraft data unpin', 'ringraft delete --unused' frees them"
    if owner == ELSEWHERE:
        return "they are code, inputs or imports; 'ringraft delete --unused' frees them once unused for an hour"
    reasons = []
    parent = generations.ancestry_of(tables, owner).forked_from
    if parent is not None and parent[0] in keys:
        reasons.append(f"it is a fork of {parent[0]}@{parent[1]}")
    if (source := source_of(tables, owner)) in keys:
        reasons.append(f"it trained on the games of {source}, whose newest become its own")
    leagues = (record.league for name, record in tables.leagues.items() if tables.loops[name].key == owner)
    models = [bytes.fromhex(member.agent) for league in leagues for member in league.members if member.generation]
    if any((key, model) in tables.indexes.model_generations for key in keys for model in models):
        reasons.append("its league has some of the models")
    return ", and ".join(reasons)


def _freed_wall_ms(call: Call, op: DeleteRuns) -> int:
    """Return when the files have gone. In an object store, a file stays for an hour after its use."""
    tables, settings, now_ms = call.node.replica.machine.tables, call.node.settings, call.node.clock.wall_ms()
    if settings.data.store is None:
        return round(now_ms + 1000 * (EXPEDITE_FOR_S / 2 + settings.data.sync_s))
    used_ms = [loop.changed_wall_ms for loop in tables.loops.values() if loop.key in op.keys]
    used_ms += [tables.costs[key].changed_log_ms - tables.log_ms + now_ms for key in op.keys if key in tables.costs]
    used_ms += [tables.datasets[key].next_wall_ms for key in op.keys if key in tables.datasets]
    used_ms += [tables.lineages[key].newest_wall_ms for key in op.keys if key in tables.lineages]
    used_ms += [tables.games[op.game].added_wall_ms] if op.game in tables.games else []
    used_ms += [now_ms] if unfinished_items(tables, op.keys) else []
    used_ms += [item.end.wall_ms for item in _items_in_queue(call) if item.end is not None]
    free_ms: float = max(now_ms, max(used_ms, default=now_ms) + 1000 * IDLE_S)
    free_ms += 1000 * settings.backup.keep * settings.backup.every_s
    return round(free_ms + 1000 * (COLLECT_EVERY_S + settings.data.sync_s))


def _backup_warnings(call: Call) -> list[str]:
    settings = call.node.settings
    holders = running_backups(call.node.replica.machine.tables, call.node.clock.wall_ms())
    # A backup contains its own lock, so a restored cluster has that until it expires.
    stale = f"up to {BACKUP_LOCK_S / 60:g} minutes if this cluster was restored from it"
    warnings = [f"the files stay until the backup of {holder} has ended, or {stale}" for holder in holders[:1]]
    if settings.data.store is not None and settings.backup.every_s:
        warnings.append(f"the files stay in the store until its {settings.backup.keep} backups have been replaced")
    return warnings


def _body_form(subject: str) -> dict[str, object]:
    excluded = [other for other in SUBJECTS if other != subject]
    if subject != "groups":
        excluded.append("submitters")
    return {
        "required": [subject],
        "not": {"anyOf": [{"required": [name]} for name in excluded]},
        "properties": {"unused": {"const": True}},
    }


def routes() -> list[Route]:
    return [
        Route(
            "POST",
            "/training/delete",
            delete,
            (Role.ADMIN,),
            "Delete runs, a whole game, or the files of items",
            "training",
            answers=[Answer(200, "Repeat the request while the status is `counting`.", RunsDeleted)],
            problems=(
                *("not_found", "conflict", "upgrading", "idempotency_mismatch"),
                *("queue_full", "rate_limited", "store_unavailable"),
            ),
            writes=True,
            body=DeletionRequest.schema(),
            audits_itself=True,
            body_forms=tuple(map(_body_form, SUBJECTS)),
            body_example={"runs": ["hex8:baseline"], "dry_run": True},
            doc="Refused while a loop, campaign, schedule or item uses them. "
            "Only files that they made, and that nothing else refers to, are freed.",
        ),
    ]

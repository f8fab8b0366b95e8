"""Reviews completions, failures and commands that name files on the leader, and proposes what is left of them."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from itertools import islice
from typing import Any, Final

from aiohttp import web

from ringraft.api.server import strictjson, unarchive
from ringraft.api.server.permissions import gate
from ringraft.api.server.quota import FOLLOW_UPS
from ringraft.api.server.review import counts, follow_ups
from ringraft.api.server.review.named_files import files_named_by
from ringraft.api.server.review.steps import Steps, is_computed_here
from ringraft.api.server.service import Service
from ringraft.api.server.trust import HOW_TO_TRUST, is_stranger
from ringraft.api.server.visibility.receipts import Receipts
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.request_error import RequestError
from ringraft.base.schema import Fault
from ringraft.base.timeslice import yield_to_others
from ringraft.consensus.base import NotLeader
from ringraft.consensus.base import Role as RaftRole
from ringraft.state.commands import Complete, CompleteBatch, Fail
from ringraft.state.model import AuditNote, Command, Done, Outcome, Rejected
from ringraft.state.payloads import unpacked, unpacked_map
from ringraft.state.queue.decide.item import check_token
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training.decide.promotion import GAMES, PLAN_TYPE

log = logging.getLogger(__name__)

FAULTS_SHOWN: Final = 10
BATCH_STEP: Final = 32
"""The completions of a batch that are reviewed before other work gets a turn."""
LIMITED_ROLES: Final = (Role.SUBMITTER, Role.WORKER)
"""The roles that can write, and may be kept from private files."""


class Review:
    def __init__(self, service: Service, steps: Steps, receipts: Receipts) -> None:
        self._service, self._steps, self._receipts = service, steps, receipts

    @property
    def _tables(self) -> Tables:
        tables: Tables = self._service.node.replica.machine.tables
        return tables

    def concerns(self, principal: Principal, op: object) -> bool:
        """Whether the command needs ``submit``. The plain reports of a busy queue do not."""
        if type(op) is CompleteBatch:
            return any(self.concerns(principal, one) for one in op.items)
        if principal.role in LIMITED_ROLES and self._receipts.applies_to(principal):
            if self._receipts.may_be_private(files_named_by(self._tables, op)):
                return True
        if type(op) is not Complete and type(op) is not Fail:
            return False
        tables = self._tables
        item = tables.items.get(op.work_id.lower())
        if principal.role is Role.WORKER:
            # A token can be guessed, and sent with the claim that creates its item.
            if item is None or item.grant is None or item.grant.token != op.token:
                return True
            if item.spec.new.work_type in (PLAN_TYPE, "tournament") or (type(op) is Complete and (op.spawn or op.then)):
                return True
        return item is not None and type(op) is Complete and counts.is_counted(tables, item)

    async def submit(self, principal: Principal, command: Command, deadline_s: float) -> Outcome:
        """Review a command and propose it. Raises what ``Replica.submit`` raises."""
        if (status := self._service.brief_status()).role is not RaftRole.LEADER:
            raise NotLeader(status.leader_id)
        loop, op = asyncio.get_running_loop(), command.op
        end_s, stranger = loop.time() + deadline_s, is_stranger(self._tables, principal)
        if not isinstance(op, Complete | CompleteBatch | Fail):
            try:
                await self._check_files(principal, op, "forbidden", deadline_s)
            except RequestError as error:
                return Rejected(error.code, error.detail)
            return await unarchive.submit(self._service.node, command, max(0.01, end_s - loop.time()))
        reports = op.items if isinstance(op, CompleteBatch) else (op,)
        if stranger and any(map(self._needs_newest_state, reports)):
            await self._service.node.replica.read_barrier(deadline_s=max(0.01, deadline_s))
        reviewed: list[Complete | Fail | Rejected] = []
        for number, one in enumerate(reports, 1):
            try:
                reviewed.append(await self._reviewed(principal, one, end_s - loop.time(), stranger=stranger))
            except RequestError as error:
                errors = tuple((fault.pointer, fault.message) for fault in error.faults)
                reviewed.append(Rejected(error.code, error.detail, errors))
            if number % BATCH_STEP == 0:
                await yield_to_others()
        return await self._propose(principal, command, reviewed, max(0.01, end_s - loop.time()))

    async def _check_files(self, principal: Principal, op: object, code: str, left_s: float) -> None:
        """Raise Problem with this ``code`` if the command names a private file that its sender has not got."""
        if await self._receipts.lacking(principal, files_named_by(self._tables, op)):
            # A new leader may not have applied the lease or the receipt yet.
            await self._service.node.replica.read_barrier(deadline_s=max(0.01, left_s))
            await self._receipts.check(principal, files_named_by(self._tables, op), code)

    def _needs_newest_state(self, op: Complete | Fail) -> bool:
        """A new leader may not have applied the grant yet, or the last promotion."""
        item = self._tables.item(op.work_id)
        return item is None or item.grant is None or item.grant.token != op.token or is_computed_here(item.spec.new)

    def _permitted(self, principal: Principal, op: Complete | CompleteBatch | Fail, report: Command) -> Command:
        """The review may have changed what the report brings about, so it passes the gate again."""
        note = report.audit or AuditNote("", "a step that the leader has computed", node_id=self._service.node_id)
        command = Command(op, report.key)
        return gate.permit(
            self._tables, principal, command, action=note.action, node_id=note.node_id, request_id=note.request_id
        )

    async def _propose(
        self, principal: Principal, command: Command, reviewed: list[Complete | Fail | Rejected], left_s: float
    ) -> Outcome:
        node, op = self._service.node, command.op
        if not isinstance(op, CompleteBatch):
            if isinstance(first := reviewed[0], Rejected):
                return first
            outcome = await unarchive.submit(node, self._permitted(principal, first, command), left_s)
            if isinstance(outcome, Done) and type(first) is not type(op):
                message = f"{op.work_id} is COMPLETED, because the leader has computed this step"
                return Rejected("already_final", message, members={"state": "COMPLETED"})
            if isinstance(outcome, Rejected) and isinstance(op, Fail) and type(first) is not Fail:
                if not Problem(outcome.code, outcome.detail).kind.retryable:
                    # The leader's own step was refused. A worker would drop its report, and leave the lease to run out.
                    failure = replace(op, error=f"the cluster refused the step: {outcome.detail}", retryable=True)
                    return await unarchive.submit(node, Command(failure, command.key), left_s)
            return outcome
        passed = tuple(one for one in reviewed if isinstance(one, Complete))
        outcome = Done({"items": []})
        if passed:
            outcome = await unarchive.submit(node, self._permitted(principal, CompleteBatch(passed), command), left_s)
        if isinstance(outcome, Rejected):
            return outcome
        answers = iter(outcome.value["items"])
        return Done(
            {"items": [{"status": "refused", "code": one.code} if isinstance(one, Rejected) else next(answers)
                       for one in reviewed]}
        )  # fmt: skip

    async def _reviewed(
        self, principal: Principal, op: Complete | Fail, left_s: float, *, stranger: bool
    ) -> Complete | Fail | Rejected:
        """Raises Problem."""
        copy = self._tables.copy_with(op.work_id, op.token, op.holder)
        if copy is not None and copy.is_beaten:
            # Its report is refused, but frees its resources.
            return Complete(op.work_id, op.token, holder=op.holder) if isinstance(op, Complete) else op
        item = check_token(self._tables, op.work_id, op.token, op.holder, "fail" if type(op) is Fail else "complete")
        if isinstance(item, Rejected):
            return item if stranger else op
        if item.end is not None:
            # A repeat gets its first answer, and costs no quota.
            return Complete(op.work_id, op.token, holder=op.holder) if isinstance(op, Complete) else op
        if stranger and is_computed_here(item.spec.new):
            return await self._step(principal, op)
        if isinstance(op, Fail):
            return op
        if stranger:
            # A worker would hold back a report that is forbidden, and takes a conflict as a failed attempt.
            await self._check_files(principal, op, "conflict", left_s)
            op = self._checked(principal.node_id or "", item, op)
        if item.spec.new.work_type == GAMES and item.spec.new.class_key:
            op = _delivered(item, op)
        return self._bounded(item, op, stranger=stranger)

    async def _step(self, principal: Principal, op: Complete | Fail) -> Complete | Fail:
        """The leader's own step replaces the report, so that a stranger can neither choose a step nor fail one."""
        verb = self._service.submission.verbs["complete"]
        try:
            fields = await self._steps.of(self._tables.items[op.work_id.lower()])
            own = verb.build(verb.check({**fields, "work_id": op.work_id, "token": op.token}), principal)
        except RequestError as error:
            if isinstance(op, Complete) or Problem.of(error).kind.retryable:
                raise
            return op
        assert isinstance(own, Complete)
        return own

    def _checked(self, node_id: str, item: Item, op: Complete) -> Complete:
        """A stranger's completion with the follow-ups that it may add. Raises Problem."""
        tables, new = self._tables, item.spec.new
        result: dict[str, Any] = unpacked_map(op.result) if new.class_key else {}
        faults = counts.result_faults(tables, item, result)
        if new.work_type == PLAN_TYPE and "promote" in result and new.target_node is None:
            why = f"a worker promotes a model only if it is the item's target_node or trusted; {HOW_TO_TRUST}"
            faults.append(Fault("/result/promote", why))
        op = follow_ups.adjusted(tables, item, op)
        faults += islice(follow_ups.faults_of(tables, item, op), FAULTS_SHOWN)
        if faults:
            message = "a worker's report was refused action=report_refused node=%s work_id=%s field=%s"
            log.warning(message, node_id, item.spec.work_id, faults[0].pointer)
            raise problem_from_faults(faults)
        if added := op.spawn if op.then is None else (*op.spawn, op.then):
            self._service.quotas.check(node_id, FOLLOW_UPS, len(added))
            if (why_not := follow_ups.why_no_room(tables, item, added)) is not None:
                raise Problem("queue_full", f"{why_not}: wait until some are finished and retired")
            self._service.quotas.use(node_id, FOLLOW_UPS, len(added))
        return op

    def _bounded(self, item: Item, op: Complete, *, stranger: bool) -> Complete:
        tables = self._tables
        asked = counts.games_asked(tables, item, is_stranger=stranger) if counts.is_counted(tables, item) else None
        if asked is None:
            return op
        result, quota = unpacked_map(op.result), self._service.node.settings.quota
        kept = counts.bounded(result, asked, quota.rows_per_game if stranger else None)
        if stranger and item.spec.new.work_type == GAMES:
            if cut := counts.without_excess_files(kept, unpacked(op.artifacts), max(1, asked) * quota.files_per_game):
                return replace(op, result=strictjson.pack(cut[0]), artifacts=strictjson.pack(cut[1]))
        return op if kept is result else replace(op, result=strictjson.pack(kept))


def _delivered(item: Item, op: Complete) -> Complete:
    """A self-play item's completion with only games as its data, whatever its worker has checked. Raises Problem."""
    assert item.grant is not None
    listed = unpacked(op.artifacts)
    artifacts = counts.with_viewer_files_marked(listed)
    if counts.has_only_empty_files(unpacked_map(op.result), artifacts):
        # After a conflict, a worker of any release reports a failure that is retried.
        fix = "check the program and the disk there, and report the attempt as failed"
        raise Problem("conflict", f"self-play on {item.grant.node_id} left only files of 0 bytes; {fix}")
    return op if artifacts is listed else replace(op, artifacts=strictjson.pack(artifacts))


REVIEW: web.AppKey[Review] = web.AppKey("review", Review)

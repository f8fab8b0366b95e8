"""Routes requests to a replica as the API service does, without HTTP.

A request is served locally or forwarded once to the leader, and waits for a leader until its deadline. The API's
own ``retries`` decides when to retry and what is unknown.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from chaos.checkers.history import Ending
from chaos.sim.loop import NodeLoop
from chaos.sim.net import Calls
from ringraft.api.server.retries import ANSWER_MARGIN_S, after_read, after_write, is_for_next_leader, leaves_unknown
from ringraft.api.server.verbs import Submission, Verb
from ringraft.api.work.locks import Locks
from ringraft.auth.principals import ANYBODY
from ringraft.auth.problems import Problem
from ringraft.consensus.base import Leadership, ProposalError, Role
from ringraft.replica.replica import Replica, WaitersFull
from ringraft.state.commands import Claim
from ringraft.state.model import Command, Done, Epoch, Limits, Outcome, Rejected

LIMITS = Limits(lease_min_ms=100)
SUBMISSION = Submission(LIMITS)
LOCKS = Locks(LIMITS)
VERBS = {
    **SUBMISSION.verbs,
    "lock": LOCKS.verbs["request"],
    "lock_renew": LOCKS.verbs["renew"],
    "unlock": LOCKS.verbs["release"],
}
"""The API operations, keyed by the verbs that histories use."""


@dataclass(frozen=True, slots=True)
class Request:
    """A client request. ``verb`` is an operation of the REST contract, or ``get``."""

    verb: str
    body: dict[str, Any] = field(default_factory=dict)
    key: str | None = None
    deadline_s: float = 5.0
    wait_s: float = 0.0
    is_forwarded: bool = False


@dataclass(frozen=True, slots=True)
class Answer:
    """A request's outcome and response body."""

    ending: Ending
    body: dict[str, Any] | None = None
    code: str | None = None
    """The API's error code, which a forwarding node needs."""
    leadership: Leadership | None = None
    """The headers ``X-Ringraft-Leader`` and ``X-Ringraft-Term``. A forwarded answer keeps the other node's."""


NOT_APPLIED = Answer(Ending.NOT_APPLIED)
UNKNOWN = Answer(Ending.UNKNOWN)


class Frontend:
    """A node's request handler."""

    def __init__(
        self,
        node_id: str,
        loop: NodeLoop,
        replica: Replica,
        calls: Calls,
        rng: random.Random,
        on_leader_reported: Callable[[str, str | None, Epoch], None],
    ) -> None:
        self._on_leader_reported = on_leader_reported
        self.node_id = node_id
        self._loop = loop
        self._replica = replica
        self._calls = calls
        self._rng = rng
        self._changed = asyncio.Event()

    def leadership_changed(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def serve(self, request: Request) -> Answer:
        """Serve a request within its deadline plus its long-poll time."""
        answer = await self._serve(request)
        status = self._replica.status()
        leadership = answer.leadership or Leadership(status.acting_leader_id, status.epoch)
        self._on_leader_reported(self.node_id, leadership.leader_id, leadership.epoch)
        # ``/status`` is answered from the node's own view.
        self._on_leader_reported(self.node_id, status.acting_leader_id, status.epoch)
        if status.role is Role.LEADER:
            self._on_leader_reported(self.node_id, self.node_id, status.epoch)
        return replace(answer, leadership=leadership)

    async def _serve(self, request: Request) -> Answer:
        if request.verb == "get":
            return await self._get(request)
        verb = VERBS[request.verb]
        key = verb.key(ANYBODY, request.key, request.body)
        command = Command(verb.build(request.body, ANYBODY), key)
        return await self._decide(request, verb, command)

    async def _decide(self, request: Request, verb: Verb, command: Command) -> Answer:
        until_s = self._loop.time() + request.deadline_s + request.wait_s
        is_unknown = False
        while True:
            outcome = await self._propose(request, command, until_s - self._loop.time())
            if isinstance(outcome, Done):
                return Answer(Ending.DONE, {**verb.answer(outcome.value, self._replica.machine, request.body)})
            step = after_write(outcome, is_unknown=is_unknown, is_keyed=verb.is_keyed)
            if isinstance(step, Problem):
                if (step.outcome or step.kind.outcome) == "unknown":
                    return UNKNOWN
                if isinstance(outcome, Rejected):
                    return Answer(Ending.REFUSED, {"code": outcome.code, **outcome.members}, step.code)
            if isinstance(step, Problem) or request.is_forwarded:
                return Answer(Ending.NOT_APPLIED, code=step.code)
            leader = step.leader
            if leader is not None and leader != self.node_id:
                if request.key is None:
                    # Like the API service, add a key so that forwarding twice has one effect.
                    request = replace(request, key=f"{self.node_id}-{self._rng.getrandbits(64):016x}")
                how, answer = await self._forward(leader, request, until_s)
                if how == "answer" and not is_for_next_leader({"code": answer.code, "outcome": answer.ending.value}):
                    return UNKNOWN if is_unknown and leaves_unknown(answer.code, is_keyed=verb.is_keyed) else answer
                if how == "no_answer":
                    is_unknown = True
                    command = Command(command.op, verb.key(ANYBODY, request.key, request.body))
            if self._loop.time() >= until_s:
                return UNKNOWN if is_unknown else NOT_APPLIED
            await self._wait_for_leader_change(until_s)

    async def _propose(
        self, request: Request, command: Command, left_s: float
    ) -> Outcome | ProposalError | WaitersFull:
        try:
            if type(command.op) is Claim:
                wait_s = min(request.wait_s, left_s)
                return await self._replica.claim(command, deadline_s=max(0.01, left_s - wait_s), wait_s=wait_s)
            return await self._replica.submit(command, deadline_s=max(0.01, left_s))
        except (ProposalError, WaitersFull) as error:
            return error

    async def _get(self, request: Request) -> Answer:
        until_s = self._loop.time() + request.deadline_s
        while request.body["consistency"] != "stale":
            try:
                await self._replica.read_barrier(deadline_s=max(0.01, until_s - self._loop.time()))
                break
            except ProposalError as error:
                if isinstance(after_read(error), Problem) or self._loop.time() >= until_s:
                    return NOT_APPLIED
            await self._wait_for_leader_change(until_s)
        item = self._replica.machine.item(request.body["work_id"])
        if item is None:
            return Answer(Ending.REFUSED, {"code": "not_found"})
        return Answer(Ending.DONE, dict(item))

    async def _forward(self, leader: str, request: Request, until_s: float) -> tuple[str, Answer]:
        left_s = until_s - self._loop.time()
        wait_s = min(request.wait_s, left_s)
        forwarded = replace(request, is_forwarded=True, wait_s=wait_s, deadline_s=max(0.05, left_s - wait_s))
        future: asyncio.Future[tuple[str, Answer]] = self._loop.create_future()

        def end(how: str, answer: Answer | None) -> None:
            if not future.done():
                future.set_result((how, answer or UNKNOWN))

        self._calls.begin(self.node_id, self._loop, leader, forwarded, end)
        timer = self._loop.call_later(left_s + ANSWER_MARGIN_S, end, "no_answer", None)
        answered = await future
        timer.cancel()
        return answered

    async def _wait_for_leader_change(self, until_s: float) -> None:
        """Wait briefly for a leadership change."""
        try:
            async with asyncio.timeout(min(0.25, max(0.01, until_s - self._loop.time()))):
                await self._changed.wait()
        except TimeoutError:
            return

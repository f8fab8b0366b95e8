"""Routes requests to a replica as the API service does, without HTTP.

A request is served locally or forwarded once to the leader, and waits for a leader until its deadline. Decided, not
applied and unknown outcomes are kept distinct.
"""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field, replace
from typing import Any

from chaos.checkers.history import Ending
from chaos.sim.loop import NodeLoop
from chaos.sim.net import Calls
from ringraft.api.server.verbs import Submission, Verb
from ringraft.api.work.locks import Locks
from ringraft.auth.principals import ANYBODY
from ringraft.consensus.base import Indeterminate, NotLeader, Unavailable
from ringraft.replica.replica import Replica, WaitersFull
from ringraft.state.model import Command, Done, Limits, Rejected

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
ANSWER_MARGIN_S = 0.5
"""Extra time beyond the deadline for the leader's response to arrive."""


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


NOT_APPLIED = Answer(Ending.NOT_APPLIED)
UNKNOWN = Answer(Ending.UNKNOWN)


class Frontend:
    """A node's request handler."""

    def __init__(self, node_id: str, loop: NodeLoop, replica: Replica, calls: Calls, rng: random.Random) -> None:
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
            leader: str | None = None
            left_s = until_s - self._loop.time()
            try:
                if request.wait_s > 0:
                    wait_s = min(request.wait_s, left_s)
                    deadline_s = max(0.01, left_s - wait_s)
                    outcome = await self._replica.claim(command, deadline_s=deadline_s, wait_s=wait_s)
                else:
                    outcome = await self._replica.submit(command, deadline_s=max(0.01, left_s))
            except NotLeader as error:
                leader = error.leader_id
            except (Unavailable, WaitersFull):
                pass
            except Indeterminate:
                return UNKNOWN
            else:
                if isinstance(outcome, Done):
                    return Answer(Ending.DONE, verb.answer(outcome.value, self._replica.machine, request.body))
                assert isinstance(outcome, Rejected)
                if outcome.code != "stale_epoch":
                    refused = Answer(Ending.REFUSED, {"code": outcome.code, **outcome.members})
                    return _after_unknown_try(refused, verb) if is_unknown else refused
            if request.is_forwarded:
                return NOT_APPLIED
            if leader is not None and leader != self.node_id:
                if request.key is None:
                    # Like the API service, add a key so that forwarding twice has one effect.
                    request = replace(request, key=f"{self.node_id}-{self._rng.getrandbits(64):016x}")
                how, answer = await self._forward(leader, request, until_s)
                if how == "answer" and answer.ending is not Ending.NOT_APPLIED:
                    return _after_unknown_try(answer, verb) if is_unknown else answer
                if how == "no_answer":
                    is_unknown = True
                    command = Command(command.op, verb.key(ANYBODY, request.key, request.body))
            if self._loop.time() >= until_s:
                return UNKNOWN if is_unknown else NOT_APPLIED
            await self._wait_for_leader_change(until_s)

    async def _get(self, request: Request) -> Answer:
        until_s = self._loop.time() + request.deadline_s
        while request.body["consistency"] != "stale":
            try:
                await self._replica.read_barrier(deadline_s=max(0.01, until_s - self._loop.time()))
                break
            except (NotLeader, Unavailable, Indeterminate):
                pass
            if self._loop.time() >= until_s:
                return NOT_APPLIED
            await self._wait_for_leader_change(until_s)
        item = self._replica.machine.item(request.body["work_id"])
        if item is None:
            return Answer(Ending.REFUSED, {"code": "not_found"})
        return Answer(Ending.DONE, item)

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


def _after_unknown_try(answer: Answer, verb: Verb) -> Answer:
    """Turn the rejection of a retry without an idempotency key into an unknown outcome.

    The API does the same, because the first try may have succeeded.
    """
    return UNKNOWN if answer.ending is Ending.REFUSED and not verb.is_keyed else answer

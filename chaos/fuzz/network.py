"""Fuzz targets for network input: request bodies, peer messages, relay frames and gossip."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from chaos.fuzz.mutator import JsonMutator, Mutator
from chaos.fuzz.target import Target
from ringraft.api.app import route_table
from ringraft.api.server import strictjson
from ringraft.api.server.verbs import Submission
from ringraft.auth.principals import ADMIN
from ringraft.auth.problems import LeaderHint, Problem, document, problem_from_faults
from ringraft.base.schema import Checker
from ringraft.consensus.core import messages
from ringraft.gossip import wire as gossip
from ringraft.membership import wire as membership
from ringraft.relay import wire as relay
from ringraft.state.encoding.codec import decode_entry, encode_entry
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command, Done, Entry, Epoch, Limits, Rejected

DEPTH_MAX = 32
INPUTS_PER_MACHINE = 5000
"""The state machine is reset after this many inputs, to keep it small."""
NO_LEADER = LeaderHint(None, 0)
WORK = "/work/"


class RequestBodyTarget:
    """Passes a request body through parsing, validation, encoding, the state machine and the response.

    The first byte of an input selects the route.
    """

    def __init__(self) -> None:
        self._submission = Submission(Limits())
        table = route_table(self._submission, timeout_s_max=30)
        self.routes = [route for route in table if route.body is not None]
        self._checkers = [Checker(route.body) for route in self.routes if route.body is not None]
        self._machine = StateMachine()
        self._applied = 0

    def samples(self) -> list[Any]:
        """Return each route's example body."""
        return [{**(route.body_example or {})} for route in self.routes]

    def make_generator(self, seed: int) -> Callable[[], bytes]:
        """Return an input generator for all routes. At least half of its inputs go to the work queue's routes."""
        rng = random.Random(seed)
        mutators = [JsonMutator([sample], rng) for sample in self.samples()]
        queue = [number for number, route in enumerate(self.routes) if route.path.startswith(WORK)]

        def one() -> bytes:
            number = rng.choice(queue) if rng.random() < 0.5 else rng.randrange(len(mutators))
            return bytes([number]) + mutators[number].next()

        return one

    def feed(self, data: bytes) -> bool:
        """Return whether the body was valid, even if the state machine then rejects the command."""
        number = data[0] % len(self.routes) if data else 0
        try:
            body = strictjson.parse(data[1:], depth_max=DEPTH_MAX)
        except strictjson.NotStrict as fault:
            self._render_problem(Problem("bad_json", str(fault)))
            return False
        checker = self._checkers[number]
        if not checker.accepts(body):
            faults = checker.faults(body)
            assert faults, "the body was rejected without a validation error"
            self._render_problem(problem_from_faults(faults))
            return False
        verb = self._submission.verbs.get(self.routes[number].path.removeprefix(WORK))
        if verb is not None:
            try:
                command = Command(verb.build(body, ADMIN), verb.key(ADMIN, "k", body))
            except Problem as problem:
                self._render_problem(problem)
                return False
            self._apply(command, verb.answer, body)
        return True

    def _apply(self, command: Command, answer: Callable[..., Any], body: Any) -> None:
        self._applied += 1
        if self._applied % INPUTS_PER_MACHINE == 0:
            self._machine = StateMachine()
        index = self._machine.index + 1
        entry = Entry(index * 10, 1_767_225_600_000 + index, Epoch(0, 1), (command,))
        assert decode_entry(encode_entry(entry)) == entry
        for outcome in self._machine.apply(index, entry).outcomes:
            assert isinstance(outcome, Done | Rejected)
            if isinstance(outcome, Done):
                strictjson.dump(answer(outcome.value, self._machine, body))

    def _render_problem(self, problem: Problem) -> None:
        assert 400 <= problem.kind.status < 500, problem
        strictjson.dump(document(problem, instance="0", where=NO_LEADER))


def _peer_messages() -> list[bytes]:
    entries = ((1, b"x" * 40), (1, b""))
    samples: list[messages.Message] = [
        messages.RequestVote(3, 7, 2), messages.Vote(3), messages.TimeoutNow(3),
        messages.Append(3, 7, 2, 6, entries, 1),
        messages.Appended(3, 7, True, 9, 0, 1), messages.Chunk(3, 9, 2, 2, 0, False, b"y" * 60),
        messages.ChunkAck(3, 9, 1, True), messages.AskIndex(3, 1), messages.ReadIndex(3, 1, 9),
        messages.PreVote(3, 7, 2),
        messages.AskLogEnd(3), messages.LogEnd(3, 7, 2, 2, 4, ("n1", "n2")),
    ]  # fmt: skip
    frames = [messages.encode(one) for one in samples]
    return [*frames, messages.join(frames)]


def _feed_peer(data: bytes) -> bool:
    try:
        messages.decode_all(data)
    except messages.WireError:
        return False
    return True


REQUEST = {"method": "GET", "target": "/health", "headers": {"Accept": "a"}, "principal": ["admin", "admin", None]}
RELAYED = (
    relay.Frame(1, relay.Kind.OPEN, REQUEST), relay.Frame(1, relay.Kind.HEAD, {"status": 200, "headers": {}}),
    relay.Frame(1, relay.Kind.DATA, b"x" * 20), relay.Frame(1, relay.Kind.END), relay.Frame(1, relay.Kind.CREDIT, 9),
    relay.Frame(1, relay.Kind.RESET, "gone"),
)  # fmt: skip


def _feed_relayed(data: bytes) -> bool:
    try:
        relay.parse(data)
    except relay.BadFrame:
        return False
    return True


GOSSIP = {
    "cluster_id": "c-1", "sender": "n1", "incarnation": 1, "summary": "ab12", "versions": {"n1": [1, 2], "w1": [3, 4]},
    "complete": True, "want": ["n1"], "entries": [{"node_id": "n1", "incarnation": 1, "sequence": 2, "age_s": 0.5}],
}  # fmt: skip
REPORT = {
    "node_id": "w1", "data_id": "d-1", "incarnation": 3, "roles": ["worker"], "addresses": ["127.0.0.1:8780"],
    "version": "1", "resources": {"cpu_percent": 12.5}, "gpus": [{"name": "H100"}], "left": False, "priority": 1,
    "applied_index": 7, "swim": "", "relay": "",
}  # fmt: skip
HEARTBEAT = {**REPORT, "cluster_id": "c-1", "view": "n1/1/7", "heard": [{**REPORT, "age_s": 1.5}]}


def _feed_gossip(data: bytes) -> bool:
    """Parse the input as a gossip message and as a heartbeat."""
    try:
        body = strictjson.parse(data, depth_max=DEPTH_MAX)
    except strictjson.NotStrict:
        return False
    accepted = False
    for parse, refusal in ((gossip.parse, gossip.BadGossip), (membership.parse_heartbeat, membership.BadHeartbeat)):
        if isinstance(body, dict):
            try:
                parse(body)
                accepted = True
            except refusal:
                pass
    return accepted


def targets() -> list[Target]:
    """Return the network targets."""
    bodies = RequestBodyTarget()
    frames, relayed = _peer_messages(), [frame.raw() for frame in RELAYED]

    def of(samples: list[bytes]) -> Callable[[int], Callable[[], bytes]]:
        return lambda seed: Mutator(samples, random.Random(seed)).next

    return [
        Target("bodies", bodies.make_generator, bodies.feed),
        Target("frames", of(frames), _feed_peer),
        Target("relay", of(relayed), _feed_relayed),
        Target("gossip", lambda seed: JsonMutator([GOSSIP, HEARTBEAT], random.Random(seed)).next, _feed_gossip),
    ]

"""Takeovers in the state machine: who takes which item when, and that only the newest run counts."""

from __future__ import annotations

import msgpack
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from ringraft.membership.base import Member, MemberState
from ringraft.membership.machines import Machine
from ringraft.problems.nodes import late_workers
from ringraft.replica.long_poll import WaitingClaims
from ringraft.state import commands as ops
from ringraft.state.model import Applied, Done, Event, Limits
from ringraft.state.queue.decide.takeover import TAKEOVERS_MAX
from ringraft.state.training import races, speeds
from tests.state.support import PROFILE, Queue, code, new_item, restored

HEX, ITEM_MS = "hex8_2p", 60_000


class Loops(Queue):
    def __init__(self, **paces):
        """Each named node has completed self-play that took this many times ``ITEM_MS``."""
        super().__init__(Limits(lease_default_ms=3_600_000, retention_ms=1 << 40))
        for node, times in paces.items():
            self.measure(node, times)

    def measure(self, node, times, **fields):
        self.round(1, **fields)
        self.finish(self.start(node)[0], round(times * ITEM_MS))

    def round(self, count, planner="loop", simulations=50, **fields):
        """The items of a new loop's first step. Its second step never comes."""
        name, step = f"loop-{self.index}", {"work_type": "plan", "config": msgpack.packb({"planner": planner})}
        self.done(ops.Add(new_item(name, **step)))
        [token] = self.done(ops.Claim("planner", ("plan",), 1, None, None))["tokens"]
        fields = {"class_key": HEX, "group": name, **fields}
        configs = [msgpack.packb({"num_games": 20, "simulations": simulations, "seed": at}) for at in range(count)]
        spawn = tuple(new_item(f"{name}.g1.{at}", config=config, **fields) for at, config in enumerate(configs))
        then = new_item(f"{name}.1", not_before_wall_ms=1 << 45, **step)
        return self.done(ops.Complete(name, token, spawn=spawn, then=then))["spawned"]

    def start(self, node, count=1, step_ms=0):
        leases = [(item["work_id"], item["lease"]["token"]) for item in self.claim(node, count, step_ms)]
        for lease in leases:
            self.done(ops.Start(*lease))
        return leases

    def finish(self, lease, step_ms=0):
        return code(self.do(ops.Complete(*lease), step_ms))


def test_only_the_second_run_counts_and_no_attempt_is_used():
    queue = Loops(slow=5, fast=1)
    queue.round(1)
    [first], [second] = queue.start("slow"), queue.start("fast", step_ms=1000)
    assert first[0] == second[0] and first[1] < second[1] and queue.machine.tables.indexes.leases.keys() == {"fast"}
    restored(queue)
    assert queue.done(ops.Renew("slow", (ops.LeaseRef(*first),)))["leases"][0]["code"] == "stale_token"
    assert (queue.finish(first), queue.finish(second), queue.finish(first)) == ("stale_token", "done", "already_final")
    history = queue.machine.tables.item(first[0]).history
    assert [(one.attempt, one.node_id, one.outcome) for one in history] == [
        (1, "slow", "preempted"),
        (1, "fast", "completed"),
    ]


@pytest.mark.parametrize(
    ("holder", "ran", "is_taken"),
    [(5, 3.8, True), (5, 4, False), (1.05, 0, False), (0.5, 0, False), (1, 3.9, False), (1, 4, True),
     (None, 0.7, True), (None, 0.8, False), (None, 1.3, False), (None, 1.4, True)],
)  # fmt: skip
def test_an_item_moves_if_it_would_end_sooner_or_is_overdue(holder, ran, is_taken):
    queue = Loops(other=1) if holder is None else Loops(holder=holder, other=1)
    queue.round(1)
    queue.start("holder")
    later_ms = round(ran * ITEM_MS)
    assert queue.machine.could_take_over(ops.Claim("other", None, 1, None, None), queue.log_ms + later_ms) == is_taken
    assert bool(queue.claim("other", step_ms=later_ms)) == is_taken


@pytest.mark.parametrize(
    ("holder", "ran", "is_taken"), [(2, 5, True), (1.5, 0.3, True), (1.5, 0.5, False), (1, 9, False), (None, 1, True)]
)
@pytest.mark.parametrize("fields", [{"work_type": "evaluation"}, {"simulations": 400}])
def test_an_item_of_unknown_length_moves_from_a_much_slower_holder_or_early(holder, ran, is_taken, fields):
    queue = Loops(other=1) if holder is None else Loops(holder=holder, other=1)
    queue.round(1, **fields)
    queue.start("holder")
    assert bool(queue.claim("other", step_ms=round(ran * ITEM_MS))) == is_taken


def test_times_of_cheaper_games_do_not_make_a_slow_machine_look_fast():
    queue = Loops(slow=3, fast=1)
    for _ in range(8):
        queue.measure("fast", 10, simulations=500)
    queue.round(2, simulations=500)
    assert queue.start("fast") and queue.start("slow") and not queue.claim("slow") and queue.claim("fast")
    tables = queue.machine.tables
    assert [*speeds.times_of(tables, "slow", HEX).values()] == [9_000_000, 90_000_000]


def test_a_late_machine_gets_ever_rarer_trials_until_it_completes_games():
    queue = Loops(fast=1)
    trials = ((0, 0, True), (15, 1, True), (5, 1.4, True), (70, 1, True), (10, 0, False))
    machines = [Machine(Member(name, MemberState.ALIVE, 1, (), (), 0.1, {}), None, 0) for name in ("fast", "New")]
    shown = []
    for pause, ran, is_taken in trials:
        queue.do(ops.Tick(), pause * ITEM_MS)
        queue.round(1)
        [held], taken = queue.start("new"), queue.start("fast", step_ms=round(ran * ITEM_MS))
        assert bool(taken) == is_taken
        assert queue.finish(taken[0] if taken else held, ITEM_MS) == "done"
        shown.append([one.cause.partition(": ")[2] for one in late_workers(queue.machine.tables, machines)])
    assert not queue.machine.tables.paces["new"].late
    assert shown == [[], [], ["New"], ["New"], []]


def test_a_machine_that_has_become_slow_is_waited_for_once():
    queue = Loops(holder=1, other=1)
    for ran_ms in (4 * ITEM_MS, 0):
        queue.round(1)
        queue.start("holder")
        assert queue.finish(queue.start("other", step_ms=ran_ms)[0], ITEM_MS) == "done"


@pytest.mark.parametrize(
    ("trained", "slower", "is_taken"),
    [(("slow", "fast"), 1.4, False), (("slow", "fast"), 1.6, True), (("slow",), 2.9, False), (("slow",), 3.1, True)],
)
def test_a_training_moves_only_from_a_much_slower_machine(trained, slower, is_taken):
    queue = Loops(slow=slower, fast=1)
    for node in trained:
        queue.measure(node, slower if node == "slow" else 1, work_type="training")
    queue.round(1, work_type="training")
    queue.start("slow")
    assert bool(queue.claim("fast")) == is_taken


@pytest.mark.parametrize(("work_types", "is_taken"), [(("training",), False), (("selfplay", "training"), True)])
def test_a_first_training_moves_from_a_new_machine_unless_that_only_trains(work_types, is_taken):
    queue = Loops(player=1)
    queue.done(ops.RegisterNode("new", 1, ("worker",), work_types, b"", (), "0.3.0"))
    queue.round(1, work_type="training")
    assert queue.start("new") and bool(queue.claim("player")) == is_taken


def test_the_second_run_resumes_the_checkpoint_which_the_first_can_no_longer_change():
    queue = Loops(slow=5, fast=1)
    queue.round(1, work_type="training")
    [first] = queue.start("slow")
    queue.done(ops.SaveCheckpoint(*first, serial=1, files=(b"a" * 32,)))
    [second] = queue.start("fast")
    assert code(queue.do(ops.SaveCheckpoint(*first, serial=2, files=(b"b" * 32,)))) == "stale_token"
    assert queue.machine.tables.item(first[0]).checkpoint.kept_files == (b"a" * 32,)
    assert queue.finish(second, 1000) == "done"
    assert speeds.TRAININGS not in speeds.times_of(queue.machine.tables, "fast", HEX)


def test_what_a_users_program_adds_never_moves():
    queue = Loops(slow=5, fast=1)
    queue.round(1, planner="mine")
    assert queue.start("slow") and not queue.claim("fast")


@pytest.mark.parametrize(
    "fields",
    [{"max_attempts": 1}, {"target_node": "slow"}, {"excluded_nodes": ("fast",)}, {"avoided_nodes": ("fast",)}],
)
def test_an_item_that_may_not_run_there_stays(fields):
    queue = Loops(slow=5, fast=1)
    queue.round(1, **fields)
    assert queue.start("slow") and not queue.claim("fast")


def test_workers_of_unknown_speed_share_a_round_that_has_just_begun():
    queue = Loops()
    queue.round(6)
    assert [len(queue.start(node, 16)) for node in ("first", "second", "first", "second")] == [6, 3, 0, 0]
    assert not queue.claim("third", step_ms=races.SHARED_MS)


def test_the_waiting_items_of_a_round_go_first_and_then_those_of_the_slowest_holder():
    queue = Loops(slowest=9, slow=5, fast=1)
    names = queue.round(3)
    queue.start("slow"), queue.start("slowest")
    assert [queue.start("fast")[0][0] for _ in names] == names[::-1]


async def test_the_fastest_waiting_worker_is_woken_for_a_loop_and_the_first_for_other_items():
    queue, waiting = Loops(slow=5, fast=1), WaitingClaims()
    queue.done(ops.Add(new_item("own", work_type="evaluation", class_key=HEX, group="mine")))
    for work_id, expected in (("own", "slow"), (queue.round(1)[0], "fast")):
        with (
            waiting.register(ops.Claim("slow", None, 1, None, None)) as slow,
            waiting.register(ops.Claim("fast", None, 1, None, None)) as fast,
        ):
            event = Event(0, 0, "WORK_ADDED", 0, {"work_id": work_id, "group": "any"})
            waiting.applied(queue.machine, Applied((), (event,)), timers_fired=False)
            assert [one.op.node_id for one in (slow, fast) if one.was_woken] == [expected]


def test_games_per_dollar_count_every_slot():
    queue = Loops()
    queue.done(ops.RegisterNode("m", 1, ("worker",), None, b"", (), "0.3.0", slots=4))
    queue.measure("m", 1)
    assert speeds.games_per_dollar(queue.machine.tables, "m", 500_000)[2] == 4 * 20 * 60 * 2
    assert speeds.games_per_dollar(queue.machine.tables, "m", None) is None


NODES = st.sampled_from(["slow", "fast", "new", "newer"])
STEPS_MS = st.sampled_from([0, 1000, ITEM_MS, 2 * ITEM_MS, 10 * ITEM_MS])


class Takeovers(RuleBasedStateMachine):
    """The model knows each item's grants, and nothing of speeds."""

    def __init__(self):
        super().__init__()
        self.queue = Loops(slow=5, fast=1)
        self.leases, self.holders, self.newest, self.completed, self.moves = [], {}, {}, {}, {}

    @rule(count=st.integers(1, 3), work_type=st.sampled_from(["evaluation", "selfplay", "training"]), node=NODES)
    def plan(self, count, work_type, node):
        self.queue.round(count, work_type=work_type, max_attempts=100)
        self.claim(node, count, True)

    @rule()
    def add_own(self):
        self.queue.done(
            ops.Add(new_item(f"own.{self.queue.index}", work_type="evaluation", class_key=HEX, group="own"))
        )

    @rule(node=NODES, count=st.integers(1, 3), starts=st.booleans())
    def claim(self, node, count, starts):
        op, key = ops.Claim(node, None, count, None, None), f"k{self.queue.index}"
        machine = self.queue.machine
        could = machine.could_claim(op) or machine.could_take_over(op, self.queue.log_ms)
        answer = self.queue.done(op, key=key)
        assert could == bool(answer["claimed"]) and len(answer["claimed"]) <= count
        assert self.queue.done(op, key=key)["tokens"] == answer["tokens"]
        for name, token in zip(answer["claimed"], answer["tokens"], strict=True):
            assert token > self.newest.get(name, 0) and name not in self.completed
            if name in self.holders:
                self.moves[name] = self.moves.get(name, 0) + 1
                assert not name.startswith("own") and self.holders[name] != node and self.moves[name] <= TAKEOVERS_MAX
            self.newest[name], self.holders[name] = token, node
            self.leases.append((name, token))
            if starts:
                self.queue.done(ops.Start(name, token))

    @rule(step_ms=STEPS_MS)
    def wait(self, step_ms):
        for name, node in self.holders.items():
            self.queue.done(ops.Renew(node, (ops.LeaseRef(name, self.newest[name]),)))
        self.queue.do(ops.Tick(), step_ms)

    @precondition(lambda self: self.leases)
    @rule(data=st.data(), verb=st.sampled_from([ops.Complete, ops.Complete, ops.Release]))
    def report(self, data, verb):
        name, token = lease = data.draw(st.sampled_from(self.leases))
        self.leases.remove(lease)
        assert isinstance(self.queue.do(verb(*lease)), Done) == (token == self.newest[name])
        if token == self.newest[name]:
            del self.holders[name]
            self.completed |= {name: token} if verb is ops.Complete else {}

    @rule()
    def restore(self):
        restored(self.queue)

    @invariant()
    def has_the_leases_and_results_of_the_model(self):
        tables = self.queue.machine.tables
        assert {name: node for node, held in tables.indexes.leases.items() for name in held} == self.holders
        done = [(data["work_id"], data["token"]) for kind, data in self.queue.events if kind == "WORK_COMPLETED"]
        assert [one for one in done if one[0] in self.newest] == list(self.completed.items())
        assert all(not tables.item(name).attempt for name in self.newest)


TestTakeovers = Takeovers.TestCase
TestTakeovers.settings = settings(PROFILE, stateful_step_count=30)

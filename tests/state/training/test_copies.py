"""Copies in the state machine: whatever the leader chooses, the first result counts, and counts once."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from ringraft.state import commands as ops
from tests.scheduling.leader import DAY_MS, GAMES, HEX, ITEM_MS, Leader, gpus
from tests.state.support import PROFILE, code, restored


def copy_of(leader, lease, node, lease_ms=None):
    """Claim only a copy, twice with one key."""
    op, key = ops.Claim(node, (), 1, lease_ms, None, copies=(lease,)), f"k{leader.index}"
    tokens = leader.done(op, key=key)["tokens"]
    assert leader.done(op, key=key)["tokens"] == tokens
    for token in tokens:
        leader.done(ops.Start(lease[0], token))
    return (lease[0], tokens[0]) if tokens else None


def twice(checkpoint=False):
    """An item that needs a whole machine runs on ``a``, and its copy on ``b``."""
    leader = Leader()
    leader.register("a")
    leader.register("b")
    leader.start_loop(9, requirements=gpus(2))
    [first] = leader.start("a")
    if checkpoint:
        leader.done(ops.SaveCheckpoint(*first, serial=1, files=(b"a" * 32,)))
    return leader, first, copy_of(leader, first, "b", DAY_MS // 2)


def renews(leader, node, lease):
    return leader.done(ops.Renew(node, (ops.LeaseRef(*lease),)))["leases"][0]["ok"]


@pytest.mark.parametrize(("winner", "loser"), ["ab", "ba"])
def test_the_first_result_counts_and_the_other_run_holds_its_machine_until_it_reports(winner, loser):
    leader, first, copy = twice()
    leases = {"a": first, "b": copy}
    assert leader.item(first[0])["copy_lease"]["node_id"] == leader.machine.item(*copy)["lease"]["node_id"] == "b"
    assert leader.finish(leases[winner], 1) == leader.finish(leases[winner]) == "done"
    assert renews(leader, loser, leases[loser]) and not leader.start(loser)
    assert leader.finish(leases[loser], 2) == "already_final" and leader.start(loser)
    history = [(entry["attempt"], entry["node_id"], entry["outcome"]) for entry in leader.item(first[0])["history"]]
    assert history == [(1, loser, "superseded"), (1, winner, "completed")]
    assert leader.tables.loop_usage["loop-1"].games == GAMES
    assert leader.tables.costs[HEX].cost == (0, 0, 4 * ITEM_MS)


def test_only_its_worker_can_use_a_copys_token():
    leader, _, copy = twice()
    for op in (ops.Complete(*copy, holder="a"), ops.Release(*copy, holder="a"), ops.Start(*copy, holder="a")):
        assert code(leader.do(op)) == "forbidden"
    assert not renews(leader, "a", copy) and code(leader.do(ops.EndCopy(*copy, "a guess"))) == "conflict"


@pytest.mark.parametrize(
    "lose",
    [
        lambda leader: leader.register("b", incarnation=2),
        lambda leader: leader.done(ops.DistrustNode("b")),
        lambda leader: leader.done(ops.Tick(), DAY_MS // 2),
    ],
)
@pytest.mark.parametrize("is_noticed", [False, True])
def test_a_lost_copy_uses_no_attempt_and_never_gets_the_item(lose, is_noticed):
    leader, first, copy = twice()
    lose(leader)
    if is_noticed:
        leader.advance(0)
        assert not leader.tables.copies
    leader.done(ops.Release(*first))
    item = leader.item(first[0])
    assert (item["state"], item["attempt"], leader.finish(copy)) == ("PENDING", 0, "stale_token")


def test_a_distrusted_workers_copy_cannot_complete_the_item():
    leader, first, copy = twice()
    leader.done(ops.DistrustNode("b"))
    assert (leader.finish(copy), leader.finish(first)) == ("wrong_state", "done")


def test_a_copy_saves_checkpoints_once_it_has_taken_the_place_of_the_first_run():
    leader, first, copy = twice(checkpoint=True)
    save = ops.SaveCheckpoint(*copy, serial=1, files=(b"b" * 32,))
    assert code(leader.do(save)) == "stale_token"
    leader.register("a", incarnation=2)
    assert (code(leader.do(save)), leader.finish(first), leader.finish(copy)) == ("done", "stale_token", "done")
    assert not leader.tables.stages, "a run from a checkpoint is not timed"


@pytest.mark.parametrize("is_distrusted", [False, True])
def test_a_copy_ends_with_the_first_run_if_its_checkpoint_was_replaced_or_is_distrusted(is_distrusted):
    leader, first, copy = twice(checkpoint=True)
    if is_distrusted:
        leader.done(ops.DistrustNode("a"))
    else:
        leader.done(ops.SaveCheckpoint(*first, serial=2, files=(b"b" * 32,)), 1)
        leader.done(ops.Release(*first))
    assert leader.finish(copy) == "stale_token"


def test_a_first_run_that_its_copy_has_replaced_cannot_be_reclaimed_but_the_copy_can():
    leader, first, copy = twice()
    for _ in range(4):
        leader.done(ops.Renew("b", (ops.LeaseRef(*copy),)), DAY_MS // 4)
    assert code(leader.do(ops.Reclaim(*first))) == "stale_token"
    leader.done(ops.Tick(), DAY_MS // 2)
    assert leader.item(first[0])["state"] == "PENDING"
    assert [code(leader.do(ops.Reclaim(*lease))) for lease in (first, copy)] == ["stale_token", "done"]
    assert (leader.finish(first), leader.finish(copy)) == ("stale_token", "done")


def test_when_both_runs_are_cut_off_only_the_first_is_reclaimed_and_its_time_counts_once():
    leader, first, copy = twice()
    leader.done(ops.Tick(), DAY_MS)
    assert leader.item(first[0])["state"] == "PENDING"
    assert [code(leader.do(ops.Reclaim(*lease))) for lease in (copy, first)] == ["stale_token", "done"]
    assert (leader.finish(copy, 0), leader.finish(first, 1)) == ("stale_token", "done")
    usage = leader.tables.loop_usage["loop-1"]
    assert (usage.games, sum(usage.busy_ms)) == (GAMES, DAY_MS + ITEM_MS)


NODES = st.sampled_from("abc")


class Copies(RuleBasedStateMachine):
    """The model knows which leases of each item are running, oldest first, and nothing of speeds."""

    def __init__(self):
        super().__init__()
        self.leader = Leader()
        for node in "abc":
            self.leader.register(node, slots=64)
        self.leader.start_loop(999, max_attempts=100, requirements=gpus(0.5))
        self.nodes, self.running, self.beaten, self.completed = {}, {}, set(), []

    def note(self, lease, node):
        self.nodes[lease] = node
        self.running.setdefault(lease[0], []).append(lease)

    @rule(node=NODES, other=NODES)
    def claim(self, node, other):
        for lease in self.leader.start(node):
            self.note(lease, node)
            self.copy(lease, other)

    def copy(self, lease, node):
        copy = copy_of(self.leader, lease, node)
        is_wanted = self.running[lease[0]] == [lease] and self.nodes[lease] != node
        if is_wanted and (retries := self.leader.tables.items[lease[0]].spec.retries) is not None:
            is_wanted = node not in retries.avoided
        assert bool(copy) == is_wanted
        if copy:
            self.note(copy, node)

    @precondition(lambda self: self.nodes)
    @rule(
        data=st.data(), verb=st.sampled_from(["complete", "complete", "fail", "release", "copy", "cancel", "reclaim"])
    )
    def act(self, data, verb):
        lease = data.draw(st.sampled_from(list(self.nodes)))
        running = self.running[lease[0]]
        if verb == "copy":
            self.copy(lease, data.draw(NODES))
            return
        if verb == "reclaim":
            assert (code(self.leader.do(ops.Reclaim(*lease))) == "done") == (running[:1] == [lease])
            return
        if verb == "cancel":
            self.leader.do(ops.Cancel(lease[0]))
            running.clear()
            return
        if verb == "complete":
            if lease in running:
                self.completed.append(lease)
                self.beaten.update(running)
                running.clear()
            assert (self.leader.finish(lease, 0.01) == "done") == (lease in self.completed)
        else:
            self.leader.do(ops.Fail(*lease, "broken", retryable=True) if verb == "fail" else ops.Release(*lease))
            running[:] = [other for other in running if other != lease]
        self.beaten.discard(lease)

    @rule()
    def restore(self):
        restored(self.leader)

    @invariant()
    def has_the_leases_and_results_of_the_model(self):
        tables = self.leader.tables
        own = {(item.spec.id, item.grant.token) for item in tables.items.values() if item.is_leased}
        assert own == {leases[0] for leases in self.running.values() if leases}
        copies = {lease for leases in self.running.values() for lease in leases[1:]}
        assert {(copy.id, copy.grant.token) for copy in tables.copies.values()} == copies | self.beaten
        done = [(data["work_id"], data["token"]) for kind, data in self.leader.events if kind == "WORK_COMPLETED"]
        assert done == self.completed and tables.loop_usage["loop-1"].games == GAMES * len(done)
        assert sum(cost.holdings for cost in tables.costs.values()) == len(own) + len(tables.copies)


TestCopies = Copies.TestCase
TestCopies.settings = settings(PROFILE, stateful_step_count=30)

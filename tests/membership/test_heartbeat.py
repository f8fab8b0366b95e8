"""Heartbeats between voters and workers over an in-memory transport."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ringraft.base.clock import ManualClock, SystemClock
from ringraft.config import load_settings
from ringraft.membership.base import MemberState, Report
from ringraft.membership.heartbeat import Leader, Overloaded, Registered, Unreachable, VoterMembership
from ringraft.membership.pace import HUGE_PACE_S, PACE_S_MAX
from ringraft.membership.table import Timers
from ringraft.membership.wire import BadHeartbeat, heartbeat_body
from ringraft.membership.worker import OVERLOADED_TRIES, WorkerMembership
from tests.waiting import leave_time_async, until

TIMERS = Timers.derive(heartbeat_s=0.01, peer_timeout_s=0.2, startup_grace_s=0.2)
VOTERS = {"n1": "h:1", "n2": "h:2", "n3": "h:3"}


class Net:
    """Delivers heartbeats by address; ``cut`` holds addresses that do not answer."""

    def __init__(self):
        self.nodes = {}
        self.cut = set()
        self.overloaded = set()
        self.leader = Leader("n1", "http://h:1", 4)
        self.sent = []

    async def send(self, address, body, *, timeout_s):
        self.sent.append((body["node_id"], address))
        if address in self.overloaded:
            raise Overloaded(address)
        if address in self.cut or address not in self.nodes:
            raise Unreachable(address)
        return self.nodes[address].heartbeat(body)


class Incarnations:
    def __init__(self):
        self.raised = []

    async def raise_incarnation(self, known):
        self.raised.append(known)
        return known + 1


def report(node_id, address, incarnation=1, roles=("voter",)):
    return Report(node_id, f"d-{node_id}", incarnation, roles, (address,), "0")


def voter(net, node_id, nodes_up=0, **fields):
    membership = VoterMembership(
        nodes_up=lambda: nodes_up,
        own=report(node_id, VOTERS[node_id], **fields),
        cluster_id="c",
        voters=VOTERS,
        timers=TIMERS,
        transport=net,
        clock=SystemClock(),
        leader=lambda: net.leader,
        raise_incarnation=Incarnations().raise_incarnation,
        resources=lambda: {"cpu_percent": 1.0, "gpus": [{"name": "H100"}]},
    )
    net.nodes[VOTERS[node_id]] = membership
    return membership


def worker(net, incarnations=None, learned=None, cluster_id="c", **fields):
    async def learn(cluster_id, founding_id):
        learned.append((cluster_id, founding_id))

    return WorkerMembership(
        own=report("w1", "h:9", roles=("worker",), **fields),
        cluster_id=cluster_id,
        join=("h:2", "h:3"),
        timers=TIMERS,
        transport=net,
        clock=SystemClock(),
        raise_incarnation=(incarnations or Incarnations()).raise_incarnation,
        learn_cluster=learn,
        resources=dict,
    )


@asynccontextmanager
async def running(*memberships):
    for membership in memberships:
        await membership.start()
    try:
        yield
    finally:
        for membership in memberships:
            await membership.stop()


def states(membership):
    return {node_id: member.state for node_id, member in membership.members().items()}


async def test_voters_see_each_other_alive():
    net = Net()
    n1, n2, n3 = (voter(net, node_id) for node_id in VOTERS)
    async with running(n1, n2, n3):
        for each in (n1, n2, n3):
            await until(lambda each=each: set(states(each).values()) == {MemberState.ALIVE})
        assert n1.members()["n2"].resources == {"cpu_percent": 1.0}
        assert n1.members()["n2"].gpus == ({"name": "H100"},)


async def test_a_voter_that_falls_silent_is_dead_and_comes_back():
    net = Net()
    n1, n2 = voter(net, "n1"), voter(net, "n2")
    seen = []

    async def watch():
        async for change in n1.watch():
            if change.member.node_id == "n2":
                seen.append(change.member.state)

    watching = asyncio.create_task(watch())
    async with running(n1):
        await n2.start()
        await until(lambda: states(n1)["n2"] is MemberState.ALIVE)
        net.cut |= {"h:1", "h:2"}
        await until(lambda: MemberState.DEAD in seen)
        net.cut.clear()
        await until(lambda: seen[-1] is MemberState.ALIVE)
        await n2.stop()
        assert seen[-1] is MemberState.ALIVE or seen[-1] is MemberState.LEFT
        await until(lambda: seen[-1] is MemberState.LEFT)
    watching.cancel()
    assert MemberState.SUSPECT in seen


async def test_a_worker_finds_the_leader_and_every_voter_learns_of_the_worker():
    net = Net()
    n1, n2, n3 = (voter(net, node_id) for node_id in VOTERS)
    w1 = worker(net)
    async with running(n1, n2, n3, w1):
        await until(lambda: w1.leader() == Leader("n1", "http://h:1", 4))
        await until(lambda: net.sent[-20:].count(("w1", "h:1")) > 0)
        for each in (n1, n2, n3):
            await until(lambda each=each: "w1" in each.members())
        assert n1.members()["w1"].reachable_via == "direct"
        await until(lambda: set(w1.members()) == {"n1", "n2", "n3", "w1"})
        assert set(states(w1).values()) == {MemberState.ALIVE}


async def test_a_worker_switches_to_another_voter_when_its_voter_fails():
    net = Net()
    n2, n3 = voter(net, "n2"), voter(net, "n3")
    net.leader = Leader(None, None)
    w1 = worker(net)
    async with running(n2, n3, w1):
        await until(lambda: w1.silent_s() is not None)
        (target,) = {address for sender, address in net.sent if sender == "w1"}
        net.cut.add(target)
        survivor = n3 if target == "h:2" else n2
        await until(lambda: "w1" in survivor.members() and survivor.members()["w1"].reachable_via == "direct")


async def test_a_worker_knows_no_leader_once_no_voter_responds():
    net = Net()
    n2 = voter(net, "n2")
    w1 = worker(net)
    async with running(n2, w1):
        await until(lambda: w1.leader().node_id == "n1")
        net.cut.update(VOTERS.values())
        await until(lambda: w1.leader() == Leader(None, None, 4))


async def test_a_worker_learns_its_cluster_once_and_is_refused_by_another():
    net = Net()
    n2 = voter(net, "n2")
    learned = []
    w1 = worker(net, learned=learned, cluster_id=None)
    async with running(n2, w1):
        await until(lambda: learned)
        await leave_time_async(0.05, for_="further heartbeats")
        assert learned == [("c", None)]
    stranger = worker(net, cluster_id="other")
    async with running(n2, stranger):
        await leave_time_async(0.05, for_="further heartbeats")
        assert stranger.leader() == Leader(None, None)


async def test_a_worker_rejects_a_cluster_with_the_same_id_but_another_bootstrap_id():
    net = Net()
    n2 = voter(net, "n2")
    learned = []
    founding = {"founding_id": None}
    heard, n2.heartbeat = n2.heartbeat, lambda body: heard(body) | founding
    w1 = worker(net, learned=learned)
    async with running(n2, w1):
        await until(lambda: w1.leader().node_id == "n1")
        assert learned == [], "the cluster has no bootstrap id yet"
        founding["founding_id"] = "f1"
        await until(lambda: learned == [("c", "f1")])
        founding["founding_id"] = "f2"
        await until(lambda: "with bootstrap id f2" in w1.explain_no_leader())
        await until(lambda: w1.leader().node_id is None)
        founding["founding_id"] = "f1"
        await until(lambda: w1.leader().node_id == "n1")
        assert learned == [("c", "f1")]


async def test_a_wiped_worker_takes_a_higher_incarnation():
    net = Net()
    n2 = voter(net, "n2")
    old = worker(net, incarnation=7)
    async with running(n2):
        await old.start()
        await until(lambda: "w1" in n2.members())
        await old.stop()
        assert states(n2)["w1"] is MemberState.LEFT
        incarnations = Incarnations()
        new = worker(net, incarnations=incarnations)
        new._own = Report("w1", "another directory", 1, ("worker",), ("h:9",), "0")
        async with running(new):
            await until(lambda: states(n2)["w1"] is MemberState.ALIVE)
            assert incarnations.raised == [7]
            assert n2.members()["w1"].incarnation == 8


async def test_forwarded_reports_are_accepted_only_from_voters():
    net = Net()
    n2, w1 = voter(net, "n2"), worker(net)
    await w1.stop()
    own = {
        "cluster_id": "c", "data_id": "d", "incarnation": 1, "roles": [], "addresses": [],
        "version": "0", "resources": {}, "gpus": [], "left": False, "view": None,
    }  # fmt: skip
    ghost = {**own, "node_id": "ghost", "age_s": 0}
    n2.heartbeat({**own, "node_id": "w2", "heard": [ghost]})
    assert "ghost" not in n2.members()
    n2.heartbeat({**own, "node_id": "n3", "heard": [ghost]})
    assert "ghost" in n2.members()


async def test_the_view_is_sent_only_when_it_changed():
    net = Net()
    n2 = voter(net, "n2")
    body = {
        "cluster_id": "c", "node_id": "w1", "data_id": "d", "incarnation": 1, "roles": [], "addresses": [],
        "version": "0", "resources": {}, "gpus": [], "left": False, "view": "", "heard": [],
    }  # fmt: skip
    first = n2.heartbeat(body)
    assert {member["node_id"] for member in first["members"]} == {"n1", "n2", "n3", "w1"}
    assert n2.heartbeat({**body, "view": first["view"]})["members"] is None


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ({"node_id": 5}, "node_id"),
        ({"incarnation": -1}, "incarnation"),
        ({"incarnation": True}, "incarnation"),
        ({"roles": "voter"}, "roles"),
        ({"addresses": ["x" * 1000]}, "addresses"),
        ({"resources": []}, "resources"),
        ({"heard": [3]}, "heard"),
        ({"heard": [{}]}, "node_id"),
        ({"cluster_id": 7}, "cluster_id"),
    ],
)
async def test_a_malformed_heartbeat_is_refused_by_field(fault, expected):
    n2 = voter(Net(), "n2")
    body = {
        "cluster_id": "c", "node_id": "w1", "data_id": "d", "incarnation": 1, "roles": [], "addresses": [],
        "version": "0", "resources": {}, "gpus": [], "left": False, "view": None, "heard": [],
    }  # fmt: skip
    with pytest.raises(BadHeartbeat, match=expected):
        n2.heartbeat({**body, **fault})


async def test_a_worker_refuses_heartbeats():
    answer = worker(Net()).heartbeat({})
    assert (answer["accepted"], answer["reason"]) == (False, "not_a_voter")


async def test_heartbeat_targets_follow_changes_of_the_voters():
    net = Net()
    membership = voter(net, "n1")
    await membership.start()
    try:
        await until(lambda: {to for _, to in net.sent} == {"h:2", "h:3"})
        membership.follow({"n1": "h:1", "n3": "elsewhere:3", "n4": "h:4"})
        net.sent.clear()
        await until(lambda: {to for _, to in net.sent} == {"elsewhere:3", "h:4"})
        await leave_time_async(0.05, for_="further heartbeats")
        assert "h:2" not in {to for _, to in net.sent}
        assert set(membership.members()) == {"n1", "n3", "n4"}
    finally:
        await membership.stop()


def test_a_restarted_voter_waits_for_the_worker_that_holds_leases():
    clock = ManualClock()
    n1 = VoterMembership(
        own=report("n1", "h:1"),
        cluster_id="c",
        voters=VOTERS,
        timers=TIMERS,
        transport=Net(),
        clock=clock,
        leader=lambda: Leader("n1", "http://h:1"),
        raise_incarnation=Incarnations().raise_incarnation,
        resources=dict,
        registered=lambda node_id: Registered(3, has_leases=True),
    )

    def reason(node_id, incarnation, data_id):
        own = Report(node_id, data_id, incarnation, ("worker",), ("h:9",), "0")
        return n1.heartbeat(heartbeat_body("c", own, "", ()))["reason"]

    assert reason("w1", 4, "clone") == "starting"
    assert reason("w1", 3, "original") is None
    assert reason("w1", 4, "clone") == "node_id_in_use"
    clock.advance_ms(TIMERS.suspect_s * 1100)
    assert reason("w2", 1, "replacement") == "stale_incarnation"
    assert reason("w2", 4, "replacement") is None


def beat_of(node_id, view=""):
    return heartbeat_body("c", report(node_id, "h:8", roles=("worker",)), view, ())


async def test_in_a_large_cluster_a_worker_reports_rarely_and_asks_for_other_workers_only_to_show_them():
    net = Net()
    n1, n2, n3 = (voter(net, node_id, nodes_up=1000) for node_id in VOTERS)
    w1 = worker(net)
    async with running(n1, n2, n3, w1):
        n1.heartbeat(beat_of("w2"))
        await until(w1.admitted.is_set)
        await until(lambda: net.sent.count(("n2", "h:1")) > 50)
        assert net.sent.count(("w1", "h:1")) == 1
        assert states(n1)["w1"] is states(n2)["w1"] is MemberState.ALIVE
        assert w1.leader().node_id == "n1"
        assert set(await w1.all_members()) == {*VOTERS, "w1", "w2"}
        assert set(w1.members()) == {*VOTERS, "w1"}
        w1.announce_relay("n2")
        await until(lambda: n1.members()["w1"].relay == "n2")


@pytest.mark.parametrize(("nodes", "pace_s"), [(19, 0), (50, 5), (300, 30), (2047, 30), (2048, 60), (8192, 60)])
async def test_a_voter_tells_workers_the_pace_for_the_size_of_the_cluster(nodes, pace_s):
    n1 = voter(Net(), "n1", nodes_up=nodes)
    async with running(n1):
        assert n1.heartbeat(beat_of("w1"))["pace_s"] == pace_s


def test_a_voter_that_expects_the_shorter_pace_suspects_no_worker_of_a_huge_cluster():
    defaults = load_settings({}, env={}).membership
    timers = Timers.derive(heartbeat_s=defaults.heartbeat_s, peer_timeout_s=defaults.peer_timeout_s, startup_grace_s=0)
    assert timers.stretched(PACE_S_MAX).suspect_s > HUGE_PACE_S


async def test_a_worker_of_an_earlier_release_gets_all_members_of_a_large_cluster():
    n1 = voter(Net(), "n1", nodes_up=1000)
    async with running(n1):
        n1.heartbeat(beat_of("w2"))
        answer = n1.heartbeat(beat_of("old"))
        assert {one["node_id"] for one in answer["members"]} == {*VOTERS, "w2", "old"}
        assert n1.heartbeat(beat_of("old", answer["view"]))["members"] is None


async def test_a_restarted_voter_is_told_of_all_workers_before_their_next_heartbeats():
    net = Net()
    n1, n2 = voter(net, "n1", nodes_up=1000), voter(net, "n2", nodes_up=1000)
    async with running(n1):
        for number in range(600):
            n1.heartbeat(beat_of(f"w{number}", None))
        await until(lambda: len(n2.members()) == 603)
        again = voter(net, "n2", nodes_up=1000, incarnation=2)
        await until(lambda: len(again.members()) == 603)


async def test_a_worker_tries_an_overloaded_leader_again_before_it_moves_on():
    net = Net()
    for node_id in VOTERS:
        voter(net, node_id)
    async with running(worker(net)):
        await until(lambda: net.sent.count(("w1", "h:1")) > 2)
        net.overloaded.add("h:1")
        net.sent.clear()
        await until(lambda: len(set(net.sent)) > 1)
    assert net.sent[: OVERLOADED_TRIES + 1] == [("w1", "h:1")] * (OVERLOADED_TRIES + 1)

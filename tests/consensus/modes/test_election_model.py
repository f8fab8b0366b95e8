"""Lease elections under random faults, checked against a model that records which node held which epoch."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.consensus.core.safety import quorum_size
from ringraft.consensus.modes.candidate import Times
from ringraft.consensus.modes.lease_voter import GrantReason, LeaseVoter, LogView
from ringraft.consensus.modes.messages import Ask, Granted, Refused
from ringraft.consensus.storage.lease_grant import StoredGrant
from tests.breadth import examples
from tests.consensus.modes.kit import START_US, World

TIMES = Times(lease_ms=2_000, renew_ms=400, election_ms=200, settle_ms=300, drift_max=0.05)


class Model:
    """Checks the invariants of the lease, using only the voters' grants and the leases that nodes believe they hold."""

    def __init__(self, world: World, *, within_bound: bool) -> None:
        self.world = world
        self.within_bound = within_bound
        self.holder_of: dict[int, str] = {}
        self.now: dict[str, int] = {}
        self.seen = 0
        self.newest: dict[str, int] = {}
        self.takeovers = 0
        world.watchers.append(self.check)

    def check(self) -> None:
        holding = self.world.holders()
        for name, epoch in holding.items():
            assert self.holder_of.setdefault(epoch, name) == name, f"{name} and another held epoch {epoch}"
            if self.now.get(name) != epoch:
                self._check_takeover(name, epoch, holding)
        self.now = holding
        for _, voter, _, epoch, reason in self.world.granted[self.seen :]:
            assert epoch >= self.newest.get(voter, 0), f"{voter} went back to epoch {epoch}"
            assert epoch > self.newest.get(voter, 0) or reason is GrantReason.HOLDER, f"{voter} granted {epoch} twice"
            self.newest[voter] = epoch
        self.seen = len(self.world.granted)

    def _check_takeover(self, name: str, epoch: int, holding: dict[str, int]) -> None:
        """Check a new holder: a majority granted its epoch, and no other node's valid lease was taken as expired."""
        self.takeovers += 1
        voters = list(self.world.machines)
        grants = {
            voter for _, voter, candidate, granted, _ in self.world.granted if (candidate, granted) == (name, epoch)
        }
        assert len(grants) >= quorum_size(voters), f"{name} holds epoch {epoch} by {grants}"
        for other in holding:
            if self.within_bound and other != name and self.now.get(other) == holding[other]:
                # A response may be late, so the other node may be the one that has overruled this one.
                overruled = [voter for voter in grants if self._overruled(voter) & {other, name}]
                assert overruled, f"{name} got epoch {epoch} from {grants} by expiry while {other} still held a lease"

    def _overruled(self, voter: str) -> set[str]:
        """The holders whose grants this voter ended early, for a higher rank or because Raft had another leader."""
        overruled: set[str] = set()
        holder = ""
        for _, at, candidate, _, reason in self.world.granted:
            if at == voter:
                if reason in (GrantReason.HIGHER, GrantReason.DEPOSED):
                    overruled.add(holder)
                overruled.discard(candidate)
                holder = candidate
        return overruled


def inject_fault(world: World, rng: random.Random) -> None:
    """Inject one random fault, or repair one."""
    names = list(world.machines)
    name = rng.choice(names)
    machine = world.machines[name]
    match rng.randrange(9):
        case 0 | 1:
            # Harsher than Raft allows: any node may see any node as the Raft leader.
            world.set_raft_leader(rng.choice([*names, None]), rng.sample(names, rng.randint(1, len(names))))
        case 2:
            world.set_raft_leader(rng.choice(names))
        case 3 if machine.core is not None:
            world.kill(name)
        case 4:
            for other in names:
                if world.machines[other].core is None:
                    world.machines[other].start()
        case 5:
            world.cut = {frozenset((a, b)) for a in names for b in names if a < b and rng.random() < 0.4}
        case 6:
            world.cut.clear()
        case 7:
            machine.is_eligible = not machine.is_eligible
        case _:
            world.loss, world.duplication = rng.choice([0.0, 0.2, 0.5]), rng.choice([0.0, 0.3])


def run_with_faults(seed: int, voters: int, drift: float, *, is_raft_leader_hidden: bool = False) -> Model:
    rng = random.Random(seed)
    names = [f"n{number}" for number in range(1, voters + 1)]
    world = World(
        {name: rng.choice([0, 0, 5]) for name in names},
        times=TIMES,
        rates=[1 + rng.choice([-drift, drift, rng.uniform(-drift, drift)]) for _ in names],
        seed=seed,
    )
    world.is_raft_leader_hidden = is_raft_leader_hidden
    model = Model(world, within_bound=drift <= TIMES.drift_max)
    world.latency_us = lambda: rng.choice([200, 1_000, rng.randrange(1, 300_000)])
    world.persist_takes_us = lambda: rng.choice([0, 500, rng.randrange(1, 50_000)])
    for machine in world.machines.values():
        machine.start()
    for _ in range(25):
        inject_fault(world, rng)
        world.run(rng.choice([0.01, 0.1, 0.5, 1.5]))
    return model


@given(
    seed=st.integers(0, 2**32),
    voters=st.sampled_from([1, 3, 4, 5]),
    drift=st.sampled_from([0.0, 0.02, 0.05]),
    mute=st.booleans(),
)
@settings(max_examples=examples(50), deadline=None)
def test_each_epoch_has_one_holder_and_no_valid_lease_is_taken_as_expired(
    seed: int, voters: int, drift: float, mute: bool
) -> None:
    run_with_faults(seed, voters, drift, is_raft_leader_hidden=mute)


@given(seed=st.integers(0, 2**32), voters=st.sampled_from([3, 5]), drift=st.sampled_from([0.2, 0.5]))
@settings(max_examples=examples(20), deadline=None)
def test_beyond_the_drift_bound_epochs_still_have_one_holder_each(seed: int, voters: int, drift: float) -> None:
    run_with_faults(seed, voters, drift)


def test_random_faults_cause_leader_changes() -> None:
    assert sum(run_with_faults(seed, 3, 0.05).takeovers for seed in range(5)) > 10


@given(
    st.lists(
        st.tuples(
            st.integers(0, 1500), st.sampled_from("abc"), st.integers(0, 2), st.sampled_from([None, "a", "b", "c"])
        ),
        max_size=30,
    )
)
def test_voter_agrees_with_a_naive_model(steps: list[tuple[int, str, int, str | None]]) -> None:
    """Compare the voter with a naive model of the rules for granting."""
    voter = LeaseVoter(StoredGrant(), now_ms=0, takeover_ms=200, lease_ms=1000)
    holder, priority, until_ms, granted_ms, has_led, last = "", 0, 0, 0, False, 0
    now_ms = 0
    for number, (wait_ms, candidate, ask_priority, leader_id) in enumerate(steps, 1):
        now_ms += wait_ms
        has_led = has_led or (leader_id is not None and leader_id == holder)
        is_deposed = leader_id not in (None, holder) and (has_led or now_ms - granted_ms >= 200)
        may = (
            not holder
            or now_ms >= until_ms
            or (ask_priority, candidate) > (priority, holder)
            or candidate == holder
            or is_deposed
        )
        view = LogView(("a", "b", "c"), frozenset("abc"), leader_id, True, True, 0)
        answer = voter.asked(now_ms, view, candidate, Ask(number, ask_priority, 0, 1000, 0)).message
        if may:
            if candidate != holder:
                granted_ms, has_led = now_ms, leader_id == candidate
            last += 1
            holder, priority, until_ms = candidate, ask_priority, now_ms + 1000
            assert answer == Granted(number, last)
        else:
            assert answer == Refused(number, holder, last, until_ms - now_ms)


def test_lease_moves_within_half_a_second_of_a_raft_failover() -> None:
    for seed in range(20):
        world = World({"n1": 0, "n2": 0, "n3": 0}, seed=seed)
        for machine in world.machines.values():
            machine.start()
        world.set_raft_leader("n3")
        world.run(3 + seed / 10)
        world.kill("n3")
        world.run(0.3)
        world.set_raft_leader("n1")
        world.run(0.45)
        assert world.holders() == {"n2": 2}, world.lines
        assert world.begun == 2
        assert world.now_us - START_US < 10_000_000, "the dead holder's lease has not expired yet"


@pytest.mark.parametrize("first", ["n1", "n2", "n3"])
def test_failover_is_as_quick_when_the_holder_dies_just_after_it_won(first: str) -> None:
    """The other nodes yielded to the holder or lost the lease to it, and their backoff has not run out."""
    for lived_ms in range(50, 2000, 150):
        world = World({"n1": 0, "n2": 0, "n3": 0}, times=Times(settle_ms=100))
        for machine in world.machines.values():
            machine.start()
        world.set_raft_leader(first)
        for _ in range(3):
            if world.machines["n3"].core is None:
                world.machines["n3"].start()
            while world.holders() != {"n3": world.begun}:
                world.run(0.01)
                assert world.now_us - START_US < 20_000_000, world.lines
            world.run(lived_ms / 1000)
            world.kill("n3")
            world.set_raft_leader(None)
            world.set_raft_leader("n1")
            world.run(0.05)
            assert world.holders() == {"n2": world.begun}, (lived_ms, world.lines)


def holders_at_takeover(drift: float) -> list[str]:
    """Partition a holder with a slow clock from voters with fast clocks. Returns the holders at the takeover."""
    rates = {"n1": 1 + drift, "n2": 1 + drift, "n3": 1 - drift}
    world = World(dict.fromkeys(rates, 0), times=TIMES, rates=rates.values())
    world.is_raft_leader_hidden, world.transfers_leadership = True, False
    for machine in world.machines.values():
        machine.start()
    world.run(3.0)
    assert list(world.holders()) == ["n3"]
    world.cut = {frozenset(("n1", "n3")), frozenset(("n2", "n3"))}
    holders: list[str] = []
    world.watchers.append(lambda: holders.extend(world.holders()) if "n2" in world.holders() and not holders else None)
    world.run(3.0)
    assert {reason for _, _, to, epoch, reason in world.granted if to == "n2" and epoch > 1} >= {GrantReason.EXPIRED}
    return holders


def test_holder_stops_before_its_grants_expire_within_the_drift_limit() -> None:
    assert holders_at_takeover(0.0) == ["n2"]
    assert holders_at_takeover(TIMES.drift_max) == ["n2"]
    assert holders_at_takeover(0.2) == ["n2", "n3"], "beyond the drift limit leases overlap, and only epochs order them"

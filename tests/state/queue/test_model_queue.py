"""The state machine agrees with the reference model: any sequence of entries gives the same outcomes and items.

There are few ids, nodes, keys and times, so that stale tokens, repeats, expiries and collisions are common.
``HYPOTHESIS_PROFILE=long`` runs more examples.
"""

from __future__ import annotations

import dataclasses
import hashlib
import os
from collections import Counter
from datetime import UTC, datetime
from typing import Any

import msgpack
import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.machine import StateMachine
from ringraft.state.model import (
    EVENTS_PER_ENTRY,
    Applied,
    Command,
    Done,
    Entry,
    Epoch,
    Key,
    Limits,
    NewItem,
    Outcome,
    Rejected,
    WorkState,
)
from ringraft.state.queue.decide import failing_workers, restarts
from ringraft.state.queue.scheduling import suspension
from ringraft.state.records import CampaignOrder, Reservation, VoterRecord
from ringraft.state.waiting.explain import pending_by_reason
from tests.breadth import examples
from tests.state.newest import newest
from tests.state.reference_model import Item, NaiveQueue, queue_of

settings.register_profile(
    "queue-ci",
    max_examples=examples(300),
    stateful_step_count=50,
    derandomize=True,
    deadline=None,
    phases=[Phase.explicit, Phase.reuse, Phase.generate, Phase.shrink],
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
)
settings.register_profile(
    "queue-long", settings.get_profile("queue-ci"), max_examples=3000, stateful_step_count=80, derandomize=False
)
PROFILE = settings.get_profile("queue-" + os.environ.get("HYPOTHESIS_PROFILE", "ci"))

WALL_START_MS = 1_800_000_000_000

NODES = ["n1", "n2", "n3"]
CAPABILITIES = [
    msgpack.packb({}),
    msgpack.packb({"cpus": 4, "gpus": [], "labels": {"zone": "a"}, "memory_gb": 8}),
    msgpack.packb({"cpus": 16, "gpus": [{"name": "NVIDIA GeForce RTX 5090", "vram_gb": 32}], "memory_gb": 64}),
    msgpack.packb({"cpus": 9, "gpus": [{"name": "RTX 5090", "vram_gb": 32}] * 2, "memory_gb": 64}),
    msgpack.packb({"gpus": [{"name": "NVIDIA A100-SXM4-80GB", "vram_gb": 80}] * 2}),
]
REQUIREMENTS = [
    msgpack.packb({"cpus": 8}),
    msgpack.packb({"gpu": {"names": ["RTX_5090"]}}),
    msgpack.packb({"gpu": {"count": 1, "min_vram_gb": 40}}),
    msgpack.packb({"labels": {"zone": "a"}}),
    msgpack.packb({"gpu": {"count": 0.4}}),
    msgpack.packb({"gpu": {"count": 0.6}}),
    msgpack.packb({"gpu": {"count": 0.25, "names": ["A100"]}}),
]

submitters = st.sampled_from(["", "", "a", "b"])

REASON_ORDER = [
    "Deactivated", "WorkerDown", "QueuePaused", "NotBefore", "DependencyWait", "DependencyFailed", "Unsatisfiable",
    "NoMatchingWorker", "WorkersUnhealthy", "WorkersBusy", "QuotaExceeded", "FairShare", "GangWait", "LowerPriority",
    "RetryBackoff", "Ready",
]  # fmt: skip
"""The order of the reasons in /work/why. Ready is never combined with another reason."""


def mostly(usual: Any, *others: Any) -> st.SearchStrategy[Any]:
    return st.sampled_from([usual] * 4 + list(others))


few = st.integers(0, 5)
work_ids = st.sampled_from(["a", "b", "c", "d", "E", "e"])
groups = st.sampled_from(["g1", "g2"])
weights = st.sampled_from([None, 1, 5, 10, 100])
priorities = st.sampled_from([0, 10, 50, 90, 90, 100, 101, -1])
work_types = st.sampled_from(["selfplay", "training"])
node_ids = st.sampled_from(NODES)
steps_ms = st.sampled_from([0, 0, 0, 1, 500, 1000, 2500, 5000, 9000, 25_000])
is_held_back = st.sampled_from([False, False, False, True])
voter_ids = st.sampled_from(["v1", "v2", "V2", "v3"])
data_ids = st.sampled_from(["d1", "d2"])
founders = st.lists(
    st.builds(VoterRecord, voter_ids, st.just("a:1"), st.just("") | data_ids, st.just(1), st.just(True)),
    min_size=1, max_size=3, unique_by=lambda founder: founder.node_id.lower(),
).map(tuple)  # fmt: skip
keys = st.sampled_from([None, None, None, ("p", "k1"), ("p", "k2"), ("q", "k1")])
policies = st.sampled_from(["cancel", "run", "wait"])
holders = st.sampled_from([None, None, "same", "n1"])
token_shifts = st.sampled_from([0, 0, 0, 0, 0, 0, -1, 1])
limits = st.builds(
    Limits,
    items_max=st.sampled_from([2_000_000, 2_000_000, 10]),
    node_leases_max=st.sampled_from([4096, 4096, 2]),
    retention_ms=st.just(20_000),
    campaign_failures_max=st.sampled_from([20, 2]),
    key_grace_ms=st.just(8_000),
    lease_default_ms=st.just(6_000),
    backoff_base_ms=st.just(1_000),
    backoff_cap_ms=st.just(3_000),
    locks_max=st.sampled_from([10_000, 2]),
    preempt_margin=st.sampled_from([0, 20, 40]),
)


campaign_ids = st.sampled_from(["k1", "k2"])
targets = st.sampled_from([None, 1, 5, 9])
campaign_orders = st.builds(
    CampaignOrder,
    work_type=mostly("selfplay", "training"),
    config=st.just(msgpack.packb({})),
    class_key=mostly("", "hex8_2p"),
    priority=mostly(50, 90, 10),
    share=st.sampled_from([10, 30]),
    max_attempts=st.sampled_from([1, 2]),
    timeout_ms=mostly(None, 3_333),
    requirements=mostly(b"", *REQUIREMENTS),
    target=targets,
    item_units=st.sampled_from([1, 2]),
)

lock_names = st.sampled_from(["l1", "l2", "l3"])
lock_holders = st.sampled_from(["h1", "h2"])
lease_ids = st.sampled_from([None, None, "i1", "i2"])
ttls_ms = st.sampled_from([3_000, 3_000, 7_000, 20])


plain_items = st.builds(
    NewItem,
    work_type=mostly("selfplay", "training"),
    config=st.just(msgpack.packb({})),
    work_id=mostly(None, "a", "b", "c", "d", "E", "e"),
    priority=mostly(50, 90, 10),
    max_attempts=st.sampled_from([1, 2, 3]),
    timeout_ms=mostly(None, 3_333, 3_333),
    unique_key=mostly(None, "u1", "u2"),
    group=mostly(None, "g1", "g2"),
    class_key=mostly("", "hex8_2p"),
)
odd_items = st.builds(
    NewItem,
    work_type=st.sampled_from(["selfplay", "training"]),
    config=st.sampled_from([msgpack.packb({}), msgpack.packb({"games": 1})]),
    work_id=st.none() | work_ids,
    max_attempts=st.sampled_from([1, 2]),
    timeout_ms=mostly(None, 3_333),
    depends_on=st.just(()) | st.lists(work_ids, max_size=2, unique_by=str.lower).map(tuple),
    on_dependency_failure=policies,
    not_before_wall_ms=mostly(None, WALL_START_MS + 4_000, WALL_START_MS + 30_000),
    requirements=mostly(b"", *REQUIREMENTS),
    target_node=mostly(None, "n1"),
    excluded_nodes=mostly((), ("n1",), ("n1", "n2")),
    unique_key=mostly(None, "u1", "u2"),
    group=st.none() | groups,
    class_key=st.sampled_from(["", "hex8_2p"]),
    strict=mostly(False, True),
)
gangs_of_one = plain_items.map(lambda new: dataclasses.replace(new, gang_size=1, gang_timeout_ms=1_000))
"""Gangs of size 1, which a single claim with a pick gets. ``test_gangs.py`` covers larger gangs."""
new_items = plain_items | plain_items | plain_items | odd_items | gangs_of_one


def shown(expected: Any, seen: Any) -> Any:
    """The part of ``seen`` that the model's ``expected`` value covers."""
    if isinstance(expected, dict) and isinstance(seen, dict):
        return {name: shown(value, seen[name]) if name in seen else "missing" for name, value in expected.items()}
    if isinstance(expected, list) and isinstance(seen, list) and len(expected) == len(seen):
        return [shown(e, s) for e, s in zip(expected, seen, strict=True)]
    return seen


def assert_same_outcome(op: Any, expected: Outcome, seen: Outcome) -> None:
    if isinstance(expected, Rejected) or isinstance(seen, Rejected):
        assert type(expected) is type(seen), f"{op}: model {expected}, machine {seen}"
        assert isinstance(expected, Rejected) and isinstance(seen, Rejected)
        assert seen.code in {expected.code, *(code for code, _ in expected.errors)}, (
            f"{op}: model {expected}, machine {seen}"
        )
        assert shown(expected.members, seen.members) == expected.members, f"{op}: model {expected}, machine {seen}"
        if expected.errors:
            assert_same_faults(expected, seen)
    else:
        assert shown(expected.value, seen.value) == expected.value, f"{op}: model {expected}, machine {seen}"


def assert_same_faults(expected: Rejected, seen: Rejected) -> None:
    """Both must name the same invalid fields. The machine may also name items that lie between two cycles."""
    missing = {pointer for _, pointer in expected.errors} - {pointer for pointer, _ in seen.errors}
    excess = {pointer for pointer, _ in seen.errors} - {pointer for _, pointer in expected.errors}
    if any(code == "dependency_cycle" for code, _ in expected.errors):
        excess = {pointer for pointer in excess if not pointer.endswith("/depends_on")}
    assert not missing and not excess, f"model {expected}, machine {seen}"


def at(wall_ms: int | None) -> str | None:
    if wall_ms is None:
        return None
    return datetime.fromtimestamp(wall_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S") + f".{wall_ms % 1000:03d}Z"


def item_view(item: Item) -> dict[str, Any]:
    """The item as the API shows it, limited to the fields that the contract fixes."""
    grant = item.grant
    lease = None
    if item.is_leased and grant is not None:
        lease = {"node_id": grant.node_id, "token": grant.token, "expires_at": at(grant.expires_wall_ms)}
        lease |= {} if grant.shared_gpu is None else {"shared_gpu": grant.shared_gpu}
    view = {
        name: getattr(item.new, name)
        for name in (
            "work_type",
            "max_attempts",
            "on_dependency_failure",
            "target_node",
            "unique_key",
            "group",
        )
    }
    history = [{**entry, "at": at(entry["at_wall_ms"])} for entry in item.history]
    for entry in history:
        del entry["at_wall_ms"]
    view |= {
        "work_id": item.work_id,
        "priority": item.priority,
        "state": item.state,
        "attempt": item.attempt,
        "config": msgpack.unpackb(item.new.config),
        "timeout_s": item.new.timeout_ms and item.new.timeout_ms / 1000,
        "excluded_nodes": list(item.new.excluded_nodes),
        "parent": item.parent,
        "created_at": at(item.created_wall_ms),
        "finished_at": at(item.finished_wall_ms),
        "lease": lease,
        "history": history,
        "result": item.result and msgpack.unpackb(item.result),
    }
    if item.state is WorkState.RUNNING:
        view["started_at"] = at(item.started_wall_ms)
        view["progress"] = item.progress and msgpack.unpackb(item.progress)
    if item.state is WorkState.FAILED and item.history[-1]["outcome"] == "failed":
        view["error"] = item.error
    return view


def replay(entries: list[tuple[int, Entry, Applied]], machine: StateMachine) -> StateMachine:
    for index, entry, applied in entries:
        assert machine.apply(index, entry) == applied, f"entry {index} has another outcome when it is replayed"
    return machine


class QueueBesideModel(RuleBasedStateMachine):
    """Applies each entry to both. Commands that are held back go into the next entry."""

    def __init__(self) -> None:
        super().__init__()
        self.machine = newest()
        self.model = NaiveQueue()
        self.entries: list[tuple[int, Entry, Applied]] = []
        self.held_back: list[Command] = []
        self.cut: list[tuple[str, int, str]] = []
        self.grants: list[tuple[str, int, str]] = []
        self.lock_grants: list[tuple[str, int, str]] = []
        self.completions: dict[str, int] = {}
        self.epoch = Epoch(1, 1)
        self.log_ms = 0
        self.wall_ms = WALL_START_MS
        self.index = 0
        self.frozen: tuple[Any, str, int] | None = None

    # -- plumbing ----------------------------------------------------------------------------------------------

    def send(self, op: Any, key: tuple[str, str] | None = None, held_back: bool = False, step_ms: int = 0) -> None:
        stored = Key(key[0], key[1], hashlib.sha256(repr(op).encode()).digest()) if key else None
        self.held_back.append(Command(op, stored))
        if not held_back or len(self.held_back) > 5:
            self.flush(step_ms)

    def flush(self, step_ms: int = 0, epoch: Epoch | None = None) -> None:
        self.log_ms += step_ms
        self.wall_ms += step_ms
        self.index += 1
        entry = Entry(self.log_ms, self.wall_ms, epoch or self.epoch, tuple(self.held_back))
        self.held_back = []
        applied = self.machine.apply(self.index, entry)
        self.entries.append((self.index, entry, applied))
        expected = self.model.apply(self.index, entry, applied.outcomes)
        self.learn_backoffs()
        for command, e, s in zip(entry.commands, expected, applied.outcomes, strict=True):
            assert_same_outcome(command.op, e, s)
        self.check_events(applied)
        self.note_grants(entry, applied)

    def learn_backoffs(self) -> None:
        for item in self.model.items.values():
            if item.state is WorkState.PENDING and item.backoff_until_log_ms is None:
                view = self.machine.item(item.work_id)
                assert view is not None
                not_before = datetime.fromisoformat(view["not_before"])
                self.model.learn_backoff(item, round(not_before.timestamp() * 1000) - self.wall_ms)

    def note_grants(self, entry: Entry, applied: Applied) -> None:
        for command, outcome in zip(entry.commands, applied.outcomes, strict=True):
            if isinstance(command.op, ops.Claim) and isinstance(outcome, Done):
                for work_id in outcome.value["claimed"]:
                    grant = self.model.items[work_id.lower()].grant
                    assert grant is not None
                    known = (work_id, grant.token, grant.node_id)
                    if known not in self.grants:
                        self.grants.append(known)
            elif isinstance(command.op, ops.LockRequest) and isinstance(outcome, Done):
                self.note_lock(outcome.value)

    def note_lock(self, value: dict[str, Any]) -> None:
        """Check that a lock's tokens only increase, across all holders."""
        known = (value["name"], value["token"], value["holder"])
        assert known in self.lock_grants or all(
            token < value["token"] for name, token, _ in self.lock_grants if name == value["name"]
        )
        if known not in self.lock_grants:
            self.lock_grants.append(known)

    def lock_grant(self, pick: int, holder: str | None, shift: int) -> tuple[str, int, str | None]:
        name, token, held_by = self.lock_grants[-1 - pick % len(self.lock_grants)]
        return name, token + shift, held_by if holder == "same" else holder

    def check_events(self, applied: Applied) -> None:
        seqs = [event.seq for event in applied.events]
        assert seqs == sorted(set(seqs))
        assert all(seq // EVENTS_PER_ENTRY == self.index for seq in seqs)

    def grant(self, pick: int, holder: str | None, shift: int) -> tuple[str, int, str | None]:
        """Pick an active grant (``pick`` 0 to 2) or a recent one, perhaps with a wrong token or another holder."""
        live = [grant for grant in self.grants if self.is_live(grant)]
        grants = live if live and pick <= 2 else self.grants
        work_id, token, node_id = grants[-1 - pick % len(grants)]
        return work_id, token + shift, node_id if holder == "same" else holder

    def is_live(self, grant: tuple[str, int, str]) -> bool:
        item = self.model.items.get(grant[0].lower())
        return item is not None and item.is_leased and item.grant is not None and item.grant.token == grant[1]

    def known_item(self, work_id: str, pick: int | None) -> str:
        names = [item.work_id for item in self.model.oldest_first()]
        return work_id if pick is None or not names else names[-1 - pick % len(names)]

    # -- rules -------------------------------------------------------------------------------------------------

    @initialize(limits=limits, news=st.lists(plain_items, min_size=2, max_size=5))
    def begin(self, limits: Limits, news: list[NewItem]) -> None:
        self.send(ops.Begin("v1"), held_back=True)
        self.send(ops.Configure(limits), held_back=True)
        for new in news:
            self.send(ops.Add(new))

    @rule(new=new_items, by=submitters, key=keys, held_back=is_held_back, step_ms=steps_ms)
    def add(self, new: NewItem, by: str, key: Any, held_back: bool, step_ms: int) -> None:
        self.send(ops.Add(new, by), key, held_back, step_ms)

    @rule(news=st.lists(new_items, min_size=1, max_size=4).map(tuple), by=submitters, key=keys, held_back=is_held_back)
    def add_batch(self, news: tuple[NewItem, ...], by: str, key: Any, held_back: bool) -> None:
        self.send(ops.AddBatch(news, by), key, held_back)

    @precondition(lambda self: self.model.items)
    @rule(new=plain_items, picks=st.lists(few, min_size=1, max_size=2), policy=policies)
    def add_dependent(self, new: NewItem, picks: list[int], policy: str) -> None:
        """Add an item that depends on existing items, preferring the newest."""
        names = [item.work_id for item in reversed(self.model.oldest_first())]
        below = tuple(dict.fromkeys(names[pick % len(names)] for pick in picks))
        self.send(ops.Add(dataclasses.replace(new, depends_on=below, on_dependency_failure=policy)))

    @rule(node_id=node_ids, max_items=st.sampled_from([1, 1, 3]), do_start=st.booleans(), step_ms=steps_ms)
    def work(self, node_id: str, max_items: int, do_start: bool, step_ms: int) -> None:
        """Claim work for a well-equipped node, and perhaps start it."""
        known = len(self.grants)
        self.send(ops.Claim(node_id, None, max_items, None, CAPABILITIES[-1]), step_ms=step_ms)
        for work_id, token, _ in self.grants[known:] if do_start else []:
            self.send(ops.Start(work_id, token))

    @rule(
        node_id=node_ids,
        work_types=mostly(None, ("selfplay",), ("training", "selfplay")),
        max_items=st.sampled_from([1, 1, 2, 4]),
        lease_ms=mostly(None, 5_000, 12_000),
        capabilities=st.none() | st.sampled_from(CAPABILITIES),
        key=keys,
        held_back=is_held_back,
        step_ms=steps_ms,
    )
    def claim(self, key: Any, held_back: bool, step_ms: int, **fields: Any) -> None:
        self.send(ops.Claim(**fields), key, held_back, step_ms)

    @precondition(lambda self: self.model.items)
    @rule(node_id=node_ids, pick=few, count=st.integers(1, 3), key=keys, held_back=is_held_back, step_ms=steps_ms)
    def claim_a_pick(self, node_id: str, pick: int, count: int, key: Any, held_back: bool, step_ms: int) -> None:
        """Pick any item's queue, whether or not it has anything for this worker."""
        queue = queue_of(self.model.items[self.known_item("", pick).lower()])
        self.send(ops.Claim(node_id, None, 2, None, None, picks=((queue, count),)), key, held_back, step_ms)

    @precondition(lambda self: self.grants)
    @rule(pick=few, holder=holders, shift=token_shifts, held_back=is_held_back, step_ms=steps_ms)
    def start(self, pick: int, holder: Any, shift: int, held_back: bool, step_ms: int) -> None:
        self.send(ops.Start(*self.grant(pick, holder, shift)), None, held_back, step_ms)

    @precondition(lambda self: self.grants)
    @rule(picks=st.lists(few, min_size=1, max_size=2), node=holders, shift=token_shifts, step_ms=steps_ms)
    def renew(self, picks: list[int], node: Any, shift: int, step_ms: int) -> None:
        grants = [self.grant(pick, "same", shift) for pick in picks]
        node_id = node if node in NODES else grants[0][2]
        progress = msgpack.packb({"files": [f"{self.index}"]} if self.index % 3 else self.index)
        refs = tuple(ops.LeaseRef(work_id, token, progress) for work_id, token, _ in grants)
        self.send(ops.Renew(str(node_id), refs), step_ms=step_ms)

    @rule(node_id=node_ids, do_start=st.booleans(), rival=st.none() | node_ids, returns=st.booleans())
    def cut_off(self, node_id: str, do_start: bool, rival: str | None, returns: bool) -> None:
        """Let a worker's new leases expire. Another claim may arrive before it reclaims them, now or later."""
        if node_id not in self.model.nodes:
            self.send(ops.RegisterNode(node_id, 1, ("worker",), None, CAPABILITIES[-1], (), "1"))
        self.send(ops.Tick())
        known = len(self.grants)
        self.work(node_id, 3, do_start, 0)
        cut = self.grants[known:]
        self.cut += cut
        self.send(ops.Tick(), step_ms=self.model.limits.lease_default_ms)
        if rival is not None:
            self.send(ops.Claim(rival, None, 1, None, None, held=tuple(grant[0] for grant in cut if do_start)))
        for grant in cut if returns else ():
            self.send(ops.Reclaim(*grant))

    @precondition(lambda self: self.cut)
    @rule(pick=few, holder=holders, shift=token_shifts, held_back=is_held_back, step_ms=steps_ms)
    def reclaim(self, pick: int, holder: Any, shift: int, held_back: bool, step_ms: int) -> None:
        work_id, token, node_id = self.cut[-1 - pick % len(self.cut)]
        op = ops.Reclaim(work_id, token + shift, node_id if holder == "same" else holder)
        self.send(op, None, held_back, step_ms)

    @rule(node_id=node_ids, new=plain_items, do_claim=st.booleans(), step_ms=steps_ms)
    def add_urgent_item(self, node_id: str, new: NewItem, do_claim: bool, step_ms: int) -> None:
        """Add a high-priority item, name up to two of a worker's leases as stops, and renew all with checkpoints."""
        if node_id not in self.model.nodes:
            self.send(ops.RegisterNode(node_id, 1, ("worker",), None, CAPABILITIES[-1], (), "1"))
        self.work(node_id, 3, True, step_ms)
        self.send(ops.Add(dataclasses.replace(new, priority=100, work_id=None, unique_key=None)))
        held = [grant for grant in self.grants if grant[2] == node_id and self.is_live(grant)]
        stops = tuple(token for _, token, _ in held[:2])
        for taker in self.model.oldest_first()[-1:]:
            reservation = Reservation(queue_of(taker), taker.work_id, (), 0, 0, stops=stops)
            self.send(ops.SetReservations((reservation,)))
        progress = msgpack.packb({"files": [f"{self.index}"]})
        self.send(ops.Renew(node_id, tuple(ops.LeaseRef(work_id, token, progress) for work_id, token, _ in held)))
        if do_claim:
            self.send(ops.Claim(node_id, None, 2, None, None))

    @precondition(lambda self: self.grants)
    @rule(
        pick=few,
        holder=holders,
        shift=token_shifts,
        spawn=st.just([]) | st.lists(new_items, max_size=2),
        then=st.none() | new_items,
        held_back=is_held_back,
        step_ms=steps_ms,
    )
    def complete(
        self, pick: int, holder: Any, shift: int, spawn: list[NewItem], then: Any, held_back: bool, step_ms: int
    ) -> None:
        work_id, token, node_id = self.grant(pick, holder, shift)
        op = ops.Complete(work_id, token, msgpack.packb({"won": 1}), None, tuple(spawn), then, node_id)
        self.send(op, None, held_back, step_ms)

    @precondition(lambda self: self.grants)
    @rule(picks=st.lists(few, min_size=1, max_size=4), shift=token_shifts, step_ms=steps_ms)
    def complete_batch(self, picks: list[int], shift: int, step_ms: int) -> None:
        refs = [self.grant(pick, None, shift) for pick in picks]
        self.send(ops.CompleteBatch(tuple(ops.Complete(w, t) for w, t, _ in refs)), step_ms=step_ms)

    @precondition(lambda self: self.grants)
    @rule(
        pick=few,
        holder=holders,
        shift=token_shifts,
        retryable=mostly(True, False),
        held_back=is_held_back,
        step_ms=steps_ms,
    )
    def fail(self, pick: int, holder: Any, shift: int, retryable: bool, held_back: bool, step_ms: int) -> None:
        work_id, token, node_id = self.grant(pick, holder, shift)
        self.send(ops.Fail(work_id, token, "it broke", retryable, node_id), None, held_back, step_ms)

    @precondition(lambda self: self.grants)
    @rule(pick=few, holder=holders, shift=token_shifts, held_back=is_held_back, step_ms=steps_ms)
    def release(self, pick: int, holder: Any, shift: int, held_back: bool, step_ms: int) -> None:
        self.send(ops.Release(*self.grant(pick, holder, shift)), None, held_back, step_ms)

    @rule(node_id=node_ids, saves=st.lists(mostly(False, True), min_size=2, max_size=4), step_ms=steps_ms)
    def keep_losing_a_machine(self, node_id: str, saves: list[bool], step_ms: int) -> None:
        """Start work and release it several times, with or without new checkpoints."""
        for does_save in saves:
            known = len(self.grants)
            self.work(node_id, 1, True, 0)
            for work_id, token, _ in self.grants[known:]:
                if does_save:
                    progress = msgpack.packb({"files": [f"{self.index}"]})
                    self.send(ops.Renew(node_id, (ops.LeaseRef(work_id, token, progress),)))
                self.send(ops.Release(work_id, token), step_ms=step_ms)

    @precondition(lambda self: self.grants)
    @rule(pick=few, ago_ms=st.sampled_from([WALL_START_MS // 2, 0]), is_late=st.booleans())
    def distrust_a_holder(self, pick: int, ago_ms: int, is_late: bool) -> None:
        """It loses its leases and follow-ups, and neither claims nor completes anything until it is trusted."""
        work_id, token, node_id = self.grant(pick, "same", 0)
        assert node_id is not None
        self.send(ops.DistrustNode(node_id, self.wall_ms - ago_ms))
        self.work(node_id, 1, False, 0)
        if is_late:
            self.send(ops.Complete(work_id, token))
        self.send(ops.TrustNode(node_id))

    @rule(work_id=work_ids, pick=st.none() | few, key=keys, held_back=is_held_back)
    def cancel(self, work_id: str, pick: int | None, key: Any, held_back: bool) -> None:
        self.send(ops.Cancel(work_id=self.known_item(work_id, pick)), key, held_back)

    @rule(group=groups, key=keys, held_back=is_held_back)
    def cancel_group(self, group: str, key: Any, held_back: bool) -> None:
        self.send(ops.Cancel(group=group), key, held_back)

    @rule(work_id=work_ids, pick=st.none() | few, key=keys, held_back=is_held_back)
    def retry(self, work_id: str, pick: int | None, key: Any, held_back: bool) -> None:
        final = [item.work_id for item in self.model.oldest_first() if item.is_final]
        chosen = final[-1 - pick % len(final)] if pick is not None and final else work_id
        self.send(ops.Retry(work_id=chosen), key, held_back)

    @rule(group=groups, key=keys)
    def retry_group(self, group: str, key: Any) -> None:
        self.send(ops.Retry(group=group), key)

    @rule(work_id=work_ids, pick=st.none() | few, priority=priorities, key=keys, held_back=is_held_back)
    def set_priority(self, work_id: str, pick: int | None, priority: int, key: Any, held_back: bool) -> None:
        self.send(ops.SetPriority(priority, work_id=self.known_item(work_id, pick)), key, held_back)

    @rule(group=groups, priority=priorities, key=keys)
    def set_priority_of_group(self, group: str, priority: int, key: Any) -> None:
        self.send(ops.SetPriority(priority, group=group), key)

    @rule(work_type=work_types, config=st.sampled_from(["hex8_2p", "sq8_2p"]), weight=weights, key=keys)
    def set_weights(self, work_type: str, config: str, weight: Any, key: Any) -> None:
        self.send(ops.SetWeights(((work_type, weight),), ((config, 7),) if weight == 5 else ()), key)

    @rule(
        submitter=st.sampled_from(["", "a", "*"]),
        part=st.sampled_from(["weight", "weight", "items", "leases"]),
        value=st.sampled_from([None, None, 2, 5]),
        key=keys,
    )
    def set_shares(self, submitter: str, part: str, value: int | None, key: Any) -> None:
        self.send(ops.SetShares(((submitter, part, value),)), key)

    @rule(verb=st.sampled_from([ops.PauseType, ops.ResumeType, ops.ResumeType]), work_type=work_types, key=keys)
    def hold_back(self, verb: Any, work_type: str, key: Any) -> None:
        self.send(verb(work_type), key)

    @rule(
        name=lock_names,
        holder=lock_holders,
        ttl_ms=ttls_ms,
        lease_id=lease_ids,
        key=keys,
        held_back=is_held_back,
        step_ms=steps_ms,
    )
    def lock(self, name: str, holder: str, ttl_ms: int, lease_id: Any, key: Any, held_back: bool, step_ms: int) -> None:
        self.send(ops.LockRequest(name, holder, ttl_ms, lease_id), key, held_back, step_ms)

    @precondition(lambda self: self.lock_grants)
    @rule(
        pick=few, holder=holders, shift=token_shifts, lease_id=lease_ids, ttl_ms=st.none() | ttls_ms, step_ms=steps_ms
    )
    def renew_lock(self, pick: int, holder: Any, shift: int, lease_id: Any, ttl_ms: Any, step_ms: int) -> None:
        self.send(ops.LockRenew(*self.lock_grant(pick, holder, shift), lease_id, ttl_ms), step_ms=step_ms)

    @precondition(lambda self: self.lock_grants)
    @rule(pick=few, holder=holders, shift=token_shifts, lease_id=lease_ids, key=keys, held_back=is_held_back)
    def release_lock(self, pick: int, holder: Any, shift: int, lease_id: Any, key: Any, held_back: bool) -> None:
        self.send(ops.LockRelease(*self.lock_grant(pick, holder, shift), lease_id), key, held_back)

    @rule(
        node_id=node_ids,
        incarnation=st.integers(1, 3),
        capabilities=st.sampled_from(CAPABILITIES),
        work_types=mostly(None, ("selfplay",)),
    )
    def register(self, node_id: str, incarnation: int, capabilities: bytes, work_types: Any) -> None:
        self.send(ops.RegisterNode(node_id, incarnation, ("worker",), work_types, capabilities, (), "1"))

    @precondition(lambda self: not self.model.voters)
    @rule(founders=founders, held_back=is_held_back)
    def form(self, founders: tuple[VoterRecord, ...], held_back: bool) -> None:
        self.send(ops.FormVoters("f", founders), held_back=held_back)

    @rule(node_id=voter_ids, data_id=data_ids, incarnation=st.integers(1, 3), version=mostly(2, 1))
    def announce(self, node_id: str, data_id: str, incarnation: int, version: int) -> None:
        self.send(ops.AnnounceVoter(node_id, data_id, incarnation, version, ""))

    @rule(
        verb=st.sampled_from(["admit", "add", "add", "remove"]),
        node_id=voter_ids,
        data_id=data_ids,
        incarnation=st.integers(1, 3),
        late=mostly(0, 1),
        held_back=is_held_back,
    )
    def change_voters(
        self, verb: str, node_id: str, data_id: str, incarnation: int, late: int, held_back: bool
    ) -> None:
        basis = self.model.voters_index - late
        op: Any = ops.AdmitVoter(node_id, data_id, incarnation, 2, f"{node_id}:2", basis)
        if verb != "admit":
            op = ops.RemoveVoter(node_id, basis) if verb == "remove" else ops.AddLearner(node_id, "somewhere:1", basis)
        self.send(op, held_back=held_back)

    @rule(order=campaign_orders, campaign_id=campaign_ids, held_back=is_held_back)
    def create_campaign(self, order: CampaignOrder, campaign_id: str, held_back: bool) -> None:
        self.send(ops.CreateCampaign(order, campaign_id), held_back=held_back)

    @precondition(lambda self: self.model.campaigns)
    @rule(campaign_id=campaign_ids, verb=mostly("resume", "pause", "target", "end", "hold"), units=targets)
    def steer_campaign(self, campaign_id: str, verb: str, units: int | None) -> None:
        ops_by_verb: dict[str, Any] = {
            "pause": ops.PauseCampaign(campaign_id),
            "resume": ops.ResumeCampaign(campaign_id),
            "target": ops.SetTarget(campaign_id, units),
            "end": ops.EndCampaign(campaign_id, "enough"),
            "hold": ops.HoldCampaigns(units is None),
        }
        self.send(ops_by_verb[verb])

    @rule(step_ms=steps_ms)
    def tick(self, step_ms: int) -> None:
        self.send(ops.Tick(), step_ms=step_ms)

    @precondition(lambda self: self.model.due_times()[0])
    @rule(early_ms=st.sampled_from([0, 0, 1]))
    def tick_when_due(self, early_ms: int) -> None:
        step_ms = max(0, min(self.model.due_times()[0]) - self.log_ms - early_ms)
        self.send(ops.Tick(), step_ms=step_ms)

    @rule(jump_ms=st.sampled_from([-2_000, 10_000]))
    def wall_clock_jumps(self, jump_ms: int) -> None:
        self.wall_ms += jump_ms
        self.send(ops.Tick())

    @precondition(lambda self: self.index % 4 == 0)
    @rule(late_ms=st.sampled_from([0, 30_000]))
    def stale_epoch_is_rejected(self, late_ms: int) -> None:
        before, digest = self.log_ms, self.machine.digest()
        self.wall_ms, wall_ms = self.wall_ms + late_ms, self.wall_ms
        if not self.held_back:
            self.held_back = [Command(ops.Add(NewItem("selfplay", b"", work_id="a")))]
        self.flush(late_ms, epoch=Epoch(self.epoch.generation, self.epoch.number - 1))
        self.log_ms, self.wall_ms = before, wall_ms
        assert self.machine.log_ms == self.model.log_ms
        assert digest != ""

    @rule(generations=mostly(0, 1))
    def new_leader(self, generations: int) -> None:
        self.epoch = Epoch(self.epoch.generation + generations, self.epoch.number + 1)
        self.held_back.insert(0, Command(ops.Begin("v2")))
        self.flush()

    @rule()
    def restore_from_a_snapshot(self) -> None:
        restored = StateMachine.restore(self.machine.snapshot(), strict=True)
        assert restored.digest() == self.machine.digest()
        self.machine = restored

    @rule()
    def take_a_snapshot_for_later(self) -> None:
        self.frozen = (self.machine.snapshot(), self.machine.digest(), len(self.entries))

    @precondition(lambda self: self.frozen is not None)
    @rule()
    def snapshot_is_of_when_it_was_taken(self) -> None:
        assert self.frozen is not None
        chunks, digest, length = self.frozen
        self.frozen = None
        restored = StateMachine.restore(chunks, strict=True)
        assert restored.digest() == digest
        assert replay(self.entries[length:], restored).digest() == self.machine.digest()

    # -- what holds after every step -----------------------------------------------------------------------------

    def items_are_the_same(self) -> None:
        for item in self.model.items.values():
            seen = self.machine.item(item.work_id.swapcase())
            assert seen is not None, f"the machine has lost {item.work_id}"
            expected = item_view(item)
            assert shown(expected, seen) == expected
            assert [name.lower() for name in seen["depends_on"]] == [name.lower() for name in item.new.depends_on]
        for work_id in self.model.retired:
            if work_id.lower() not in self.model.items:
                assert self.machine.item(work_id) is None, f"{work_id} should be retired"

    def lists_are_the_same(self) -> None:
        listed: list[str] = []
        cursor: str | None = None
        for _ in range(len(self.model.items) + 1):
            page, cursor = self.machine.items(cursor=cursor, limit=3)
            listed += [view["work_id"] for view in page]
            if cursor is None:
                break
        assert cursor is None
        assert sorted(listed) == sorted(item.work_id for item in self.model.items.values())
        for state in (WorkState.PENDING, WorkState.COMPLETED):
            page, _ = self.machine.items(state=state, cursor=None, limit=1000)
            expected = sorted(item.work_id for item in self.model.items.values() if item.state is state)
            assert sorted(view["work_id"] for view in page) == expected

    def status_is_the_same(self) -> None:
        status = self.machine.work_status()
        items = list(self.model.items.values())
        assert status["total_items"] == len(items)
        assert status["paused_types"] == sorted(self.model.paused)
        for state in WorkState:
            assert status["by_status"].get(state, 0) == sum(1 for item in items if item.state is state)
        for node_id in NODES:
            held = [item for item in items if item.is_leased and item.grant and item.grant.node_id == node_id]
            assert status["leases_by_node"].get(node_id, 0) == len(held)
            views = self.machine.items_for_node(node_id)
            assert sorted(view["work_id"] for view in views) == sorted(item.work_id for item in held)

    def could_claim_is_the_same(self) -> None:
        for node_id in NODES:
            op = ops.Claim(node_id, None, 1, None, None)
            singles = [item for item in self.model.claimable(op) if not item.new.gang_size]
            could = self.model.room(op) and (singles or self.model.able(op))
            assert self.machine.could_claim(op) == bool(could)

    def campaigns_are_the_same(self) -> None:
        tables = self.machine.tables
        seen = {name: (one.state, one.target, tables.tallies[name].done, tables.tallies[name].open,
                       tables.tallies[name].failures) for name, one in tables.campaigns.items()}  # fmt: skip
        expected = {name: (one.state, one.target, one.done, self.model.open_units(name), one.failures)
                    for name, one in self.model.campaigns.items()}  # fmt: skip
        assert seen == expected

    def voters_are_the_same(self) -> None:
        seen = {
            name: dataclasses.replace(record, changed_wall_ms=0)
            for name, record in self.machine.voter_table.voters.items()
        }
        expected = {one.node_id: dataclasses.replace(one, changed_wall_ms=0) for one in self.model.voters.values()}
        assert seen == expected
        assert self.machine.tables.voters_index == self.model.voters_index

    def locks_are_the_same(self) -> None:
        listed: list[tuple[str, str, int, int]] = []
        cursor: str | None = None
        for _ in range(len(self.model.locks) + 1):
            page, cursor = self.machine.locks(cursor=cursor, limit=2)
            listed += [(one.name, one.holder, one.token, one.expires_log_ms) for one in page]
            if cursor is None:
                break
        expected = sorted((name, one.holder, one.token, one.ends_log_ms) for name, one in self.model.locks.items())
        assert listed == expected

    def reasons_are_true(self) -> None:
        for item in self.model.items.values():
            why = self.machine.why(item.work_id)
            assert why is not None
            codes = [reason["code"] for reason in why["reasons"]]
            assert codes == [code for code in REASON_ORDER if code in codes], f"{item.work_id}: {codes}"
            assert all(reason["detail"] for reason in why["reasons"])
            assert bool({*codes} - {"WorkerDown"}) == (not item.is_leased)
            assert ("WorkerDown" in codes) <= item.is_leased
            assert ("Deactivated" in codes) == item.is_final
            is_waiting = item.state in (WorkState.PENDING, WorkState.BLOCKED)
            assert ("QueuePaused" in codes) == (is_waiting and item.new.work_type in self.model.paused)
            is_blocked = "DependencyWait" in codes or "DependencyFailed" in codes
            assert is_blocked == (item.state is WorkState.BLOCKED)
            is_backing_off = (item.backoff_until_log_ms or 0) > self.log_ms
            assert ("RetryBackoff" in codes) == (item.state is WorkState.PENDING and is_backing_off)
            assert ("NoMatchingWorker" in codes) >= (not self.model.nodes and item.state is WorkState.PENDING)
            if codes == ["Ready"]:
                self.is_claimable_wherever_it_fits(item, why["rejections"])

    def ready_items_are_counted_by_their_first_reason(self) -> None:
        explanations = [self.machine.why(item.work_id) for item in self.model.items.values()
                if item.ready and item.new.work_type not in self.model.paused]  # fmt: skip
        first_reasons = Counter(why["reasons"][0]["code"] for why in explanations if why is not None)
        # A campaign that no worker can run counts as one waiting item.
        first_reasons["NoMatchingWorker"] += len(self.model.unmet_campaigns())
        counted = pending_by_reason(self.machine.tables)
        for code in ("Unsatisfiable", "NoMatchingWorker", "WorkersUnhealthy", "WorkersBusy", "QuotaExceeded"):
            assert counted[code] == first_reasons[code], code
        turns = ("FairShare", "GangWait", "LowerPriority", "Ready")
        assert sum(counted[code] for code in turns) == sum(first_reasons[code] for code in turns)

    def is_claimable_wherever_it_fits(self, item: Item, rejections: dict[str, str]) -> None:
        """Any worker without a rejection can claim a Ready item. Whose turn it is, only the scheduler says."""
        takers = [node for node_id, node in self.model.nodes.items() if node_id not in rejections]
        assert takers
        for node in takers:
            op = ops.Claim(node.node_id, node.work_types, 1, None, None)
            assert self.model.room(op) == 1
            assert item in self.model.claimable(op)

    def next_due_covers_every_timer(self) -> None:
        for due_ms, times in zip(self.machine.next_due(), self.model.due_times(), strict=True):
            due_by_ms = max(min(times, default=0), self.log_ms)
            assert not times or (due_ms is not None and due_ms <= due_by_ms), f"announced {due_ms}, due {due_by_ms}"

    @invariant()
    def both_are_the_same(self) -> None:
        self.items_are_the_same()
        self.lists_are_the_same()
        self.status_is_the_same()
        self.could_claim_is_the_same()
        self.next_due_covers_every_timer()
        self.reasons_are_true()
        self.ready_items_are_counted_by_their_first_reason()
        self.voters_are_the_same()
        self.locks_are_the_same()
        self.campaigns_are_the_same()
        invariants.check(self.machine)
        assert self.machine.index == self.index
        assert self.machine.log_ms == self.model.log_ms

    def teardown(self) -> None:
        """Replay the entries on a new machine, which must give the same outcomes, events and digest."""
        if self.entries:
            assert replay(self.entries, newest()).digest() == self.machine.digest()


@pytest.fixture(autouse=True)
def few_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a short history reach both limits of releases without progress."""
    for name, value in (("RESTARTS_MAX", 2), ("LOST_MS_MIN", 1000), ("SHORT_RESTARTS_MAX", 3)):
        monkeypatch.setattr(restarts, name, value)


@pytest.fixture(autouse=True)
def no_worker_is_suspect(monkeypatch: pytest.MonkeyPatch) -> None:
    """The model keeps every worker in service. ``test_failing_workers`` has the properties of the others."""
    for module in (suspension, failing_workers):
        monkeypatch.setattr(module, "FAILURES_MIN", failing_workers.ITEMS_MAX + 1)


TestQueue = pytest.mark.timeout(3600)(QueueBesideModel.TestCase)
TestQueue.settings = PROFILE


def test_a_worker_may_release_the_lease_that_its_distrust_has_released() -> None:
    state = QueueBesideModel()
    state.begin(Limits(), [NewItem("selfplay", msgpack.packb({}))])
    state.work("n1", 1, True, 0)
    state.distrust_a_holder(0, 0, False)
    state.release(0, None, 0, False, 0)
    state.both_are_the_same()


def test_the_strategies_cover_every_field_of_a_new_item() -> None:
    """A field that is added to NewItem must be drawn here too, unless it has a test of its own."""
    drawn = {
        "work_type", "config", "work_id", "priority", "max_attempts", "timeout_ms", "depends_on",
        "on_dependency_failure", "not_before_wall_ms", "requirements", "target_node", "excluded_nodes",
        "unique_key", "group", "class_key", "strict", "gang_size", "gang_timeout_ms",
    }  # fmt: skip
    tested_separately = {"game", "grace_ms", "experiment", "window", "span", "has_state", "left_out", "avoided_nodes"}
    tested_separately |= {"rerun_of", "resumes"}  # In tests/run/test_reruns.py.
    tested_separately |= {"origin"}  # In tests/api/training/test_controller.py.
    tested_separately |= {"max_lag"}  # In tests/api/training/test_lag.py.
    tested_separately |= {"game_version"}  # With the plans that keep their game's version.
    tested_separately |= {"git", "abandoned"}  # With the diagnosis of jobs, and with rollbacks.
    assert {one.name for one in dataclasses.fields(NewItem)} == drawn | tested_separately

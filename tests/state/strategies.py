"""Hypothesis strategies for log entries. They use few ids, nodes and times, so that most commands take effect."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgpack
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import TOKENS_PER_ENTRY, Command, Entry, Epoch, Key, Limits, NewItem
from ringraft.state.records import CampaignOrder, ScheduleOrder, Selection, VoterRecord

WALL_START_MS = 1_700_000_000_000
SHORT = Limits(
    retention_ms=20_000,
    key_grace_ms=4_000,
    lease_default_ms=6_000,
    timers_per_entry=3,
    history_max=3,
    quarantine_nodes=2,
    quarantine_failures=2,
)

names = st.sampled_from(["a", "b", "c", "D", "e"])
nodes = st.sampled_from(["n1", "n2"])
data_ids = st.sampled_from(["d1", "d2"])
bases = st.integers(0, 4)
payloads = st.sampled_from([b"\x80", msgpack.packb({"games": 4})])
results = payloads | st.sampled_from([msgpack.packb({"model": digit * 64}) for digit in "012"])
reports = payloads | st.just(msgpack.packb({"files": ["ab"]}))
tokens = st.builds(
    lambda index, position: index * TOKENS_PER_ENTRY + position, st.integers(1, 40), st.sampled_from([0, 0, 1])
)
limits = st.sampled_from([None, None, 0, 1, 2])
capabilities = st.sampled_from(
    [msgpack.packb({}), msgpack.packb({"cpus": 8, "gpus": [{"name": "RTX 5090", "vram_gb": 32}]})]
)

items = st.builds(
    NewItem,
    work_type=st.sampled_from(["selfplay", "training"]),
    config=payloads,
    work_id=st.none() | names,
    priority=st.sampled_from([10, 50]),
    max_attempts=st.integers(1, 3),
    timeout_ms=st.sampled_from([None, 3_000]),
    depends_on=st.lists(names, max_size=2).map(tuple),
    on_dependency_failure=st.sampled_from(["cancel", "run", "wait"]),
    not_before_wall_ms=st.sampled_from([None, WALL_START_MS + 5_000]),
    requirements=st.sampled_from([b"", msgpack.packb({"gpu": "rtx5090"}), msgpack.packb({"cpus": 4})]),
    target_node=st.sampled_from([None, "n1"]),
    excluded_nodes=st.sampled_from([(), ("n2",)]),
    unique_key=st.sampled_from([None, "u"]),
    group=st.sampled_from([None, "g"]),
    class_key=st.sampled_from(["", "hex8_2p"]),
    gang_size=st.sampled_from([0, 0, 0, 0, 1, 2]),
    gang_timeout_ms=st.just(4_000),
)

verbs: st.SearchStrategy[Any] = st.one_of(
    st.builds(ops.Add, items, st.sampled_from(["", "a"])),
    st.builds(ops.Record, items),
    st.builds(ops.AddBatch, st.lists(items, min_size=1, max_size=3).map(tuple)),
    st.builds(ops.Claim, nodes, st.none(), st.integers(1, 3), st.none(), st.none() | capabilities),
    st.builds(ops.Start, names, tokens),
    st.builds(
        ops.Renew,
        nodes,
        st.lists(st.builds(ops.LeaseRef, names, tokens, st.none() | reports, st.booleans())).map(tuple),
    ),
    st.builds(
        ops.Complete, names, tokens, results, st.none(), st.lists(items, max_size=2).map(tuple), st.none() | items
    ),
    st.builds(ops.CompleteBatch, st.lists(st.builds(ops.Complete, names, tokens), min_size=1, max_size=3).map(tuple)),
    st.builds(ops.Fail, names, tokens, st.just("it broke"), st.booleans()),
    st.builds(ops.Release, names, tokens, st.none() | nodes),
    st.builds(ops.Cancel, names, st.none()) | st.builds(ops.Cancel, st.none(), st.just("g")),
    st.builds(ops.Retry, names, st.none()) | st.builds(ops.Retry, st.none(), st.just("g")),
    st.builds(ops.SetPriority, st.sampled_from([0, 50, 90]), names, st.none()),
    st.builds(ops.SetPriority, st.sampled_from([0, 50, 90]), st.none(), st.just("g")),
    st.builds(ops.SetWeights, st.just((("selfplay", 30),)), st.sampled_from([(), (("hex8_2p", None),)])),
    st.builds(
        ops.SetShares,
        st.tuples(
            st.tuples(
                st.sampled_from(["a", "*"]), st.sampled_from(["weight", "items", "leases"]), st.sampled_from([None, 2])
            )
        ),
    ),
    st.builds(
        ops.CreateToken,
        st.sampled_from(["t1", "t2"]),
        st.just(bytes(32)),
        st.sampled_from(["admin", "worker"]),
        st.sampled_from(["", "w1"]),
        ttl_ms=st.sampled_from([None, 1000]),
    ),
    st.builds(ops.CreateToken, st.just("t2"), st.just(bytes(32)), st.just("join"), uses=st.sampled_from([None, 1])),
    st.builds(ops.Enrol, st.just("t2"), st.just(bytes(32)), st.sampled_from(["w1", "w2"]), st.just(bytes(32))),
    st.builds(ops.RevokeToken, st.just("t2"), with_workers=st.just(True)),
    st.just(ops.Audit("admin", "POST /x")),
    st.just(ops.ResetQueue()),
    st.builds(ops.RevokeToken, st.sampled_from(["t1", "t2"])),
    st.builds(ops.PinFile, st.sampled_from([bytes(32), bytes(range(32))])),
    st.builds(ops.UnpinFile, st.sampled_from([bytes(32), bytes(range(32))])),
    st.builds(ops.PromoteModel, st.just("hex8_2p"), st.sampled_from([b"", bytes(32), bytes(range(32))])),
    st.builds(ops.RollBack, st.just("hex8_2p"), st.integers(1, 3), st.booleans()),
    st.builds(ops.DrainNode, st.sampled_from(["w1", "w2"])),
    st.builds(ops.UndrainNode, st.sampled_from(["w1", "w2"])),
    st.builds(ops.SetNodeLimits, st.tuples(st.tuples(st.sampled_from(["n1", "*"]), st.just("selfplay"), limits))),
    st.builds(ops.LiftQuarantine, st.sampled_from(["selfplay", "training"]), st.just("hex8_2p")),
    st.builds(ops.PauseType, st.sampled_from(["selfplay", "training"])),
    st.builds(ops.ResumeType, st.sampled_from(["selfplay", "training"])),
    st.builds(ops.LockRequest, names, nodes, st.sampled_from([3_000, 9_000]), st.sampled_from([None, "i"])),
    st.builds(ops.LockRenew, names, tokens, st.none() | nodes, st.none(), st.sampled_from([None, 5_000])),
    st.builds(ops.LockRelease, names, tokens, st.none() | nodes),
    st.just(ops.Tick()),
    st.builds(
        ops.RegisterNode,
        nodes,
        st.integers(1, 3),
        st.just(("worker",)),
        st.none(),
        capabilities,
        st.just(()),
        st.just("1.0"),
    ),
    st.builds(ops.NodeStatus, nodes, st.integers(1, 3), st.booleans()),
    st.builds(ops.Begin, nodes),
    st.builds(ops.LocalRefused, nodes, st.just("add"), names, st.just("work_id_taken"), st.just("taken")),
    st.just(ops.FormVoters("f", (VoterRecord("n1", "a:1", "d1", 1, True, 2), VoterRecord("n2", "b:1", is_voter=True)))),
    st.builds(ops.AnnounceVoter, nodes, data_ids, st.integers(1, 3), st.just(2), st.just("")),
    st.builds(ops.AdmitVoter, nodes, data_ids, st.integers(1, 3), st.just(2), st.just("c:1"), bases),
    st.builds(ops.AddLearner, st.sampled_from(["n1", "n3"]), st.just("d:1"), bases),
    st.builds(ops.RemoveVoter, nodes, bases),
    st.builds(ops.Configure, st.just(SHORT)),
    st.builds(
        ops.ChangeLimits,
        st.sampled_from([(("retention_ms", 9_000),), (("backoff_cap_ms", 4_000),), (("preempt_margin", 10),)]),
    ),
    # Only one mode: a second would begin a new generation, which rejects all later entries.
    st.just(ops.SetMode("raft", "")),
    st.builds(ops.SetMembership, st.sampled_from(["http", "swim"]), st.sampled_from(["", "http"])),
)

orders = st.builds(
    CampaignOrder,
    st.just("selfplay"),
    payloads,
    st.sampled_from(["", "hex8_2p"]),
    priority=st.sampled_from([10, 50]),
    max_attempts=st.integers(1, 2),
    target=st.sampled_from([None, 3, 25]),
    item_units=st.sampled_from([None, 2]),
    requirements=st.sampled_from([b"", msgpack.packb({"cpus": 4})]),
) | st.just(CampaignOrder("training", b"\x80", "hex8_2p", target=2, games=4, cooldown_ms=5_000, window=2))
campaigns = st.sampled_from(["k", "L"])
wall_times = st.sampled_from([WALL_START_MS, WALL_START_MS + 5_000, WALL_START_MS + 20_000])
schedule_orders = st.builds(
    ScheduleOrder,
    items.map(lambda new: replace(new, work_id=None)),
    st.just(""),
    st.just(5_000),
    st.just("UTC"),
    st.sampled_from(["skip", "queue", "cancel", "allow"]),
    st.sampled_from([0, 60_000]),
)
campaign_and_schedule_ops: st.SearchStrategy[Any] = st.one_of(
    st.builds(ops.CreateCampaign, orders, st.none() | campaigns),
    st.builds(ops.Claim, nodes, st.none(), st.integers(1, 3), st.none(), st.none()),
    st.builds(
        ops.Claim, nodes, st.none(), st.just(1), st.none(), st.none(), st.just((("selfplay", "hex8_2p", 60_000_000),))
    ),
    st.builds(ops.PauseCampaign, campaigns),
    st.builds(ops.ResumeCampaign, campaigns),
    st.builds(ops.SetTarget, campaigns, st.sampled_from([None, 1, 50])),
    st.builds(ops.EndCampaign, campaigns, st.just("enough")),
    st.builds(ops.HoldCampaigns, st.booleans()),
    st.builds(ops.SetFactors, st.just((("selfplay", 60),)), st.sampled_from([(), (("hex8_2p", 5, ()),)])),
    st.builds(ops.SetCurriculum, st.sampled_from([(("hex8_2p", 900),), (("hex8_2p", None),)])),
    st.builds(ops.CreateSchedule, schedule_orders, wall_times, st.just("s")),
    st.builds(ops.PauseSchedule, st.just("s")),
    st.builds(ops.ResumeSchedule, st.just("s"), wall_times),
    st.builds(ops.DeleteSchedule, st.just("s")),
    st.builds(ops.FireSchedule, st.just("s"), st.just(0), wall_times, st.none() | wall_times),
    st.builds(ops.RunSchedule, st.just("s")),
)

selections = st.sampled_from(
    [Selection("n1"), Selection(item="a"), Selection(file=bytes(32)), Selection(generations=(0, 2)), Selection()]
)
games = st.tuples(st.just(0), st.integers(0, 3), st.just(1), st.sampled_from([(), ((bytes(32), 9),)]))
origins = st.tuples(names, nodes, st.just(b""), st.integers(0, 4), st.none())
exclusion_ops: st.SearchStrategy[Any] = st.one_of(
    st.builds(
        lambda source, one, origin: ops.ImportGames("hex8_2p", "", bytes([source]) * 32, 0, (one,), origins=(origin,)),
        st.integers(0, 9),
        games,
        origins,
    ),
    st.builds(
        ops.Add, items.map(lambda new: replace(new, work_type="training", class_key="hex8_2p", window=(0, 2, 0)))
    ),
    st.builds(ops.ExcludeGames, st.just("hex8_2p"), selections),
    st.builds(ops.IncludeGames, st.just("hex8_2p"), selections),
    st.builds(ops.DistrustNode, nodes, st.sampled_from([0, WALL_START_MS + 5_000])),
    st.builds(ops.TrustNode, nodes),
)

keys = st.none() | st.builds(Key, st.just("p"), st.sampled_from(["k1", "k2"]), st.sampled_from([b"x", b"y"]))
commands = st.builds(Command, verbs | campaign_and_schedule_ops | exclusion_ops, keys)
steps = st.tuples(st.sampled_from([0, 10, 2_000, 7_000, 30_000]), st.lists(commands, max_size=4).map(tuple))


def entries_of(drawn: list[tuple[int, tuple[Command, ...]]]) -> list[Entry]:
    """Build a log that begins with short limits, so that timers fire during the test."""
    start = (Command(ops.Begin("n1")), Command(ops.Configure(SHORT)))
    log_ms, result = 0, [Entry(0, WALL_START_MS, Epoch(1, 1), start)]
    for step_ms, batch in drawn:
        log_ms += step_ms
        result.append(Entry(log_ms, WALL_START_MS + log_ms, Epoch(1, 1), batch))
    return result


def with_current_tokens(entry: Entry, machine: StateMachine) -> Entry:
    """Replace most tokens in an entry with the current ones, so that workers' commands succeed."""

    def fix_token(op: Any) -> Any:
        item = machine.tables.item(op.work_id)
        if item is None or item.grant is None or op.token % 3 == 0:
            return op
        parts = {name: getattr(op, name) for name in op.__slots__}
        return type(op)(**{**parts, "token": item.grant.token})

    def fix_lock_token(op: Any) -> Any:
        lock = machine.tables.locks.get(op.name)
        if lock is None or op.token % 3 == 0:
            return op
        parts = {name: getattr(op, name) for name in op.__slots__}
        return type(op)(**{**parts, "token": lock.token})

    def fix_work_id(op: Any) -> Any:
        """Point a command with an unknown id at a leased item, which may have a generated id."""
        leased = [item for item in machine.tables.items.values() if item.is_leased]
        if not leased or op.token % 3 == 1 or machine.tables.item(op.work_id) is not None:
            return op
        parts = {name: getattr(op, name) for name in op.__slots__}
        return type(op)(**{**parts, "work_id": leased[op.token % len(leased)].spec.work_id})

    def fix_due_time(op: Any) -> Any:
        record = machine.tables.schedules.get(op.schedule_id)
        if record is None or record.due_wall_ms is None:
            return op
        return ops.FireSchedule(op.schedule_id, record.born, record.due_wall_ms, op.next_wall_ms)

    def fixed(op: Any) -> Any:
        if isinstance(op, ops.FireSchedule):
            return fix_due_time(op)
        if isinstance(op, ops.LockRenew | ops.LockRelease):
            return fix_lock_token(op)
        if isinstance(op, ops.Start | ops.Complete | ops.Fail | ops.Release):
            return fix_token(fix_work_id(op))
        if isinstance(op, ops.CompleteBatch):
            return ops.CompleteBatch(tuple(fix_token(one) for one in op.items))
        if isinstance(op, ops.Renew):
            return ops.Renew(op.node_id, tuple(fix_token(one) for one in op.leases))
        return op

    batch = tuple(Command(fixed(command.op), command.key) for command in entry.commands)
    return Entry(entry.log_ms, entry.wall_ms, entry.epoch, batch)

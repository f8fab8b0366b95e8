"""Generates a seed's plan: the cluster, its settings, its load and its faults, as data.

The whole plan is drawn before the run, and each seed has its own mix of fault kinds. A run can therefore be repeated
with fewer faults, or with an edited plan.
"""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from ringraft.consensus.config import ELECTION_BOUND_MS
from ringraft.consensus.storage.failpoints import LOG_STEPS

WARM_UP_S = 2.0
"""The time without faults at the start, for the first election."""
FAULT_EVERY_S = (1.5, 6.0)
"""The range from which a seed's mean time between faults is drawn."""


LEADER = -1
"""The node number that stands for whichever node is the leader when the fault starts."""


NORMAL_CLOCK_RATES = (0.9, 1.1)
"""The range of clock rates without a clock fault."""
DRIFT_MAX = 0.1
"""The drift bound that the leader lease assumes. Only clock faults exceed it."""
FAULTY_CLOCK_RATES = (0.5, 2.0)
MODES = ("raft", "bully", "hybrid")
OPS_PER_S = 20.0
"""The default request rate of all clients together."""


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that starts at ``at_s`` and lasts ``for_s``. ``nodes`` holds node numbers, ``args`` its parameters."""

    kind: str
    at_s: float
    for_s: float = 0.0
    nodes: tuple[int, ...] = ()
    args: dict[str, Any] = field(default_factory=dict)

    def describe(self) -> str:
        """Format the fault as one readable line."""
        parts = [f"{self.kind}"]
        if self.nodes:
            parts.append(",".join("leader" if node == LEADER else f"n{node + 1}" for node in self.nodes))
        if self.for_s:
            parts.append(f"for {self.for_s:.2f} s")
        parts += [f"{name}={value}" for name, value in self.args.items()]
        return " ".join(parts)


@dataclass(frozen=True, slots=True)
class Plan:
    """A simulated cluster and its faults. Times are in seconds from the start."""

    seed: int
    voters: int
    fault_s: float
    """The length of the fault phase. All faults are healed after it."""
    heartbeat_ms: int = 75
    election_min_ms: int = 300
    election_max_ms: int = 500
    election_bound_ms: int = 0
    """The election timeouts adapt up to this. With 0 they are fixed."""
    snapshot_entries: int = 200
    segment_bytes: int = 65_536
    entry_commands_max: int = 4096
    delay_ms: tuple[float, float] = (0.2, 0.8)
    loss: float = 0.0
    duplicate: float = 0.0
    late: float = 0.0
    grain_ms: float = 0.0
    """Arrival times are rounded up to multiples of this."""
    answers_lost: float = 0.0
    sync_ms: tuple[float, float] = (0.05, 0.4)
    splits: float = 0.05
    """The share of executor jobs that pause at their fsyncs while the event loop continues."""
    kept: float = 0.5
    """The probability that an unsynced write survives a power cut."""
    clock_rates: tuple[float, ...] = ()
    clock_begins_s: tuple[float, ...] = ()
    wall_ahead_ms: tuple[int, ...] = ()
    ops_per_s: float = OPS_PER_S
    beat_s: float = 0.0
    """Clients start their calls together at multiples of this; 0 disables it."""
    submitters: int = 3
    workers: int = 4
    holders: int = 2
    """The number of clients that acquire named locks."""
    lease_ms: tuple[int, int] = (800, 4000)
    retention_ms: int = 20_000
    payload_bytes: int = 64
    zombies: float = 0.06
    mode: str = "raft"
    """The value of ``consensus.mode``."""
    priorities: tuple[int, ...] = ()
    leader_lease_ms: int = 2000
    settle_ms: int = 1000
    is_training: bool = False
    """Whether an endless loop with rollbacks runs in place of the submitters and workers."""
    faults: tuple[Fault, ...] = ()

    def as_json(self) -> str:
        return json.dumps(asdict(self), indent=1)

    @classmethod
    def from_json(cls, text: str) -> Plan:
        """Parse a plan. Raises ValueError if it is invalid."""
        try:
            raw = json.loads(text)
            faults = tuple(Fault(**{**fault, "nodes": tuple(fault["nodes"])}) for fault in raw.pop("faults"))
            values: Any = {name: tuple(value) if isinstance(value, list) else value for name, value in raw.items()}
            return cls(**values, faults=faults)
        except (TypeError, KeyError, AttributeError) as error:
            raise ValueError(f"not a valid simulation plan: {error}") from error

    @property
    def clocks_agree(self) -> bool:
        """True if no clock ever drifts beyond the bound that the leader lease assumes."""
        return not any(fault.kind == "clock_rate" for fault in self.faults)

    def with_faults(self, faults: tuple[Fault, ...]) -> Plan:
        return replace(self, faults=faults)


FaultGenerator = Callable[[random.Random, int], dict[str, Any]]


def _one(rng: random.Random, voters: int) -> tuple[int, ...]:
    return (rng.randrange(voters),)


def _some(rng: random.Random, voters: int) -> tuple[int, ...]:
    """Pick random nodes: one, a minority, a majority, or all."""
    minority = max(1, (voters - 1) // 2)
    count = rng.choice((1, 1, 1, minority, min(voters, minority + 1), voters))
    return tuple(sorted(rng.sample(range(voters), count)))


def _minority(rng: random.Random, voters: int) -> tuple[int, ...]:
    count = (voters - 1) // 2
    return tuple(sorted(rng.sample(range(voters), rng.randint(1, count)))) if count else ()


def _target(rng: random.Random, voters: int) -> tuple[int, ...]:
    return (LEADER,) if rng.random() < 0.4 else _some(rng, voters)


def _duration(rng: random.Random, low_s: float, high_s: float) -> float:
    """Draw a duration, biased towards short ones."""
    return round(low_s + (high_s - low_s) * rng.random() ** 2, 3)


def _kill(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": _target(rng, voters), "for_s": _duration(rng, 0.02, 8.0)}


def _power(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": _target(rng, voters), "for_s": _duration(rng, 0.05, 8.0)}


def _power_all(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": tuple(range(voters)), "for_s": _duration(rng, 0.05, 3.0)}


def _pause(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": _target(rng, voters), "for_s": _duration(rng, 0.05, 12.0)}


def _restart(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": _target(rng, voters), "for_s": _duration(rng, 0.05, 1.0)}


def _rolling(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"for_s": _duration(rng, 2.0, 8.0)}


def _isolate(rng: random.Random, voters: int) -> dict[str, Any]:
    way = rng.choice(("both", "both", "in", "out"))
    return {"nodes": _target(rng, voters)[:1], "for_s": _duration(rng, 0.1, 12.0), "args": {"way": way}}


def _halves(rng: random.Random, voters: int) -> dict[str, Any]:
    side = tuple(sorted(rng.sample(range(voters), voters // 2)))
    return {"nodes": side, "for_s": _duration(rng, 0.1, 12.0)}


def _ring(rng: random.Random, voters: int) -> dict[str, Any]:
    order = list(range(voters))
    rng.shuffle(order)
    return {"nodes": tuple(order), "for_s": _duration(rng, 0.5, 12.0)}


def _bridge(rng: random.Random, voters: int) -> dict[str, Any]:
    order = list(range(voters))
    rng.shuffle(order)
    return {"nodes": tuple(order), "for_s": _duration(rng, 0.5, 12.0)}


def _one_link(rng: random.Random, voters: int) -> dict[str, Any]:
    pair = tuple(rng.sample(range(voters), 2))
    return {"nodes": pair, "for_s": _duration(rng, 0.1, 12.0), "args": {"way": rng.choice(("both", "out"))}}


def _flap(rng: random.Random, voters: int) -> dict[str, Any]:
    args = {"period_s": round(rng.uniform(0.1, 2.0), 3)}
    return {"nodes": tuple(rng.sample(range(voters), 2)), "for_s": _duration(rng, 1.0, 10.0), "args": args}


def _resets(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"for_s": _duration(rng, 0.1, 5.0), "args": {"every_s": round(rng.uniform(0.02, 0.5), 3)}}


def _storm(rng: random.Random, voters: int) -> dict[str, Any]:
    args = {
        "delay_ms": round(rng.uniform(5, 80), 1),
        "loss": round(rng.choice((0.0, 0.05, 0.2)), 2),
        "duplicate": round(rng.choice((0.0, 0.1, 0.3)), 2),
    }
    return {"for_s": _duration(rng, 0.5, 10.0), "args": args}


def _slow_node(rng: random.Random, voters: int) -> dict[str, Any]:
    args = {"share": round(rng.uniform(0.05, 0.4), 2), "period_s": 0.1}
    return {"nodes": _target(rng, voters)[:1], "for_s": _duration(rng, 0.5, 8.0), "args": args}


def _stalls(rng: random.Random, _voters: int) -> dict[str, Any]:
    args = {"stall_s": round(rng.uniform(0.1, 1.5), 3), "every_s": round(rng.uniform(0.5, 3.0), 3)}
    return {"for_s": _duration(rng, 2.0, 20.0), "args": args}


def _changing_delay(rng: random.Random, _voters: int) -> dict[str, Any]:
    args = {"round_trip_ms": rng.choice((100, 250, 400)), "every_s": round(rng.uniform(0.5, 5.0), 3)}
    return {"for_s": _duration(rng, 2.0, 20.0), "args": args}


def _slow_disk(rng: random.Random, voters: int) -> dict[str, Any]:
    return {
        "nodes": _target(rng, voters),
        "for_s": _duration(rng, 0.5, 8.0),
        "args": {"sync_ms": [5, rng.choice((50, 500))]},
    }


def _fail_sync(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": _one(rng, voters), "for_s": _duration(rng, 0.1, 4.0)}


def _full_disk(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": _minority(rng, voters) or _one(rng, voters), "for_s": _duration(rng, 0.5, 8.0)}


def _die_in_disk(rng: random.Random, voters: int) -> dict[str, Any]:
    args = {
        # "" means any step, including those that write the voter status and the lease grant.
        "step": rng.choice(("", "", *LOG_STEPS)),
        "count": rng.randint(1, 12), "moment": rng.choice(("before", "torn", "after")),
    }  # fmt: skip
    return {"nodes": _target(rng, voters)[:1], "for_s": _duration(rng, 0.02, 4.0), "args": args}


def _clock_jump(rng: random.Random, voters: int) -> dict[str, Any]:
    jump_ms = rng.choice((-1, 1)) * round(10 ** rng.uniform(1, 5.5))
    return {"nodes": _target(rng, voters), "args": {"wall_ms": jump_ms}}


def _clock_rate(rng: random.Random, voters: int) -> dict[str, Any]:
    return {
        "nodes": _one(rng, voters),
        "for_s": _duration(rng, 1.0, 20.0),
        "args": {"rate": round(rng.uniform(*FAULTY_CLOCK_RATES), 2)},
    }


def _transfer(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": _one(rng, voters)}


def _bit_flip(rng: random.Random, voters: int) -> dict[str, Any]:
    args = {"file": rng.choice(("journal-", "snapshot-", "vote")), "how": rng.choice(("flip", "flip", "cut"))}
    return {"nodes": _one(rng, voters), "for_s": _duration(rng, 0.1, 3.0), "args": args}


def _wipe(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"nodes": _one(rng, voters), "for_s": _duration(rng, 0.1, 5.0)}


def _hunt(rng: random.Random, voters: int) -> dict[str, Any]:
    args = {
        "how": rng.choice(("kill", "power_cut", "pause", "isolate", "mixed")),
        "every_s": round(rng.uniform(0.2, 2.0), 3),
        "hit_s": round(rng.uniform(0.05, 2.0), 3),
        "delay_ms": round(rng.choice((0.0, 20.0, 80.0)), 1),
        "duplicate": rng.choice((0.0, 0.3, 0.6)),
    }
    return {"for_s": _duration(rng, 2.0, 10.0), "args": args}


def _unsynced_power_cut(rng: random.Random, voters: int) -> dict[str, Any]:
    args = {
        "sync_ms": rng.choice(([2, 30], [20, 100], [50, 500])),
        "off_s": round(rng.uniform(0.02, 3.0), 3),
        "first": rng.choice(("leader", "others", "together")),
        "snapshot": rng.random() < 0.4,
    }
    return {"nodes": tuple(range(voters)), "for_s": _duration(rng, 0.1, 1.5), "args": args}


def _resize(rng: random.Random, voters: int) -> dict[str, Any]:
    args = {
        "away_s": _duration(rng, 0.05, 3.0),
        "lingers_s": rng.choice((0.0, 1.0, 5.0)),
        "struck": rng.choice((0, 0.3)),
    }
    return {"nodes": tuple(rng.sample(range(voters), rng.randint(2, voters - 1))), "args": args}


def _replace_voter(rng: random.Random, voters: int) -> dict[str, Any]:
    nodes = (LEADER,) if rng.random() < 0.4 else _one(rng, voters)
    return {"nodes": nodes, "args": {"away_s": _duration(rng, 0.05, 3.0)}}


def _lagging_majority(rng: random.Random, voters: int) -> dict[str, Any]:
    return {"for_s": _duration(rng, 0.3, 3.0), "args": {"away_s": round(rng.uniform(1.0, 5.0), 3)}}


def _damaged_tail(rng: random.Random, _voters: int) -> dict[str, Any]:
    args = {
        "how": rng.choice(("bytes", "sector", "cut", "cut_record")),
        "power": rng.random() < 0.5,
        "again": rng.choice(("", "", "kill", "power_cut")),
        "away_s": round(rng.uniform(1.0, 4.0), 3),
    }
    return {"for_s": _duration(rng, 0.1, 1.0), "args": args}


def _old_words(_rng: random.Random, _voters: int) -> dict[str, Any]:
    return {"nodes": (LEADER,)}


def _reject(rng: random.Random, _voters: int) -> dict[str, Any]:
    return {"nodes": (LEADER,), "for_s": _duration(rng, 0.2, 3.0)}


def _switch_mode(rng: random.Random, _voters: int) -> dict[str, Any]:
    return {"args": {"mode": rng.choice(MODES)}}


SWITCH_MODE = "switch_mode"
"""A fault kind that only dense plans use."""
OLD_WORDS, REJECT = "old_words", "reject"
STALE_LEADER_EVERY_S = 5.0
"""The mean time between the faults that concern deposed leaders."""
REPLACE_VOTER = "replace_voter"
REPLACE_SHARE = 0.4
"""The share of seeds in which voters are replaced."""
RESIZE = "resize"
DISTANT_SHARE = 0.25
"""The share of seeds whose voters are far apart."""
RESIZE_SHARE = 0.3
"""The share of seeds in which the cluster shrinks, down to one voter, and grows again."""
RESIZE_EVERY_S = 4.0
DAMAGED_TAIL = "damaged_tail"
DAMAGE_SHARE = 0.4
"""The share of seeds in which the last batch of a WAL is corrupted."""
DAMAGE_EVERY_S = 8.0
STALLS, CHANGING_DELAY = "stalls", "changing_delay"
ADAPTIVE_SHARE = 0.5
"""The share of seeds whose election timeouts adapt. They also get stalls and changing delay."""
DELAYS_EVERY_S = 30.0
KINDS: dict[str, FaultGenerator] = {
    "kill": _kill,
    "power_cut": _power,
    "power_cut_all": _power_all,
    "pause": _pause,
    "restart": _restart,
    "rolling_restart": _rolling,
    "isolate": _isolate,
    "halves": _halves,
    "ring": _ring,
    "bridge": _bridge,
    "one_link": _one_link,
    "flap": _flap,
    "resets": _resets,
    "storm": _storm,
    "slow_node": _slow_node,
    "slow_disk": _slow_disk,
    "fail_sync": _fail_sync,
    "full_disk": _full_disk,
    "die_in_disk": _die_in_disk,
    "clock_jump": _clock_jump,
    "clock_rate": _clock_rate,
    "transfer": _transfer,
    "bit_flip": _bit_flip,
    "wipe": _wipe,
    "hunt": _hunt,
    "unsynced_power_cut": _unsynced_power_cut,
    "lagging_majority": _lagging_majority,
    REPLACE_VOTER: _replace_voter,
    RESIZE: _resize,
    OLD_WORDS: _old_words,
    REJECT: _reject,
    SWITCH_MODE: _switch_mode,
    DAMAGED_TAIL: _damaged_tail,
    STALLS: _stalls,
    CHANGING_DELAY: _changing_delay,
}
"""The generator of each fault kind."""
SEPARATE_STREAM_KINDS = frozenset(
    {REPLACE_VOTER, RESIZE, OLD_WORDS, REJECT, SWITCH_MODE, DAMAGED_TAIL, STALLS, CHANGING_DELAY}
)
"""These kinds use separate random streams, so the other faults of a seed do not depend on them."""

NEEDS_PEERS = frozenset(
    {"isolate", "halves", "ring", "bridge", "one_link", "flap", "resets", "transfer", "bit_flip", "wipe", "hunt",
     "lagging_majority", REPLACE_VOTER, RESIZE, DAMAGED_TAIL}
)  # fmt: skip


def draw(
    seed: int,
    *,
    voters: int | None = None,
    seconds: float = 60.0,
    without: frozenset[str] = frozenset(),
    mode: str | None = None,
    ops_per_s: float = OPS_PER_S,
) -> Plan:
    """Generate a seed's plan. ``voters`` and ``mode`` override the drawn values; ``without`` omits fault kinds."""
    rng = random.Random(f"plan {seed}")
    count = rng.choice((1, 3, 3, 3, 5, 5)) if voters is None else voters
    heartbeat_ms = rng.choice((30, 50, 75, 75, 150, 250))
    election_min_ms = round(heartbeat_ms * rng.choice((3.5, 4, 6)))
    election_max_ms = round(election_min_ms * rng.choice((1.3, 1.7, 2.5)))
    has_clock_skew = rng.random() < 0.3
    beat_s = rng.choice((0.0, 0.1, 0.5))
    # Synchronized clients spend time waiting, so the same load needs more of them.
    client_factor = 1 if not beat_s else 2 if beat_s < 0.5 else 4
    plan = Plan(
        seed=seed,
        voters=count,
        fault_s=seconds,
        heartbeat_ms=heartbeat_ms,
        election_min_ms=election_min_ms,
        election_max_ms=election_max_ms,
        snapshot_entries=rng.choice((20, 60, 200, 200, 1000)),
        segment_bytes=rng.choice((4096, 16_384, 65_536, 1 << 20)),
        entry_commands_max=rng.choice((1, 4, 4096, 4096)),
        delay_ms=rng.choice(((0.1, 0.3), (0.2, 0.8), (0.5, 5.0))),
        loss=rng.choice((0.0, 0.0, 0.002, 0.02)),
        duplicate=rng.choice((0.0, 0.0, 0.01)),
        late=rng.choice((0.0, 0.01, 0.05)),
        grain_ms=rng.choice((0.0, 0.25, 1.0)),
        answers_lost=rng.choice((0.0, 0.01, 0.05)),
        sync_ms=rng.choice(((0.05, 0.4), (0.1, 1.0), (1.0, 10.0))),
        splits=rng.choice((0.02, 0.1, 0.3)),
        kept=rng.choice((0.0, 0.5, 0.5, 0.9)),
        clock_rates=tuple(round(rng.uniform(*NORMAL_CLOCK_RATES), 3) if has_clock_skew else 1.0 for _ in range(count)),
        clock_begins_s=tuple(round(rng.uniform(1, 1e6), 3) for _ in range(count)),
        wall_ahead_ms=tuple(
            rng.randint(-60_000, 60_000) if has_clock_skew else rng.randint(-50, 50) for _ in range(count)
        ),
        ops_per_s=ops_per_s,
        beat_s=beat_s,
        submitters=rng.randint(2, 4) * client_factor,
        workers=rng.randint(2, 6) * client_factor,
        lease_ms=rng.choice(((500, 1500), (800, 4000), (3000, 10_000))),
        retention_ms=rng.choice((3_000, 20_000, 600_000)),
        payload_bytes=rng.choice((0, 64, 64, 2000)),
        zombies=rng.choice((0.0, 0.06, 0.2)),
    )
    faults = (
        _faults(rng, plan, without) + _replacements(seed, plan, without) + _stale_leader_faults(seed, plan, without)
    )
    faults += _resizes(seed, plan, without) + _damaged_tails(seed, plan, without)
    if random.Random(f"adaptive {seed}").random() < ADAPTIVE_SHARE:
        plan = replace(plan, election_bound_ms=ELECTION_BOUND_MS)
        faults += _delay_faults(seed, plan, without)
    plan = plan.with_faults(tuple(sorted(faults, key=lambda fault: fault.at_s)))
    return replace(plan, delay_ms=_delay_ms(seed, plan), **_leadership_settings(seed, count, mode))


def _delay_ms(seed: int, plan: Plan) -> tuple[float, float]:
    """Return the one-way delay. Some seeds get a round trip of half a heartbeat, so that leaders pipeline entries."""
    if random.Random(f"distance {seed}").random() >= DISTANT_SHARE:
        return plan.delay_ms
    return (round(plan.heartbeat_ms * 0.2, 1), round(plan.heartbeat_ms * 0.3, 1))


def _replacements(seed: int, plan: Plan, without: frozenset[str]) -> tuple[Fault, ...]:
    rng = random.Random(f"replacements {seed}")
    if plan.voters == 1 or REPLACE_VOTER in without or rng.random() >= REPLACE_SHARE:
        return ()
    end_s = max(WARM_UP_S, plan.fault_s)
    at_s = sorted(rng.uniform(WARM_UP_S, end_s) for _ in range(rng.randint(1, 2)))
    return tuple(Fault(REPLACE_VOTER, round(one, 4), **_replace_voter(rng, plan.voters)) for one in at_s)


def _resizes(seed: int, plan: Plan, without: frozenset[str]) -> tuple[Fault, ...]:
    rng = random.Random(f"resizes {seed}")
    if plan.voters == 1 or RESIZE in without or rng.random() >= RESIZE_SHARE:
        return ()
    faults, at_s = [], WARM_UP_S
    while (at_s := at_s + rng.expovariate(1 / RESIZE_EVERY_S)) < plan.fault_s:
        faults.append(Fault(RESIZE, round(at_s, 4), **_resize(rng, plan.voters)))
    return tuple(faults)


def _damaged_tails(seed: int, plan: Plan, without: frozenset[str]) -> tuple[Fault, ...]:
    rng = random.Random(f"damaged tails {seed}")
    if plan.voters == 1 or DAMAGED_TAIL in without or rng.random() >= DAMAGE_SHARE:
        return ()
    faults, at_s = [], WARM_UP_S
    while (at_s := at_s + rng.expovariate(1 / DAMAGE_EVERY_S)) < plan.fault_s:
        faults.append(Fault(DAMAGED_TAIL, round(at_s, 4), **_damaged_tail(rng, plan.voters)))
    return tuple(faults)


def _delay_faults(seed: int, plan: Plan, without: frozenset[str]) -> tuple[Fault, ...]:
    rng = random.Random(f"delays {seed}")
    faults, at_s = [], WARM_UP_S
    while (at_s := at_s + rng.expovariate(1 / DELAYS_EVERY_S)) < plan.fault_s:
        kind = rng.choice((STALLS, CHANGING_DELAY))
        fault = Fault(kind, round(at_s, 4), **KINDS[kind](rng, plan.voters))
        if kind not in without:
            faults.append(fault)
    return tuple(faults)


def _stale_leader_faults(seed: int, plan: Plan, without: frozenset[str]) -> tuple[Fault, ...]:
    rng = random.Random(f"old {seed}")
    faults, at_s = [], WARM_UP_S
    while (at_s := at_s + rng.expovariate(1 / STALE_LEADER_EVERY_S)) < plan.fault_s:
        kind = REJECT if plan.voters > 1 and rng.random() < 0.5 else OLD_WORDS
        fault = Fault(kind, round(at_s, 4), **KINDS[kind](rng, plan.voters))
        if kind not in without:
            faults.append(fault)
    return tuple(faults)


def _leadership_settings(seed: int, voters: int, mode: str | None) -> dict[str, Any]:
    """Draw the leadership settings from a separate stream, so that forcing a mode changes nothing else."""
    rng = random.Random(f"mode {seed}")
    drawn = rng.choice(("raft", "raft", "bully", "bully", "hybrid"))
    return {
        "mode": mode or drawn,
        "priorities": tuple(rng.randrange(3) for _ in range(voters)),
        "leader_lease_ms": rng.choice((1000, 2000, 5000)),
        "settle_ms": rng.choice((300, 1000, 3000)),
    }


def _faults(rng: random.Random, plan: Plan, without: frozenset[str]) -> tuple[Fault, ...]:
    possible = [
        kind for kind in KINDS if kind not in SEPARATE_STREAM_KINDS and (plan.voters > 1 or kind not in NEEDS_PEERS)
    ]
    chosen = [kind for kind in possible if rng.random() < 0.4] or [rng.choice(possible)]
    chosen = [kind for kind in chosen if kind not in without]
    weights = [rng.random() + 0.1 for _ in chosen]
    every_s = rng.uniform(*FAULT_EVERY_S)
    faults = []
    at_s = WARM_UP_S
    while chosen:
        at_s += rng.expovariate(1 / every_s)
        if at_s >= plan.fault_s:
            break
        kind = rng.choices(chosen, weights)[0]
        faults.append(Fault(kind, round(at_s, 4), **KINDS[kind](rng, plan.voters)))
    return tuple(faults)

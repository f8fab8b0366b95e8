"""Decides the next step of each machine from the log, the provider's lists and what the workers do. It is pure.

A list can be late, and can skip an entry while its pages shift. So a machine counts as absent only if two lists in a
row lack it, and one that no list has shown yet only if they were begun ``SETTLE_MS`` after its request. Both must be
lists of the account that rented it.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from ringraft.machines.pool_trial import lock_of
from ringraft.pools.accounts import Listing, is_entry_of, is_foreign
from ringraft.pools.delivery import shortfall
from ringraft.pools.document import Pool, dollars, micros, pool_of
from ringraft.pools.fit import FIXES, hardware_refusal
from ringraft.pools.growth import FAILURES_MAX, offer_key
from ringraft.pools.losses import explain_loss
from ringraft.pools.providers.base import Blame, Cause, Machine, MachineOffer, Phase, ProviderError
from ringraft.pools.replacing import poorest
from ringraft.pools.status import is_outdated
from ringraft.pools.waiting import GANG_MS, Activity
from ringraft.state.cluster.decide.enrolment import token_of
from ringraft.state.commands import (
    AdoptMachine,
    Cancel,
    ControlPool,
    ExplainLoss,
    Fail,
    MoveMachine,
    NoteMachine,
    Release,
    SaveCheckpoint,
)
from ringraft.state.matching import mismatch
from ringraft.state.model import WorkState
from ringraft.state.pools.machines import (
    BOOTING,
    DELETING,
    DRAINING,
    ENDED,
    LEAVING,
    MICROS,
    MOVED,
    QUEUED,
    REFUSED,
    REMOVING,
    REQUESTED,
    RUNNING,
    STARTING,
    is_spent,
    machines_of,
)
from ringraft.state.queue.scheduling.suspension import explanation
from ringraft.state.records import MachineRecord, NodeRecord, PoolRecord, Setback, member_on
from ringraft.state.tables import Tables

SEND_MS: Final = 10_000
"""A request is sent within this time of proposing its record, or never."""
SETTLE_MS: Final = 120_000
"""By then a request has been sent and has timed out (60 s), and the list has had 50 s to show its machine."""
DRAIN_MS, SAVE_MS = 60_000, 30_000
"""When a machine must go, its items may run for the first time. Then they are released, and it stays for the second."""
SAVE_MS_MAX: Final = 900_000
"""A machine stays up to this long while its worker saves or uploads what its programs have made."""
SPENT_DRAIN_MS, SPENT_SAVE_MS_MAX = 30_000, 60_000
"""These replace ``DRAIN_MS`` and ``SAVE_MS_MAX`` once the budget is spent. They cover the default grace period."""
STARTS_ONCE: Final = "its pool gave the machine back, and max_attempts is 1; work retry starts it again"
REJOIN_MS: Final = 60_000
"""The time that workers get to reach a new leader, before their absence is held against them."""
UNWELL_MS: Final = 120_000
"""A health fault, such as a hot GPU, may pass. One that lasts this long ends the machine."""
CAUSE_MS: Final = 30_000
"""A new machine that lacks a GPU is kept at most this long, for the heartbeat that says why."""
KEPT_MS_MIN: Final = 10_000
"""A new machine is kept at least this long for its first item, however short ``idle_s`` is."""
PROOF_MS: Final = 600_000
"""A machine has proved that it works when it completes an item, or is busy this long after it joined."""

STUCK_MS: Final = 120_000
"""The provider gets this long to start a machine in spite of a fault that it reports, such as a failed pull."""
SILENT_MS: Final = 300_000
"""A machine whose host the provider has lost is given back when its worker, too, has been away for this long."""

BACK_OFF_MS, BACK_OFF_MS_MAX = 2000, 900_000
BAD_HOSTS_MAX: Final = 10
"""Takes the place of ``FAILURES_MAX`` for what is mostly the host's fault: a stopped machine, or a bad GPU."""
NEEDS_PERSON: Final = (Cause.KEY, Cause.CREDIT, Cause.REQUEST)
AVOID_HOST_MS: Final = 86_400_000
BROKEN_HOST_MS: Final = 3_600_000
"""A host that could not start a machine gets none for this long, even if no other has room."""
AVOID_TAKEN_MS: Final = 1_800_000
"""For a host that someone else has taken, and that may stay among the offers."""
AVOID_OFFER_MS: Final = 60_000
"""For an offer without a host, which stands for many."""
REQUESTED_NAME: Final = re.compile(r"[a-z0-9_-]+-[0-9a-f]{8}")
"""The node id of a machine that a pool has asked for."""


class Eviction(NamedTuple):
    """The release of one item of a machine that must go."""

    node_id: str
    release: Release | Fail
    hold: SaveCheckpoint
    """A new grant would have the program killed without a save. Its worker extends and ends this delay."""


Step = AdoptMachine | MoveMachine | NoteMachine | Eviction | ExplainLoss | Cancel | ControlPool


@dataclass(frozen=True, slots=True)
class Observed:
    """What the leader has seen of one pool, beyond the log. All times are wall times."""

    now_ms: int
    leading_since_ms: int
    listings: Sequence[Listing]
    """The site's last two lists, oldest first."""
    activity: Activity
    unwell: Mapping[str, tuple[str, int]]
    """By node id: the worker's health fault, and since when it has had one."""
    is_wanted: bool
    wanted_ms: int
    """Whether work waits for a new machine of the pool, and when it last did."""
    busy_peak: int | None
    """The most machines that were busy at once in the last ``idle_s``; None if the leader has not seen that long."""
    ignored: Collection[bytes] = ()
    """The requirements of work that waits beside idle workers which should take it."""
    gathering: Collection[bytes] = ()
    """The requirements of the waiting gangs that could get enough workers."""
    creating: Collection[str] = ()
    """The machines whose request is under way."""
    released_ms: Mapping[str, int] = field(default_factory=dict)
    """By node id: when this leader first released an item of the machine."""
    saving_ms: Mapping[str, int] = field(default_factory=dict)
    """By node id: since when its worker has attempts, though no program runs there under a lease."""
    lacking: Mapping[str, tuple[str, int]] = field(default_factory=dict)
    """By node id, for a machine with a ``shortfall``: the cause that its worker names, if any, and since when."""


def strays(tables: Tables, site: str, listing: Listing) -> Iterator[AdoptMachine]:
    """Record the listed machines that the log does not know, so that they are counted and given back."""
    pools = sorted(name for name, one in tables.pools.items() if one.order.site == site)
    if any(one.hold for one in tables.pools.values()):
        return
    ended = {one.label for name in pools for one in tables.pools[name].ended}
    by_label: dict[str, list[MachineRecord]] = {}
    for machine in tables.machines.values():
        by_label.setdefault(machine.label, []).append(machine)
    for entry in listing.machines if pools else ():
        prefix, same = tables.pools[pools[0]].label_prefix, by_label.get(entry.label, ())
        if not entry.label.startswith(prefix) or any(is_entry_of(one, entry) for one in same):
            continue
        name = entry.label.removeprefix(prefix)
        pool = name.rpartition("-")[0]
        is_sighting = not same and entry.label not in ended and REQUESTED_NAME.fullmatch(name) is not None
        if same or pool not in pools or name != name.lower():
            name = f"stray-{hashlib.sha256(f'{site} {entry.id}'.encode()).hexdigest()[:12]}"
        price = micros(entry.price_per_hour or 0)
        pool, sighting_ms = pool if pool in pools else pools[0], listing.begun_ms if is_sighting else None
        yield AdoptMachine(pool, name, entry.label, entry.id, price, listing.account, sighting_ms)


def steps(tables: Tables, record: PoolRecord, seen: Observed) -> list[Step]:
    """The commands that are due for a pool's machines, in order."""
    is_over = record.order.is_trial and lock_of(record.name) not in tables.locks
    if is_over and record.state != REMOVING and record.hold != MOVED:
        return [Cancel(group=record.name), ControlPool(record.name, "remove", "pool try")]
    return _Round(tables, record, seen).steps()


class _Round:
    def __init__(self, tables: Tables, record: PoolRecord, seen: Observed) -> None:
        self._tables, self._record, self._seen = tables, record, seen
        self._pool: Pool = pool_of(record.order)
        self._broken_hosts = set(broken_hosts(tables, record, record.revision, seen.now_ms))
        self._closing, self._drain_ms, self._save_ms_max = "", DRAIN_MS, SAVE_MS_MAX
        if is_spent(tables, record, seen.now_ms):
            self._closing = "the pool's budget is spent"
            self._drain_ms, self._save_ms_max = SPENT_DRAIN_MS, SPENT_SAVE_MS_MAX
        if record.state == REMOVING:
            self._closing = "the pool is being removed"

    def steps(self) -> list[Step]:
        steps: list[Step] = []
        staying = []
        for machine in machines_of(self._tables, self._record.name):
            entry = self._seen.listings[-1].entry_of(machine) if self._seen.listings else None
            steps += self._notes(machine, entry)
            if self._record.hold == MOVED and machine.state != DELETING:
                # It may be the original's. Its end is only noted, and is no failure.
                is_gone = self._is_absent(machine, 0)
                steps += [MoveMachine(machine.node_id, DELETING, "the provider has ended it")] if is_gone else []
                continue
            step = self._next(machine, entry)
            if machine.state == DELETING or (step is not None and step.state == DELETING):
                why = machine.why or (step.why if step else "")
                steps += explain_loss(self._tables, machine.node_id, entry or self._end_of(machine), why)
            steps += self._releases(machine) if step is None else [step]
            if machine.state not in LEAVING and (step is None or step.state not in LEAVING):
                staying.append(machine)
        steps += self._surplus(staying)
        return steps or self._replacement()

    def _end_of(self, machine: MachineRecord) -> Machine | None:
        return next(filter(None, (listing.end_of(machine) for listing in self._seen.listings)), None)

    def _replacement(self) -> list[Step]:
        """Give back the machine that is far below the others. It is no failure, so the pool rents another at once."""
        if (found := poorest(self._tables, self._record, self._seen.now_ms)) is None:
            return []
        machine, why = found
        setback = Setback(avoid=machine.host, avoid_ms=AVOID_HOST_MS)
        return [MoveMachine(machine.node_id, DRAINING, why, setback, is_replaced=True)]

    def _notes(self, machine: MachineRecord, entry: Machine | None) -> Iterator[NoteMachine]:
        name, seen = machine.node_id, self._seen
        if machine.changed_wall_ms > seen.now_ms:
            yield NoteMachine(name)  # Any note moves its times back from the future.
        if entry is not None:
            price = micros(entry.price_per_hour or 0)
            if not machine.is_listed or price > machine.price_micros or (entry.host and not machine.host):
                yield NoteMachine(name, entry.id, price, entry.host, is_listed=True)
        if seen.listings and (last := seen.listings[-1]).covers(machine) and set(last.account) - set(machine.account):
            yield NoteMachine(name, account=last.account)
        if machine.state == DELETING and is_foreign(machine, seen.listings) and token_of(self._tables, name):
            yield NoteMachine(name, is_shut_out=True)
        if machine.state == RUNNING and not machine.has_worked:
            if (
                name in seen.activity.completed
                or seen.activity.busy_ms.get(name, 0) > machine.changed_wall_ms + PROOF_MS
            ):
                yield NoteMachine(name, has_worked=True)

    def _next(self, machine: MachineRecord, entry: Machine | None) -> MoveMachine | None:
        name, node = machine.node_id, self._tables.nodes.get(machine.node_id)
        if machine.state == DELETING:
            return MoveMachine(name, ENDED) if self._is_absent(machine, machine.changed_wall_ms) else None
        # A worker that is up outweighs the list.
        if (node is None or not node.is_up) and (step := self._by_list(machine, entry, node)):
            return step
        if machine.state == DRAINING:
            return MoveMachine(name, DELETING) if self._is_drained(machine) else None
        if self._closing:
            return self._give_back(machine, self._closing)
        if self._is_too_dear(machine):
            return self._too_dear(machine)
        if lack := self._lacking_gpus(machine):
            return self._failed_gpus(machine, lack)
        if node is not None and node.is_worker and (lack := self._lack(machine, node)):
            return self._failed(machine, lack)
        if machine.state != RUNNING:
            return self._next_of_starting(machine, entry)
        if entry is not None and entry.phase is Phase.ENDING:
            return self._give_back(machine, entry.detail or "the provider is ending it")
        fault = self._fault(machine)
        return self._failed(machine, fault) if fault else None

    def _by_list(self, machine: MachineRecord, entry: Machine | None, node: NodeRecord | None) -> MoveMachine | None:
        """Give up a machine without a worker, if two lists in a row say that it has none to come."""
        if entry is None:
            return self._lost(machine) if self._is_absent(machine, 0) else None
        before = self._seen.listings[-2].entry_of(machine) if len(self._seen.listings) > 1 else None
        if before is None or before.phase is not entry.phase:
            return None
        why = f"the machine has stopped: {entry.detail or 'the provider gives no reason'}"
        if entry.phase is Phase.SILENT and self._is_overdue((node or machine).changed_wall_ms, SILENT_MS):
            return failure(self._tables, machine, why, DELETING, most=BAD_HOSTS_MAX)
        if entry.phase is not Phase.STOPPED:
            return None
        if entry.blame is Blame.LIMIT and not self._is_unused(machine):
            # One item can end a machine with each of its attempts, which must not pause the pool.
            return failure(self._tables, machine, why, DELETING, most=BAD_HOSTS_MAX, avoid_ms=0)
        if entry.blame is Blame.HOST:
            return self._broken_host(replace(machine, host=entry.host), why)
        if entry.is_stuck:
            return failure(self._tables, machine, why, DELETING, avoid_ms=0)
        # One that has worked was outbid or ran out of credit, which says little of its host.
        avoid_ms = AVOID_TAKEN_MS if machine.has_worked else AVOID_HOST_MS
        return failure(self._tables, machine, why, DELETING, most=BAD_HOSTS_MAX, avoid_ms=avoid_ms)

    def _broken_host(self, machine: MachineRecord, why: str) -> MoveMachine:
        """A broken host is empty, so it may have drawn many machines. They count as one failure."""
        if machine.host in self._broken_hosts:
            return MoveMachine(machine.node_id, DELETING, why, is_host_broken=True)
        self._broken_hosts.add(machine.host)
        return replace(failure(self._tables, machine, why, DELETING, most=BAD_HOSTS_MAX), is_host_broken=True)

    def _excludes_usable_host(self, machine: MachineRecord) -> bool:
        """Whether a machine was requested without a host that may be tried again by now."""
        excluded = broken_hosts(self._tables, self._record, machine.revision, machine.requested_wall_ms)
        return not self._broken_hosts.issuperset(excluded)

    def _lacking_gpus(self, machine: MachineRecord) -> str:
        """Why a machine goes for lacking GPUs that it was rented with; empty if it stays for now."""
        cause, since_ms = self._seen.lacking.get(machine.node_id, ("", self._seen.now_ms))
        is_proved = machine.has_worked and not self._record.order.is_trial
        patience_ms = UNWELL_MS if is_proved else 0 if cause else CAUSE_MS
        is_due = self._seen.now_ms - since_ms >= patience_ms
        return self._owed_gpus(machine) if is_due else ""

    def _owed_gpus(self, machine: MachineRecord) -> str:
        if not (lack := shortfall(self._tables, machine)):
            return ""
        node, cause = self._tables.nodes[machine.node_id], self._seen.lacking.get(machine.node_id, ("", 0))[0]
        # A Slurm job's own options may ask for other GPUs than pool.yaml names.
        is_needed = self._record.order.is_trial or mismatch(machine.purpose, node.capabilities) == "gpu"
        return ": ".join(filter(None, (lack, cause))) if cause or machine.price_micros or is_needed else ""

    def _lack(self, machine: MachineRecord, node: NodeRecord) -> str:
        """What a worker lacks of that which was counted on; empty if nothing."""
        lack = mismatch(machine.purpose, node.capabilities)
        if lack and not (lack == "gpu" and shortfall(self._tables, machine)):
            return f"its worker cannot take the items that it was rented for ({lack}); {FIXES[lack]}"
        sample = self._record.sample if machine.revision == self._record.revision else None
        if sample is None or node.work_types is None or not (missing := set(sample[0] or ()) - set(node.work_types)):
            return ""
        return f"its worker lacks {', '.join(sorted(missing))}, which the pool's first worker had; check the image"

    def _is_absent(self, machine: MachineRecord, since_ms: int) -> bool:
        listings = self._seen.listings
        since_ms = since_ms if machine.is_listed else max(since_ms, machine.requested_wall_ms + SETTLE_MS)
        if len(listings) < 2 or machine.node_id in self._seen.creating:
            return False
        return all(one.begun_ms >= since_ms and one.covers(machine) and not one.entry_of(machine) for one in listings)

    def _lost(self, machine: MachineRecord) -> MoveMachine:
        if not machine.machine_id:
            why = "the request got no answer, and the provider's list does not show a machine"
            return MoveMachine(machine.node_id, DELETING, why, _failed_request(self._record))
        if machine.state in STARTING:
            return self._failed(machine, "it ended before its worker joined; see its log at the provider", DELETING)
        if machine.state == RUNNING and self._seen.now_ms - machine.changed_wall_ms < PROOF_MS:
            if self._seen.is_wanted and self._is_unused(machine):
                return self._failed(machine, "it ended before it took an item; see its log at the provider", DELETING)
        end = self._end_of(machine)
        return MoveMachine(machine.node_id, DELETING, "the provider has ended it" + (f": {end.detail}" if end else ""))

    def _next_of_starting(self, machine: MachineRecord, entry: Machine | None) -> MoveMachine | None:
        name, node = machine.node_id, self._tables.nodes.get(machine.node_id)
        if node is not None and node.is_worker:
            return None if self._owed_gpus(machine) else MoveMachine(name, RUNNING)
        if entry is not None and entry.phase is Phase.ENDING and entry.detail:
            return failure(self._tables, machine, entry.detail, most=BAD_HOSTS_MAX, avoid_ms=0)
        if entry is not None and (entry.phase is Phase.QUEUED or entry.is_stuck) and is_outdated(self._record, machine):
            # The change may be what lets a machine start, and the pool rents no other for the same work.
            return self._give_back(machine, "pool.yaml has changed before it could start")
        if entry is not None and entry.phase is Phase.QUEUED and self._excludes_usable_host(machine):
            return self._give_back(machine, "a host that it may not use gets another try")
        if entry is not None and entry.phase is Phase.QUEUED and machine.state != BOOTING:
            return MoveMachine(name, QUEUED) if machine.state == REQUESTED else None
        if entry is not None and machine.state != BOOTING:
            return MoveMachine(name, BOOTING)
        if entry is not None and entry.phase is Phase.STARTING and entry.is_stuck:
            if self._is_overdue(machine.changed_wall_ms, min(STUCK_MS, self._pool.boot_timeout_ms)):
                return failure(self._tables, machine, entry.detail, avoid_ms=0)
        if machine.state == BOOTING and self._is_overdue(machine.changed_wall_ms):
            why = f"it did not join within boot_timeout_s ({self._pool.boot_timeout_ms / 1000:g} s)"
            return self._failed(machine, f"{why}; check the image, and that it can reach the voters' addresses")
        return None

    def _is_overdue(self, since_ms: int, timeout_ms: int = 0) -> bool:
        seen, timeout_ms = self._seen, timeout_ms or self._pool.boot_timeout_ms
        return seen.now_ms >= max(since_ms + timeout_ms, seen.leading_since_ms + min(timeout_ms, REJOIN_MS))

    def _fault(self, machine: MachineRecord) -> str:
        """Why a machine that has joined is of no use; empty if it is."""
        tables, name = self._tables, machine.node_id
        node = tables.nodes.get(name)
        if node is None or (not node.is_up and self._is_overdue(node.changed_wall_ms)):
            return "its worker has been down for boot_timeout_s"
        for (other, _), fault in tables.worker_faults.items():
            if other == name and fault.suspensions:
                return f"it was taken out of service: {explanation(fault)}"
        # Its own items may be what fills its memory or disk.
        if (health := self._lasting_fault(name)) and ("GPU" in health or name not in tables.indexes.leases):
            return f"it is unhealthy: {health}"
        return ""

    def _lasting_fault(self, name: str) -> str:
        health, since_ms = self._seen.unwell.get(name, ("", 0))
        return health if self._seen.now_ms - since_ms >= UNWELL_MS else ""

    def _is_too_dear(self, machine: MachineRecord) -> bool:
        limit = self._record.order.price_max_micros
        return limit is not None and machine.price_micros > limit

    def _too_dear(self, machine: MachineRecord) -> MoveMachine:
        why = f"it costs {dollars(machine.price_micros / MICROS)} an hour, which is above price_max_per_hour"
        return (
            self._failed(machine, why) if machine.revision == self._record.revision else self._give_back(machine, why)
        )

    def _is_drained(self, machine: MachineRecord) -> bool:
        saving_ms = self._seen.saving_ms.get(machine.node_id)
        if saving_ms is not None and self._seen.now_ms - saving_ms < self._save_ms_max:
            return False
        drained_ms = self._seen.now_ms - machine.changed_wall_ms
        if self._is_urgent(machine) and drained_ms >= self._drain_ms:
            # Its items are released late if it was draining before it had to go, or if there was no leader.
            if (released_ms := self._seen.released_ms.get(machine.node_id)) is not None:
                return self._seen.now_ms - released_ms >= SAVE_MS
            return drained_ms >= self._drain_ms + SAVE_MS and not any(self._releases(machine))
        return machine.node_id not in self._tables.indexes.leases

    def _is_urgent(self, machine: MachineRecord) -> bool:
        """Whether a draining machine goes even if its items have not ended."""
        has_bad_gpu = bool(self._lacking_gpus(machine)) or "GPU" in self._lasting_fault(machine.node_id)
        return bool(self._closing) or self._is_too_dear(machine) or has_bad_gpu

    def _releases(self, machine: MachineRecord) -> Iterator[Eviction]:
        """Put a leaving machine's items back in the queue, without using an attempt. One that may start once fails."""
        name, tables = machine.node_id, self._tables
        if machine.state == DRAINING and self._is_urgent(machine):
            if self._seen.now_ms - machine.changed_wall_ms >= self._drain_ms:
                for item in (tables.items[work_id] for work_id in sorted(tables.indexes.leases.get(name, ()))):
                    if (lease := member_on(item, name) or item.grant) is not None and not item.has_exited:
                        hold = SaveCheckpoint(item.spec.work_id, lease.token, hold_ms=lease.lease_ms)
                        release: Release | Fail = Release(item.spec.work_id, lease.token)
                        if item.spec.new.max_attempts == 1 and item.state is WorkState.RUNNING:
                            release = Fail(item.spec.work_id, lease.token, STARTS_ONCE, retryable=False)
                        yield Eviction(name, release, hold)

    def _give_back(self, machine: MachineRecord, why: str) -> MoveMachine:
        return MoveMachine(machine.node_id, _leaving_state(self._tables, machine), why)

    def _failed(self, machine: MachineRecord, why: str, state: str = "") -> MoveMachine:
        return failure(self._tables, machine, why, state)

    def _failed_gpus(self, machine: MachineRecord, why: str) -> MoveMachine:
        """Unless the worker names a faulty GPU, the image may be what hides the GPUs on every host."""
        cause = self._seen.lacking.get(machine.node_id, ("", 0))[0]
        return failure(self._tables, machine, why, most=BAD_HOSTS_MAX if cause else FAILURES_MAX)

    def _surplus(self, staying: list[MachineRecord]) -> Iterator[MoveMachine]:
        """Give back what exceeds ``machines_max`` or is not needed, the least useful first."""
        order, seen = self._record.order, self._seen
        staying.sort(key=lambda one: (*self._work_on(one), one.state == RUNNING, self._used_ms(one)))
        kept, running = len(staying), sum(one.state == RUNNING for one in staying)
        for machine in staying:
            if kept > order.machines_max:
                step: MoveMachine | None = self._give_back(machine, "the pool has more than machines_max")
            elif kept <= order.machines_min and machine.node_id not in self._tables.drained:
                step = None
            elif machine.state in STARTING:
                unwanted_ms = seen.now_ms - max(seen.wanted_ms, machine.requested_wall_ms)
                is_over = not seen.is_wanted and unwanted_ms > max(self._pool.idle_ms, KEPT_MS_MIN)
                step = self._give_back(machine, "no work waits for it any more") if is_over else None
            else:
                step = self._idle(machine, running)
                if step is not None and (lack := self._owed_gpus(machine)):
                    step = self._failed_gpus(machine, lack)
            if step is not None:
                kept, running = kept - 1, running - (machine.state == RUNNING)
                yield step

    def _work_on(self, machine: MachineRecord) -> tuple[int, int]:
        """Count the machine's jobs, which a drain may have to await for days, and all its items."""
        held = [self._tables.items[work_id] for work_id in self._tables.indexes.leases.get(machine.node_id, ())]
        return sum(not item.spec.new.class_key for item in held), len(held)

    def _is_unused(self, machine: MachineRecord) -> bool:
        return not machine.has_worked and machine.node_id not in self._seen.activity.busy_ms

    def _used_ms(self, machine: MachineRecord) -> int:
        return max(self._seen.activity.busy_ms.get(machine.node_id, 0), machine.changed_wall_ms)

    def _idle(self, machine: MachineRecord, running: int) -> MoveMachine | None:
        seen, name, idle_ms = self._seen, machine.node_id, self._pool.idle_ms
        is_unused = self._is_unused(machine)
        age_ms = seen.now_ms - max(machine.changed_wall_ms, seen.leading_since_ms)
        if self._tables.is_busy(name) or age_ms < max(idle_ms, KEPT_MS_MIN * is_unused):
            return None
        suits_gang = any(hardware_refusal(wanted, machine.capabilities) is None for wanted in seen.gathering)
        if suits_gang and seen.now_ms - seen.wanted_ms < GANG_MS:
            return None
        if is_unused and machine.purpose in seen.gathering:
            return self._failed(machine, "the gang that it was rented for did not form")
        if is_unused and machine.purpose in seen.ignored and name not in self._tables.drained:
            return self._failed(
                machine, "its worker took none of the waiting items; `ringraft work why ID` may tell why"
            )
        # A trickle of items may reach every machine within idle_s, though one would do.
        is_spare = seen.busy_peak is not None and running > seen.busy_peak
        if is_spare or seen.now_ms - self._used_ms(machine) >= idle_ms:
            return self._give_back(machine, "it was idle")
        return None


def runs_leased_program(tables: Tables, node_id: str) -> bool:
    return not all(tables.items[work_id].has_exited for work_id in tables.indexes.leases.get(node_id, ()))


def broken_hosts(tables: Tables, record: PoolRecord, revision: int, at_ms: int) -> tuple[str, ...]:
    """Return the hosts that a request of this time and revision leaves out, because they could not start a machine."""
    hosts = {
        machine.host
        for machine in (*machines_of(tables, record.name), *record.ended)
        if machine.is_host_broken
        and machine.revision == revision
        and machine.requested_wall_ms < at_ms < machine.changed_wall_ms + BROKEN_HOST_MS
    }
    return tuple(sorted(hosts))


def _leaving_state(tables: Tables, machine: MachineRecord) -> str:
    return DRAINING if machine.node_id in tables.nodes else DELETING


def failure(
    tables: Tables, machine: MachineRecord, why: str, state: str = "", *, most: int = FAILURES_MAX,
    avoid_ms: int = AVOID_HOST_MS,
) -> MoveMachine:  # fmt: skip
    """Give a machine back and avoid its host. It counts against the pool, unless another has worked since."""
    record, setback = tables.pools[machine.pool], Setback(avoid=machine.host if avoid_ms else "", avoid_ms=avoid_ms)
    is_current = machine.revision == record.revision and record.worked_wall_ms <= machine.requested_wall_ms
    if machine.state in LEAVING:
        setback = Setback()
    elif is_current and not machine.has_worked:
        count = record.failed_starts + 1
        is_paused = count >= most and not _is_proved(tables, record, by_joining=machine.state in STARTING)
        pause = f"{count} machines in a row failed; the last: {why}" if is_paused else ""
        setback = replace(setback, is_failed_start=True, retry_ms=_back_off_ms(count), pause=pause)
    return MoveMachine(machine.node_id, state or _leaving_state(tables, machine), why, setback)


def _is_proved(tables: Tables, record: PoolRecord, *, by_joining: bool) -> bool:
    """Whether a machine that the pool has, or still lists as ended, has worked with this pool.yaml."""
    setup, known = pool_of(record.order).setup, (*machines_of(tables, record.name), *record.ended)
    return any(one.setup == setup and (one.has_worked or (by_joining and one.state == RUNNING)) for one in known)


def refusal(tables: Tables, record: PoolRecord, node_id: str, offer: MachineOffer, error: ProviderError) -> MoveMachine:
    """The command after a request that certainly made no machine."""
    if error.cause is Cause.OFFER_GONE:
        # A wait, however short, makes the pool keep the reason. RunPod answers a wrong request in the same way.
        avoid_ms = AVOID_TAKEN_MS if offer.host else AVOID_OFFER_MS
        return MoveMachine(node_id, REFUSED, str(error), Setback(False, False, 1, offer_key(offer.id), avoid_ms))
    setback, count = _failed_request(record, round(1000 * error.retry_after_s)), record.failed_requests + 1
    if error.cause is Cause.REQUEST and offer.host:
        # The refusal may be this host's alone, in words that are not known here.
        setback = replace(setback, avoid=offer_key(offer.id), avoid_ms=AVOID_TAKEN_MS)
    if error.cause in NEEDS_PERSON and count >= FAILURES_MAX and not _is_proved(tables, record, by_joining=True):
        setback = replace(setback, pause=f"{count} requests in a row failed; the last: {error}")
    return MoveMachine(node_id, REFUSED, str(error), setback)


def _failed_request(record: PoolRecord, retry_ms: int = 0) -> Setback:
    return Setback(True, False, min(BACK_OFF_MS_MAX, max(retry_ms, _back_off_ms(record.failed_requests + 1))))


def _back_off_ms(failures: int) -> int:
    return min(BACK_OFF_MS_MAX, BACK_OFF_MS << min(failures - 1, 20))
